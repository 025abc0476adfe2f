//! The replica's side: applies a stream's records to the store.
//!
//! Effects run as commands, with the owner's time, and without events, eviction or expiry of their own.
//!
//! The slot's replica is given up if a record cannot be applied: after a gap, for another epoch, or if the command
//! fails. The owner is informed, and copies the slot again. Until then this node keeps its data, unless that has
//! diverged from the owner's. A record from any other node is refused too, but leaves the replica intact.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use parking_lot::Mutex;
use rondache_cluster::{storage::Event, table::Row};
use rondache_commands::{
    executor::execute::{Executor, ThreadResources},
    handlers::ctx::BlockingContext,
};
use rondache_memory::budget::InFlightCharge;
use rondache_node::{
    Node,
    session::{Session, caller::Caller},
};
use rondache_peers::{problems, routing::Route, status::ReplicationCount};
use rondache_protocol::{
    bus::{
        codec,
        identity::Identity,
        replicate::{Ack, KeyRecord, Record, Records, Refusal, ReplicateError, SlotCopyStart, put_ack, split_frame},
    },
    command::{self, Flags},
    slot::Database,
    time::UnixTime,
};
use rondache_request::{
    args::Args,
    keys::{HashedKey, Slots, slots_of},
};
use rondache_store::{
    DATABASES, SHARDS,
    evict::EVICTION_EFFECT,
    keyspace::{CommandContext, ExpiryRole, Keyspace, Options, Ttl},
    observer::NoObserver,
    rdb,
    replicate::{EMPTY_EFFECT, control::SlotControl, filling::limits_preserving_encoding},
};
use rondache_system::clock;

use super::{
    Replication,
    ahead::{ParsedEffect, PrefetchWindow, PreparedRecord},
    inbound::{Inbound, SentRefusal},
};

/// The longest replication record that may be reassembled from several `Record::Part`s.
const RECORD_LEN_MAX: usize = 1 << 30;

/// The command context for applying effects. Its time is 0, at which no key has expired.
const REPLICA_COMMAND_CONTEXT: CommandContext =
    CommandContext { touch: true, role: ExpiryRole::Replica, ..CommandContext::background_at(UnixTime::ZERO) };

/// The replies of effects are discarded. A buffer that has grown beyond this size is freed.
const REPLY_BUFFER_RETAINED_MAX: usize = 64 * 1024;

/// Applies an owner's replication stream while one connection lasts. `inbound` survives for the next connection.
pub struct Applier {
    replication: Arc<Replication>,
    from: Identity,
    inbound: Arc<Mutex<Inbound>>,
    session: Session,
    tools: ThreadResources,
    scratch: Scratch,
    /// Counts the buffered parts of a long record as in-flight memory.
    charge: InFlightCharge,
}

#[derive(Default)]
struct Scratch {
    out: Vec<u8>,
    /// The slots for which a record of the current frame was refused. The owner is notified only once per frame.
    refused: Vec<u16>,
    /// The number of evictions among the current frame's effects.
    eviction_count: usize,
    /// The number of effects of the current frame that were executed.
    applied: u64,
    arriving: KeyCountEstimator,
    /// Whether the current frame has stored keys of a slot that is being copied to this node.
    has_copies: bool,
}

/// Estimates how many keys a slot copy will add to a hash table, so that the table can grow in advance. This matters
/// because the keys arrive in hash order. In a table that grows only on demand, they would all pile up in the first
/// buckets, and each insertion would have to probe all of those buckets.
#[derive(Default)]
struct KeyCountEstimator {
    /// The shard and the database.
    table: (usize, usize),
    /// The upper half of the first key's hash.
    first: u64,
    count: u64,
}

impl KeyCountEstimator {
    /// Counts a new key. At every 128th key, returns an estimate of how many keys are still to come. The estimate
    /// assumes that the remaining hash range is as densely filled as the range received so far.
    fn add_and_estimate_remaining(&mut self, table: (usize, usize), hash: u64) -> Option<usize> {
        const KEYS_PER_ESTIMATE: u64 = 128;
        let position = hash >> 32;
        if self.table != table || position < self.first {
            *self = Self { table, first: position, count: 0 };
        }
        self.count += 1;
        self.count.is_multiple_of(KEYS_PER_ESTIMATE).then(|| {
            // Estimate low, because a hash table that has grown too large would not return its memory. So reduce the
            // count by one standard deviation (its square root), and cap the result.
            let expected = (self.count - self.count.isqrt()) * ((1 << 32) - position) / (position - self.first).max(1);
            expected.min(self.count * KEYS_PER_ESTIMATE) as usize
        })
    }
}

