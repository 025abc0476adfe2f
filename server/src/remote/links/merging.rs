//! Merges equal reads that wait in a link's queue, so that a hot key costs its owner little.
//!
//! ```text
//! client 1  GET k ─► queue ─► owner ─► reply ─┬► client 1
//! client 2  GET k ─► follows ─────────────────┴► client 2
//! ```
//! A read only follows one that is *not sent yet*. The owner then executes it after both clients have asked, and before
//! either has its reply. So the result is linearizable without clocks or leases. It only follows the latest request for
//! its slot, so it sees the earlier writes of its own pipeline.
//!
//! A follower that cannot use the reply is sent by itself. Later requests for its slot wait until that is known.
//!
//! Keys under a rule of the shield are not merged: its reply depends on the reader, also if the key exists. The holder
//! of a due key's lease gets nil again, while all others get the old value.

use std::ops::Range;

use hashbrown::HashMap;
use rondache_node::{peers::routing::PeerIndex, report::stats::WorkerStats};
use rondache_protocol::{
    bus::forward::{Manner, Reply, Status},
    resp::value::split_value,
};
use rondache_request::encode::header;
use rondache_store::{Store, sample::HOT_KEY_LEN_MAX};
use smallvec::SmallVec;

use super::{Link, Links, RemoteBatchKey};
use crate::remote::batch::{RemoteBatch, State};

/// A link remembers its latest read for each of this many classes of slots.
const CLASSES: usize = 16;
/// A longer reply is not shared. The owner limits the bytes of the replies to a frame, which followers would evade.
const REPLY_LEN_MAX: usize = 64 * 1024;

/// A read in a link's queue.
#[derive(Clone, Debug, Default)]
struct Leader {
    /// Its bytes in the queue. Empty: there is none.
    request: Range<usize>,
    /// Its database, its protocol, and whether it counts as an access.
    kind: (u8, bool, bool),
    /// The id of its frame, and its index in it.
    place: (u64, usize),
}

/// The items of one batch that follow one read. They have a frame number of their own, without a frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct Followers {
    key: RemoteBatchKey,
    frame: u16,
    nth: usize,
}

/// Those that follow the reads of one frame. Bound: one for each waiting batch and read.
pub(super) type FrameFollowers = SmallVec<[Followers; 4]>;

/// The latest reads in a link's queue.
#[derive(Debug, Default)]
pub(super) struct Leaders([Leader; CLASSES]);

/// The merged reads that were not counted yet. Their owners have not seen them, so the entry node counts them.
#[derive(Debug, Default)]
pub(super) struct Merged {
    /// By their command, and by whether they missed.
    calls: HashMap<(u16, bool), u64>,
    /// For the hot keys. Each read falls to a random one.
    samples: [Sample; 16],
}

/// One read that was drawn to stand for several (reservoir sampling).
#[derive(Debug, Default)]
struct Sample {
    db: u8,
    key: SmallVec<[u8; 64]>,
    reads: u64,
}

impl Sample {
    /// `None`: the key is too long to be counted.
    fn of(db: u8, request: &[u8], reads: u64) -> Option<Self> {
        let (_name, rest) = split_value(header(request)?.1)?;
        let (len, rest) = header(rest)?;
        let key = rest.get(..usize::try_from(len).ok()?).filter(|key| key.len() <= HOT_KEY_LEN_MAX)?;
        Some(Self { db, key: SmallVec::from_slice(key), reads })
    }

    fn add(&mut self, other: Self) {
        self.reads += other.reads;
        if fastrand::u64(..self.reads) < other.reads {
            (self.db, self.key) = (other.db, other.key);
        }
    }
}

fn kind_of(manner: &Manner) -> (u8, bool, bool) {
    (manner.db, manner.is_resp3, manner.no_touch)
}

impl Leaders {
    /// Called when bytes leave the queue.
    pub(super) fn clear(&mut self) {
        self.0.iter_mut().for_each(|leader| leader.request = 0..0);
    }

    /// Records the latest request for a slot. `request` is empty unless others may follow it.
    pub(super) fn note(&mut self, slot: u16, request: Range<usize>, manner: &Manner, place: (u64, usize)) {
        self.0[usize::from(slot) % CLASSES] = Leader { request, kind: kind_of(manner), place };
    }
}

