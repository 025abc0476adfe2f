//! Merges equal reads that wait in a link's queue, so that a hot key costs its owner little.
//!
//! ```text
//! client 1  GET k ─► queue ─► owner ─► reply ─┬► client 1
//! client 2  GET k ─► follows ─────────────────┴► client 2
//! ```
//! A read (the *follower*) shares the reply of an identical read (the *leader*) only if the leader is *not sent yet*.
//! The owner then executes the read after both clients have asked, and before either has its reply. So the result is
//! linearizable without clocks or leases. The leader must be the latest request for its slot, so the follower sees the
//! earlier writes of its own pipeline.
//!
//! A follower that cannot use the reply is sent by itself. Later requests for its slot wait until that is known.
//!
//! Keys under a rule of the shield are not merged: the reply depends on the reader, even if the key exists. The holder
//! of a due key's lease gets nil again, while all others get the stale value.

use std::ops::Range;

use hashbrown::HashMap;
use rondache_node::report::stats::WorkerStats;
use rondache_peers::routing::PeerIndex;
use rondache_protocol::{
    bus::forward::{Reply, RequestOptions, Status},
    resp::value::split_first_reply,
};
use rondache_request::encode::parse_reply_header;
use rondache_store::{Store, sample::HOT_KEY_LEN_MAX};
use smallvec::SmallVec;

use super::{Link, Links, RemoteBatchKey};
use crate::remote::batch::{RemoteBatch, State};

/// The number of buckets in which a link remembers its latest queued reads, to find duplicates. A read's bucket is its
/// slot modulo this number.
const QUEUED_READ_BUCKETS: usize = 16;
/// The longest reply that identical reads may share. The owner limits the reply bytes per frame, but does not see the
/// copies that this node makes. Copies of long replies would defeat that limit.
const SHARED_REPLY_LEN_MAX: usize = 64 * 1024;

/// A queued read whose reply identical reads may share.
#[derive(Clone, Debug, Default)]
struct ShareableRead {
    /// The read's bytes in the queue. Empty: this entry is unused.
    request: Range<usize>,
    /// The read's database, protocol version and NO-TOUCH mode. Merged reads must agree in all three.
    kind: (u8, bool, bool),
    /// The id of the read's frame, and the read's index in that frame.
    place: (u64, usize),
}

/// The reads of one batch that are not sent, but get a copy of an identical queued read's reply. In their batch they
/// are marked as sent in the dummy frame number `frame`, so that they can be found when the reply arrives.
#[derive(Clone, Copy, Debug)]
pub(super) struct MergedReads {
    key: RemoteBatchKey,
    frame: u16,
    nth: usize,
}

/// The requests that get copies of one frame's replies. Bound: one entry for each waiting batch and read.
pub(super) type FrameMergedReads = SmallVec<[MergedReads; 4]>;

/// The latest reads in a link's queue.
#[derive(Debug, Default)]
pub(super) struct ShareableReads([ShareableRead; QUEUED_READ_BUCKETS]);

/// Pending statistics of reads that got a copy of an identical read's reply. They never reach the slot's owner, so the
/// entry node counts them.
#[derive(Debug, Default)]
pub(super) struct MergedReadStats {
    /// The number of merged reads, by command and by hit or miss.
    calls: HashMap<(u16, bool), u64>,
    /// Samples for hot-key detection. Each read is assigned to a random sample.
    samples: [HotKeySample; 16],
}

/// A key that was picked at random from `reads` reads, and is credited with all of them (reservoir sampling).
#[derive(Debug, Default)]
struct HotKeySample {
    db: u8,
    key: SmallVec<[u8; 64]>,
    reads: u64,
}

impl HotKeySample {
    /// Parses the key from a request. `None`: the key is too long for hot-key detection.
    fn from_request(db: u8, request: &[u8], reads: u64) -> Option<Self> {
        let (_name, rest) = split_first_reply(parse_reply_header(request)?.1)?;
        let (len, rest) = parse_reply_header(rest)?;
        let key = rest.get(..usize::try_from(len).ok()?).filter(|key| key.len() <= HOT_KEY_LEN_MAX)?;
        Some(Self { db, key: SmallVec::from_slice(key), reads })
    }

    fn add(&mut self, other: Self) {
        self.reads += other.reads;
        if fastrand::u64(..self.reads) < other.reads {
            self.db = other.db;
            self.key = other.key;
        }
    }
}

fn options_that_must_match(request_options: &RequestOptions) -> (u8, bool, bool) {
    (request_options.db, request_options.is_resp3, request_options.no_touch)
}

impl ShareableReads {
    /// Forgets all queued reads. Called when bytes leave the queue. A read that was sent may already have run, so its
    /// reply could be stale for a client that asks now.
    pub(super) fn clear(&mut self) {
        self.0.iter_mut().for_each(|leader| leader.request = 0..0);
    }

    /// Records the latest queued request for a slot. Pass an empty `request` if its reply must not be shared. That also
    /// keeps later reads from sharing the reply of a read before it.
    pub(super) fn record_latest_request(
        &mut self,
        slot: u16,
        request: Range<usize>,
        request_options: &RequestOptions,
        place: (u64, usize),
    ) {
        self.0[usize::from(slot) % QUEUED_READ_BUCKETS] =
            ShareableRead { request, kind: options_that_must_match(request_options), place };
    }
}