impl Drop for Applier {
    fn drop(&mut self) {
        self.inbound.lock().disconnected();
    }
}

/// Applies the records of one frame.
struct FrameApplier<'f, 'e, 's> {
    replication: &'f Replication,
    executor: &'f mut Executor<'e, 's>,
    session: &'f mut Session,
    scratch: &'f mut Scratch,
    position: u64,
    from: Identity,
    inbound: &'f mut Inbound,
    acks: &'f mut Vec<u8>,
}

impl Applier {
    /// The applier of a stream from the node `from`. If `session` differs from that of the last connection, the owner
    /// has recreated the stream, and it starts from the beginning.
    pub fn new(replication: &Arc<Replication>, from: Identity, stream: u16, session: u64) -> Self {
        let inbound = {
            let mut streams = replication.inbound.lock();
            let inbound = streams.entry((from, stream)).or_default();
            if inbound.lock().session != session {
                let renewed = inbound.lock().take_for_new_session(session);
                *inbound = Arc::new(Mutex::new(renewed));
            }
            inbound.lock().connected();
            inbound.clone()
        };

        let clients = &replication.node.clients;
        let nowhere = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let client = clients.register(nowhere, nowhere, -1, UnixTime::ZERO);
        // Unregister this internal client at once, so that CLIENT LIST and CLIENT KILL do not find it.
        clients.remove(client.id);

        Self {
            replication: replication.clone(),
            from,
            inbound,
            session: Session::new(client, Caller::Replication),
            // Any random seed will do: effects are deterministic, such as SREM instead of SPOP.
            tools: ThreadResources::new(0),
            scratch: Scratch::default(),
            charge: replication.node.memory.charge(0),
        }
    }

    /// The position of the last applied frame.
    pub fn applied_position(&self) -> u64 {
        self.inbound.lock().applied
    }

    /// Reports again which slots' records this replica has refused, because the previous connection may have lost these
    /// reports. Call it at the start of a connection, before appending `Ack::Applied`, which would otherwise confirm
    /// the refused writes. The owner ignores a refusal if it has rebuilt that slot's replica since.
    pub fn append_earlier_refusals(&self, acks: &mut Vec<u8>) {
        for (slot, SentRefusal { position, at, reason }) in &self.inbound.lock().refusals {
            put_ack(acks, &Ack::Refused { slot: *slot, position: *position, at: *at, reason: *reason });
        }
    }

    /// Applies a frame, and appends refusals to `acks`. The caller writes the acknowledgement itself, once for several
    /// frames. A frame that was applied before is skipped.
    ///
    /// # Errors
    /// The frame is malformed. The caller must close the connection.
    pub fn apply(&mut self, frame: &[u8], acks: &mut Vec<u8>) -> Result<(), ReplicateError> {
        let (position, records) = split_frame(frame)?;
        let inbound = self.inbound.clone();
        let mut inbound = inbound.lock();
        if position <= inbound.applied {
            return Ok(());
        }
        if position != inbound.applied + 1 {
            inbound.note_skipped_frames();
        }
        self.apply_records(position, records, &mut inbound, acks)?;
        inbound.applied = position;
        Ok(())
    }

    fn apply_records(
        &mut self,
        position: u64,
        records: &[u8],
        inbound: &mut Inbound,
        acks: &mut Vec<u8>,
    ) -> Result<(), ReplicateError> {
        let node: &Node = &self.replication.node;
        let is_routine = |record| matches!(record, Ok(Record::Heartbeat { .. } | Record::Digest { .. }));
        if node.activity.is_quiet_this_round() && !Records::new(records).all(is_routine) {
            node.stay_awake();
        }
        node.memory.note_written(records.len() as u64);

        let settings = node.settings.load();
        let retention = settings.cluster.write_id_retention(clock::boot_time());
        let options =
            Options { access_policy: settings.access_policy(), retention, random: position, ..Options::default() };
        let mut ks = Keyspace::with_options(&node.store, &NoObserver, REPLICA_COMMAND_CONTEXT, options);
        let mut executor = Executor::new(node, &settings, &mut ks, &mut self.tools);

        self.scratch.refused.clear();
        let mut frame = FrameApplier {
            replication: &self.replication,
            executor: &mut executor,
            session: &mut self.session,
            scratch: &mut self.scratch,
            position,
            from: self.from,
            inbound,
            acks,
        };

        let mut parts = std::mem::take(&mut frame.inbound.parts);
        let applied = frame.apply_all(Records::new(records), Some(&mut parts));
        self.charge.set_if_large(parts.capacity());
        frame.inbound.parts = parts;
        self.replication.stats.add(ReplicationCount::Applied, std::mem::take(&mut self.scratch.applied));
        applied?;

        if self.scratch.out.capacity() > REPLY_BUFFER_RETAINED_MAX {
            self.scratch.out = Vec::new();
        }
        ks.release();
        while node.store.trim_small_queue() {}

        if std::mem::take(&mut self.scratch.has_copies) {
            node.memory.grant_rebalance_bonus();
            node.memory.raise_limit_for_uncompressed_keys(&node.store);
        }
        node.memory.note_deleted_by_owners(std::mem::take(&mut self.scratch.eviction_count));
        Ok(())
    }
}