impl Link {
    /// The place of an equal read that is the latest request for its slot.
    pub(super) fn find_leader(&self, slot: u16, request: &[u8], manner: &Manner) -> Option<(u64, usize)> {
        let leader = &self.leaders.0[usize::from(slot) % CLASSES];
        (self.out.get(leader.request.clone()) == Some(request) && leader.kind == kind_of(manner))
            .then_some(leader.place)
    }

    /// Lets an item follow the read at `place`.
    pub(super) fn follow(&mut self, key: RemoteBatchKey, remote: &mut RemoteBatch, (id, nth): (u64, usize)) -> u16 {
        let all = self.followers.entry(id).or_default();
        if let Some(last) = all.last().filter(|last| last.key == key && last.nth == nth) {
            return last.frame;
        }
        let frame = remote.schedule.take_frame_number();
        all.push(Followers { key, frame, nth });
        frame
    }

    /// Lets the followers of a frame that was never queued wait again. They all belong to its own batch.
    pub(super) fn drop_followers(&mut self, id: u64, remote: &mut RemoteBatch) {
        self.leaders.clear();
        self.followers.remove(&id).into_iter().flatten().for_each(|followers| remote.lose(followers.frame, false));
    }
}

/// Whether a read has found no key, as far as its reply shows.
fn is_miss(reply: &[u8]) -> bool {
    matches!(reply, b"$-1\r\n" | b"*-1\r\n" | b"_\r\n" | b"*0\r\n" | b"%0\r\n" | b"~0\r\n" | b":0\r\n" | b":-2\r\n")
}

impl Links {
    /// Gives the followers of a frame their replies. `None`: the frame is lost.
    pub(super) fn serve_followers(&mut self, peer: PeerIndex, id: u64, reply: Option<&Reply<'_>>) {
        let Some(all) = self.link(peer).followers.remove(&id) else { return };
        let mut rest = reply.map_or(&[][..], Reply::bytes);
        let usable = |(status, len): (Status, usize)| {
            rest.split_off(..len).filter(|_| status == Status::Done && len <= REPLY_LEN_MAX)
        };
        let replies: SmallVec<[_; 16]> = reply.into_iter().flat_map(Reply::items).map(usable).collect();
        for Followers { key, frame, nth } in all {
            let (bytes, mut served, mut command) = (replies.get(nth).copied().flatten(), 0, 0);
            let Some(remote) = self.remote(key) else { continue };
            let (from, mut last) = (remote.replies.len(), 0);
            for index in 0..remote.items.len() {
                let item = &mut remote.items[index];
                if item.state != (State::Sent { peer, frame }) {
                    continue;
                }
                command = item.mergeable_as.take().unwrap_or(command);
                // The shield must see each reader of a missing key, which FETCH may be loading.
                let state = match bytes.filter(|bytes| item.manner.reader == 0 || !is_miss(bytes)) {
                    Some(bytes) => State::Done { from, len: bytes.len() },
                    None => State::Waiting,
                };
                served += u64::from(state != State::Waiting);
                last = index;
                remote.resolve(index, state);
            }
            remote.replies.extend_from_slice(bytes.unwrap_or_default());
            if remote.schedule.pause.is_none() && !remote.reads().is_some_and(|reads| reads.has_waited) {
                remote.schedule.retry_at = None;
            }
            remote.wake();
            let item = remote.items.get(last).filter(|_| served > 0);
            if let Some(sample) =
                item.and_then(|item| Sample::of(item.manner.db, remote.requests.get(item.request.clone())?, served))
            {
                let samples = &mut self.merged.samples;
                samples[fastrand::usize(..samples.len())].add(sample);
            }
            *self.merged.calls.entry((command, bytes.is_some_and(is_miss))).or_default() += served;
        }
    }

    /// Counts the reads that were merged since the last call.
    pub(crate) fn count_merged(&mut self, store: &Store, stats: &WorkerStats) {
        for sample in self.merged.samples.iter_mut().filter(|sample| sample.reads > 0) {
            let db = usize::from(sample.db);
            store.sampler().count_hot(db, &store.key(db, &sample.key), std::mem::take(&mut sample.reads));
        }
        for ((command, is_miss), count) in self.merged.calls.drain() {
            stats.count_calls(command, count);
            stats.merged_reads.add(count);
            if is_miss { &stats.misses } else { &stats.hits }.add(count);
        }
    }
}