impl Link {
    /// Returns the frame id and index of an identical queued read, if that is the latest request for the slot.
    pub(super) fn find_identical_queued_read(
        &self,
        slot: u16,
        request: &[u8],
        request_options: &RequestOptions,
    ) -> Option<(u64, usize)> {
        let leader = &self.leaders.0[usize::from(slot) % QUEUED_READ_BUCKETS];
        (self.out.get(leader.request.clone()) == Some(request)
            && leader.kind == options_that_must_match(request_options))
        .then_some(leader.place)
    }

    /// Lets a request share the reply of read `nth` in frame `id`. Returns the dummy frame number by which the request
    /// is found in its batch when that reply arrives.
    pub(super) fn attach_to_queued_read(
        &mut self,
        key: RemoteBatchKey,
        remote: &mut RemoteBatch,
        (id, nth): (u64, usize),
    ) -> u16 {
        let all = self.merged_reads.entry(id).or_default();
        if let Some(last) = all.last().filter(|last| last.key == key && last.nth == nth) {
            return last.frame;
        }
        let frame = remote.schedule.take_frame_number();
        all.push(MergedReads { key, frame, nth });
        frame
    }

    /// Call this when frame `id` is discarded. Marks the reads that were to share its replies as unsent again. They all
    /// belong to `remote`.
    pub(super) fn requeue_merged_reads(&mut self, id: u64, remote: &mut RemoteBatch) {
        self.leaders.clear();
        self.merged_reads
            .remove(&id)
            .into_iter()
            .flatten()
            .for_each(|merged_reads| remote.requeue_lost_frame(merged_reads.frame, false));
    }
}

/// Whether a read has found no key, as far as its reply shows.
fn is_miss(reply: &[u8]) -> bool {
    matches!(reply, b"$-1\r\n" | b"*-1\r\n" | b"_\r\n" | b"*0\r\n" | b"%0\r\n" | b"~0\r\n" | b":0\r\n" | b":-2\r\n")
}

impl Links {
    /// Copies a frame's replies to the requests that share them. `reply` is `None` if the frame was lost.
    pub(super) fn reply_to_merged_reads(&mut self, peer: PeerIndex, id: u64, reply: Option<&Reply<'_>>) {
        let Some(all) = self.link(peer).merged_reads.remove(&id) else { return };
        let mut rest = reply.map_or(&[][..], Reply::bytes);
        let usable = |(status, len): (Status, usize)| {
            rest.split_off(..len).filter(|_| status == Status::Done && len <= SHARED_REPLY_LEN_MAX)
        };
        let replies: SmallVec<[_; 16]> = reply.into_iter().flat_map(Reply::statuses_and_lens).map(usable).collect();

        for MergedReads { key, frame, nth } in all {
            let bytes = replies.get(nth).copied().flatten();
            let mut served = 0;
            let mut command = 0;
            let Some(remote) = self.batch_mut(key) else { continue };

            let from = remote.replies.len();
            let mut last = 0;
            for index in 0..remote.items.len() {
                let item = &mut remote.items[index];
                if item.state != (State::Sent { peer, frame }) {
                    continue;
                }

                command = item.mergeable_as.take().unwrap_or(command);
                // If the shield is in use (`reader != 0`), send the read itself instead of copying a miss. The owner
                // must see each reader of a missing key, because a FETCH may be loading it.
                let state = match bytes.filter(|bytes| item.request_options.reader == 0 || !is_miss(bytes)) {
                    Some(bytes) => State::Done { from, len: bytes.len() },
                    None => State::Waiting,
                };
                served += u64::from(state != State::Waiting);
                last = index;
                remote.set_request_state(index, state);
            }
            remote.replies.extend_from_slice(bytes.unwrap_or_default());

            let may_retry_at_once =
                remote.schedule.pause.is_none() && !remote.waiting_reads().is_some_and(|reads| reads.has_waited);
            if may_retry_at_once {
                remote.schedule.retry_at = None;
            }
            remote.wake();

            let item = remote.items.get(last).filter(|_| served > 0);
            if let Some(sample) = item.and_then(|item| {
                HotKeySample::from_request(item.request_options.db, remote.requests.get(item.request.clone())?, served)
            }) {
                let samples = &mut self.merged.samples;
                samples[fastrand::usize(..samples.len())].add(sample);
            }
            *self.merged.calls.entry((command, bytes.is_some_and(is_miss))).or_default() += served;
        }
    }

    /// Adds the reads that were merged since the last call to the statistics and to hot-key detection.
    pub fn flush_merged_read_stats(&mut self, store: &Store, stats: &WorkerStats) {
        for sample in self.merged.samples.iter_mut().filter(|sample| sample.reads > 0) {
            let db = usize::from(sample.db);
            store.sampler().count_hot_key_reads(db, &store.key(db, &sample.key), std::mem::take(&mut sample.reads));
        }
        for ((command, is_miss), count) in self.merged.calls.drain() {
            stats.count_calls(command, count);
            stats.merged_reads.add(count);
            if is_miss { &stats.misses } else { &stats.hits }.add(count);
        }
    }
}