impl FrameApplier<'_, '_, '_> {
    /// Applies records. `parts` buffers a long record that arrives in several `Record::Part`s. It is `None` while the
    /// reassembled record is applied, because parts cannot nest.
    fn apply_all(&mut self, mut coming: Records<'_>, mut parts: Option<&mut Vec<u8>>) -> Result<(), ReplicateError> {
        let mut window = PrefetchWindow::new();
        while window.fill(&mut coming, &self.replication.node.store)? {
            for ahead in window.records.drain(..) {
                match (ahead, &mut parts) {
                    (PreparedRecord::Effect(planned), _) => self.apply_effect(&planned, &planned.args(&window.words)),
                    (PreparedRecord::Other(Record::Part { is_last, bytes }), Some(parts)) => {
                        self.apply_record_part(is_last, bytes, parts)?;
                    }
                    (PreparedRecord::Other(record), _) => self.apply_non_effect_record(record),
                }
            }
        }
        Ok(())
    }

    fn apply_record_part(&mut self, is_last: bool, bytes: &[u8], parts: &mut Vec<u8>) -> Result<(), ReplicateError> {
        if parts.len() + bytes.len() > RECORD_LEN_MAX {
            return Err(ReplicateError::CutShort);
        }
        parts.extend_from_slice(bytes);
        if is_last {
            let whole = std::mem::take(parts);
            self.apply_all(Records::new(&whole), None)?;
        }
        Ok(())
    }

    fn apply_non_effect_record(&mut self, record: Record<'_>) {
        match record {
            // An effect gets here only if its arguments could not be parsed, so refuse it.
            Record::Effect(effect) => self.refuse_record(effect.head.slot, effect.head.at.epoch, Refusal::Diverged),
            Record::Entry(entry) => {
                let result = self.store_copied_key(&entry);
                self.refuse_on_error(entry.slot, entry.epoch, result);
            }
            Record::Wrote { slot, epoch, write } => {
                let retention = self.executor.ks.options().retention;
                self.with_slot_control(slot, |control| control.remember_write(epoch, retention, &write));
            }
            Record::Changes { slot, epoch, changes } => {
                self.with_slot_control(slot, |control| control.inherit_changes(epoch, &changes))
            }
            Record::FillBegin(fill) => self.begin_slot_copy(&fill),
            Record::FillEnd { slot, at } => {
                self.update_slot_or_refuse(slot, at.epoch, |control| control.on_fill_end(at))
            }
            Record::Lead { slot, epoch, before } => {
                self.update_slot_or_refuse(slot, epoch, |control| control.on_new_owner_epoch(epoch, before));
            }
            Record::Digest { slot, at, digest } => {
                self.update_slot_or_refuse(slot, at.epoch, |control| control.verify_digest(at, digest));
            }
            Record::Drop { slot, epoch } => {
                // The sender asks this node to stop replicating the slot. If the slot table lists this node as a
                // replica, obey only the slot's owner.
                let is_sender_owner = self.is_sender_owner(slot);
                let routing = &self.replication.node.cluster.routing;
                self.with_slot_control(slot, |control| {
                    if control.stop_replicating_epoch(epoch, is_sender_owner) {
                        routing.clear_is_replica(slot);
                    }
                });
            }
            // Nothing to apply: acknowledging the frame is enough. A `Part` gets here only if it is wrongly nested in
            // another.
            Record::Heartbeat { .. } | Record::CaughtUp { .. } | Record::Part { .. } => {}
        }
    }

    fn begin_slot_copy(&mut self, fill: &SlotCopyStart<'_>) {
        let slot = fill.slot;
        let routing = &self.replication.node.cluster.routing;
        let is_sender_owner = self.is_sender_owner(slot);
        let begun = self.with_slot_control(slot, |control| {
            control.on_fill_begin(fill, is_sender_owner).map(|()| routing.clear_is_replica(slot))
        });

        if begun.is_ok() {
            self.inbound.note_replica_started(slot, fill.at.epoch);
            self.scratch.refused.retain(|refused| *refused != slot);
            let row = fill.rejoin.as_ref().and_then(|rejoin| codec::decode::<Row>(rejoin.row).ok());
            if let Some(row) = row.filter(|row| row.slot == slot && row.is_well_formed()) {
                self.replication.report_event(slot, Event::Admitted(row));
            }
        }

        self.refuse_on_error(slot, fill.at.epoch, begun);
    }

    fn with_slot_control<R>(&mut self, slot: u16, change: impl FnOnce(&mut SlotControl<'_>) -> R) -> R {
        self.executor.ks.release();
        self.replication.node.store.with_slot_control(slot, change)
    }

    /// Whether the stream's sender owns the slot, as far as this node knows.
    fn is_sender_owner(&self, slot: u16) -> bool {
        let routing = &self.replication.node.cluster.routing;
        routing.index_of(&self.from).is_some_and(|from| routing.route(slot) == Route::Peer(from))
    }

    fn update_slot_or_refuse(
        &mut self,
        slot: u16,
        epoch: u64,
        change: impl FnOnce(&mut SlotControl<'_>) -> Result<(), Refusal>,
    ) {
        let result = self.with_slot_control(slot, change);
        self.refuse_on_error(slot, epoch, result);
    }

    fn refuse_on_error(&mut self, slot: u16, epoch: u64, result: Result<(), Refusal>) {
        if let Err(reason) = result {
            self.refuse_record(slot, epoch, reason);
        }
    }

    /// Refuses a record: stops replicating its slot, and notifies the sender, once per slot and frame. A stray record
    /// from a node that this replica does not follow leaves the replica intact.
    #[cold]
    fn refuse_record(&mut self, slot: u16, epoch: u64, reason: Refusal) {
        if self.scratch.refused.contains(&slot) {
            return;
        }
        self.scratch.refused.push(slot);

        let is_sender_owner = self.is_sender_owner(slot);
        let routing = &self.replication.node.cluster.routing;
        let lacks_memory = self.replication.node.memory.is_near_oom_kill();
        let at = self.with_slot_control(slot, |control| {
            if !is_sender_owner && !control.follows_epoch(epoch) {
                return control.position();
            }

            let (at, was_replica) = control.stop_replicating(reason == Refusal::Diverged || lacks_memory);
            if was_replica {
                routing.clear_is_replica(slot);
            }
            at
        });

        self.replication.stats.add(ReplicationCount::Refused, 1);
        if reason == Refusal::Diverged {
            self.replication.stats.add(ReplicationCount::Diverged, 1);
            tracing::debug!(slot, ?at, "a replica differs from its owner");
            self.replication.node.cluster.problems.raise(
                problems::ONE_TIME_PROBLEM_TTL,
                "replicas on this node differed from their owners, and are made again".to_owned(),
                "that is a bug or faulty memory: 'loglevel verbose' names the slots and commands",
            );
        }

        let position = self.position;
        self.inbound.refusals.insert(slot, SentRefusal { position, at, reason });
        put_ack(self.acks, &Ack::Refused { slot, position, at, reason });
    }

    fn apply_effect(&mut self, planned: &ParsedEffect<'_>, args: &Args<'_>) {
        let result = self.run_effect(planned, args);
        let head = &planned.effect.head;
        self.refuse_on_error(head.slot, head.at.epoch, result);
    }

    #[inline]
    fn run_effect(&mut self, planned: &ParsedEffect<'_>, args: &Args<'_>) -> Result<(), Refusal> {
        let head = &planned.effect.head;
        let command = planned.command;
        #[cfg(feature = "testing")]
        let command = command.or_else(|| {
            use rondache_commands::handlers::{next_version, registry};
            next_version::command_index_of_effect(args.get(0), &self.replication.node.settings.load())
                .and_then(registry::by_index)
        });
        let command = command.ok_or(Refusal::Diverged)?;

        let spec = command.spec;
        if spec.is_flush() {
            let db = spec.uses_selected_database().then_some(usize::from(head.db));
            let retention = self.executor.ks.options().retention;
            return self.with_slot_control(head.slot, |control| {
                control.on_flush(head.at, db)?;
                head.write.iter().for_each(|write| control.remember_write(head.at.epoch, retention, write));
                Ok(())
            });
        }

        let is_write = spec.flags.contains(Flags::WRITE) && spec.accepts_arg_count(args.len());
        let db = self.replication.node.store.database(usize::from(head.db));
        let is_empty = !is_write && args.get(0) == EMPTY_EFFECT;
        let is_valid =
            is_write && usize::from(head.db) < DATABASES && all_keys_in_slot(head.slot, db, spec, args, planned.key);
        if !is_valid && !is_empty {
            return Err(Refusal::Diverged);
        }

        if self.replication.node.memory.is_near_oom_kill() && spec.flags.contains(Flags::DENYOOM) {
            return Err(Refusal::NoReplica);
        }

        let shard = usize::from(head.slot) % SHARDS;
        let ks = &mut *self.executor.ks;
        ks.hold_shard(shard);
        let retention = ks.options().retention;
        ks.shard_mut(shard).accept_effect(head.slot, head.at, retention, head.write.as_ref())?;
        if is_empty {
            return Ok(());
        }

        let is_eviction = args.get(0) == EVICTION_EFFECT;
        // The change list distinguishes clients' writes from evictions by the client id. So pass 0 for an eviction, and
        // a dummy id of 1 for any other effect.
        ks.begin_command(CommandContext {
            now: head.now,
            client_id: u64::from(!is_eviction),
            ..REPLICA_COMMAND_CONTEXT
        });
        self.scratch.eviction_count += usize::from(is_eviction);

        self.session.db = usize::from(head.db);
        let out = &mut self.scratch.out;
        out.clear();
        let (result, _) =
            self.executor.call_handler(self.session, command, args, planned.hashed_keys(), BlockingContext::Never, out);
        self.scratch.applied += 1;

        result.map_err(|error| {
            tracing::debug!(slot = head.slot, command = spec.name, %error, "an owner's effect failed here");
            Refusal::Diverged
        })
    }

    /// Stores a key of a slot copy, even if its deadline has passed: the owner decides when a key expires.
    fn store_copied_key(&mut self, entry: &KeyRecord<'_>) -> Result<(), Refusal> {
        let key = self.replication.node.store.key(usize::from(entry.db), entry.key);
        if usize::from(entry.db) >= DATABASES || key.slot != entry.slot {
            return Err(Refusal::Diverged);
        }
        if self.replication.node.memory.is_near_oom_kill() {
            return Err(Refusal::NoReplica);
        }

        let limits = &limits_preserving_encoding(entry, &self.executor.settings.encoding);
        let value = rdb::restore(entry.payload, limits, rdb::RestoreChecks::ALL).map_err(|error| {
            tracing::debug!(slot = entry.slot, %error, "a value of a copy can't be read");
            Refusal::Diverged
        })?;

        let ks = &mut *self.executor.ks;
        ks.hold_shard(key.shard());
        ks.shard_mut(key.shard()).accept_entry(entry.slot, entry.epoch)?;
        ks.begin_command(CommandContext { db: usize::from(entry.db), ..REPLICA_COMMAND_CONTEXT });

        let ttl = entry.deadline.map_or(Ttl::Clear, Ttl::At);
        let shard = key.shard();
        let db = usize::from(entry.db);
        let len = |ks: &mut Keyspace<'_>| ks.shard_mut(shard).db(db).map_or(0, |db| db.table.len());
        let before = len(ks);
        ks.put_restored(&key, value, ttl);
        ks.set_access_and_marks(&key, entry.access);
        self.scratch.has_copies = true;

        if len(ks) > before
            && let Some(expected) = self.scratch.arriving.add_and_estimate_remaining((shard, db), key.hash)
        {
            ks.shard_mut(shard).reserve(db, before + expected);
        }
        Ok(())
    }
}

/// Whether all keys of an effect belong to its slot. This must hold because only the slot's shard is locked.
#[inline]
fn all_keys_in_slot(
    slot: u16,
    db: Database,
    spec: &'static command::CommandSpec,
    args: &Args<'_>,
    first: Option<HashedKey>,
) -> bool {
    if let Some(key) = first.filter(|_| spec.single_key) {
        return key.slot == slot;
    }
    slots_of(db, spec, args, |_| {}) == Slots::One(slot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_of_a_table_is_known_early_from_keys_in_hash_order() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut arriving = KeyCountEstimator::default();
        let mut hashes = Vec::from_iter((0..20_000).map(|_| rng.u64(..)));
        hashes.sort_unstable();
        let totals = hashes
            .iter()
            .enumerate()
            .filter_map(|(len, hash)| Some(len + arriving.add_and_estimate_remaining((1, 0), *hash)?));
        let totals = Vec::from_iter(totals.skip(1));
        assert!(totals.len() > 100 && totals.iter().all(|total| (16_000..23_000).contains(total)), "{totals:?}");
    }
}
