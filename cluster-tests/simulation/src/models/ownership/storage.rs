//! A model of the storage, with the store's rules for roles and streams. The slot has two keys: one that clients
//! replace and delete, and an old one that no client touches. If the slot has a whole database, the old key is in it.

use rondache_protocol::bus::{
    changes::{Change, ChangeList, EpochHistory, Kind},
    identity::Identity,
    replicate::SlotPosition,
};

use rondache_cluster::{
    storage::{Data, EpochStartData, Event, HeldData, Order, Storage},
    table::Row,
};

/// The number of the write that has set the key. Writes are numbered from 1, which also serves as the time.
pub(super) type Value = Option<u8>;

/// A record of a replication stream, or the reply to one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Record {
    Effect {
        at: SlotPosition,
        value: Value,
        kind: Kind,
    },
    Lead {
        epoch: u64,
        before: SlotPosition,
    },
    /// Starts a copy. `rejoin` is set for a node that returns with data. It holds the position that the node's data
    /// must be at, whether the node must drop the key, and the new row.
    FillBegin {
        at: SlotPosition,
        history: EpochHistory,
        rejoin: Option<(SlotPosition, bool, Row)>,
    },
    /// Ends a copy, and carries the keys that the receiver lacks.
    FillEnd {
        at: SlotPosition,
        value: Option<Value>,
        has_old: Option<bool>,
    },
    /// The owner's overwrites and deletions, which make older values on other nodes stale.
    Changes {
        epoch: u64,
        changes: Vec<Change>,
    },
    Marker {
        epoch: u64,
    },
    Drop {
        epoch: u64,
    },
    Applied {
        at: SlotPosition,
        event: Option<Event>,
    },
    Refused {
        epoch: u64,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct ModelStorage {
    pub(super) data: Data,
    pub(super) value: Value,
    pub(super) has_old: bool,
    /// The change list. In the model, `age_ms` holds a timestamp instead of an age.
    list: ChangeList,
    /// The nodes that get effects, and whether each is a replica in the row.
    pub(super) links: Vec<(Identity, bool)>,
    pub(super) is_parked: bool,
    pub(super) is_in_doubt: bool,
    pub(super) is_sealed: bool,
    /// With `write-acks 1`: the sequence number of the last effect that was acknowledged to a client.
    pub(super) confirmed: Option<u64>,
    is_listed: bool,
    epoch_min: u64,
    pub(super) events: Vec<Event>,
}

/// A storage together with the current time.
pub(super) struct StorageAtTime<'a>(pub(super) &'a ModelStorage, pub(super) u32);

impl Storage for StorageAtTime<'_> {
    fn execute_orders(&mut self, _: u16, _: Vec<Order>) {
        unreachable!("orders go to ModelStorage::execute_order");
    }

    fn local_data_state(&self, _: u16) -> Option<HeldData> {
        Some(if self.0.data == Data::Nothing {
            HeldData::default()
        } else {
            HeldData { data: self.0.data, at: self.0.list.at }
        })
    }

    fn change_list(&self, _: u16, _: usize) -> Option<ChangeList> {
        let Self(storage, now) = self;
        let mut list = self.0.list.clone();
        let is_open = |change: &Change| storage.is_sealed && storage.confirmed.is_some_and(|seq| change.seq > seq);
        list.changes.retain(|change| !is_open(change) || change.kind != Kind::Absent);
        for change in &mut list.changes {
            change.kind = if is_open(change) { change.kind.min(Kind::Touch) } else { change.kind };
            change.age_ms = now - change.age_ms;
        }
        Some(list)
    }

    fn unreachable_members(&self) -> Vec<Identity> {
        Vec::new()
    }
}

/// Records to be sent.
pub(super) type OutgoingRecords = Vec<(Identity, Record)>;

impl ModelStorage {
    pub(super) fn new(write_acks: usize) -> Self {
        Self { confirmed: (write_acks > 0).then_some(0), ..Self::default() }
    }

    pub(super) fn position(&self) -> SlotPosition {
        self.list.at
    }

    pub(super) fn is_serving(&self) -> bool {
        self.data == Data::Own && !self.is_parked
    }

    fn record_change(&mut self, seq: u64, time: u32, kind: Kind) {
        self.list.changes.push(Change { hash: 0, seq, age_ms: time, db: 0, kind });
    }

    /// Executes a client's SET or DEL.
    pub(super) fn write(&mut self, value: Value, now: u32, sent: &mut OutgoingRecords) {
        let kind = if value.or(self.value).is_some() { Kind::Replace } else { Kind::Absent };
        self.record_change(self.list.at.seq + 1, now, kind);
        if kind == Kind::Replace || self.confirmed.is_some() {
            self.apply_and_replicate(value, kind, sent);
        }
    }

    fn apply_and_replicate(&mut self, value: Value, kind: Kind, sent: &mut OutgoingRecords) {
        self.value = value;
        self.list.at.seq += 1;
        sent.extend(self.links.iter().map(|(to, _)| (*to, Record::Effect { at: self.list.at, value, kind })));
    }

    fn begin_epoch(&mut self, epoch: u64) {
        self.list.at.epoch = epoch;
        self.list.history.begin_epoch(self.list.at);
    }

    fn discard(&mut self) {
        if self.data != Data::Own {
            self.data = Data::Nothing;
            self.value = None;
            self.has_old = false;
            self.is_sealed = false;
            self.list = ChangeList::default();
        }
    }

    fn mark_out_of_sync(&mut self) {
        match self.data {
            Data::Whole => self.data = Data::Behind,
            Data::Part => self.discard(),
            _ => {}
        }
    }

    fn copy_slot_to(&mut self, to: Identity, rejoin: Option<(SlotPosition, bool, Row)>, sent: &mut OutgoingRecords) {
        self.links.retain(|(known, _)| *known != to);
        self.links.push((to, false));
        let at = self.list.at;
        let lacks = rejoin.as_ref().map(|rejoin| rejoin.1);
        sent.push((to, Record::FillBegin { at, history: self.list.history.clone(), rejoin }));
        let value = lacks.unwrap_or(true).then_some(self.value);
        let has_old = lacks.is_none().then_some(self.has_old);
        sent.extend(self.outdating_changes_record().map(|record| (to, record)));
        sent.push((to, Record::FillEnd { at, value, has_old }));
    }

    fn outdating_changes_record(&self) -> Option<Record> {
        let changes: Vec<Change> =
            self.list.changes.iter().copied().filter(|change| change.kind.outdates_earlier_value()).collect();
        (!changes.is_empty()).then_some(Record::Changes { epoch: self.list.at.epoch, changes })
    }

    fn stop_replicating_where(&mut self, is_stopped: impl Fn(&(Identity, bool)) -> bool, sent: &mut OutgoingRecords) {
        let epoch = self.list.at.epoch;
        sent.extend(self.links.extract_if(.., |link| is_stopped(link)).map(|(to, _)| (to, Record::Drop { epoch })));
    }

    fn become_owner(&mut self, epoch: u64, start: EpochStartData, replicas: &[Identity], sent: &mut OutgoingRecords) {
        let before = self.list.at;
        let data = self.data;
        self.stop_replicating_where(|(to, _)| !replicas.contains(to), sent);

        let is_flushed = matches!(start, EpochStartData::Empty | EpochStartData::WholeDatabase);
        if is_flushed {
            self.value = None;
            self.has_old = self.has_old && start == EpochStartData::WholeDatabase;
        }
        if data != Data::Own {
            self.confirmed = self.confirmed.map(|_| before.seq);
        }

        self.begin_epoch(epoch);
        if data == Data::Part || is_flushed {
            self.list.at.seq += 1;
            self.list.complete_from = self.list.at.seq;
        }

        self.data = Data::Own;
        self.is_parked = false;
        self.is_sealed = false;
        self.epoch_min = epoch;
        self.links = replicas.iter().map(|to| (*to, true)).collect();
        sent.extend(replicas.iter().map(|to| (*to, Record::Lead { epoch, before })));
    }

    fn become_follower(&mut self, epoch: u64, is_replica: bool, sent: &mut OutgoingRecords) {
        self.stop_replicating_where(|(_, is_listed)| !is_listed, sent);
        self.links.clear();
        let is_coming = !self.is_listed && self.list.at.epoch >= epoch;
        self.epoch_min = epoch;
        self.is_listed = self.is_listed || is_replica;
        match self.data {
            Data::Own => self.data = if is_replica && self.is_parked { Data::Whole } else { Data::Behind },
            _ if !is_replica && !is_coming => self.mark_out_of_sync(),
            _ => {}
        }
        self.is_parked = false;
        self.is_sealed = self.is_sealed && self.data == Data::Behind;
    }

    pub(super) fn execute_order(&mut self, order: Order, now: u32, sent: &mut OutgoingRecords) {
        let mine = StorageAtTime(self, now).change_list(0, 0).expect("no lock");
        let is_own = self.data == Data::Own;

        match order {
            Order::Own { epoch, start, replicas } => self.become_owner(epoch, start, &replicas, sent),
            Order::Doubt(is_in_doubt) => self.is_in_doubt = is_in_doubt,
            Order::Follow { epoch, is_replica, .. } => self.become_follower(epoch, is_replica, sent),
            Order::Discard => self.discard(),
            Order::Fill(to) if is_own => self.copy_slot_to(to, None, sent),
            Order::Merge(theirs) if self.is_serving() => {
                let seq = mine.at.seq + 1;
                let is_outdated = mine.keys_outdated_by(&theirs).contains(0, 0);
                for change in theirs
                    .changes_missing_from(&mine)
                    .filter(|change| change.kind.outdates_earlier_value() && is_outdated)
                {
                    self.record_change(seq, now - change.age_ms, Kind::Absent);
                }

                self.confirmed = self.confirmed.map(|_| seq);
                if self.value.is_some() && is_outdated {
                    self.record_change(seq, now, Kind::Lapse);
                    self.apply_and_replicate(None, Kind::Replace, sent);
                }
            }
            Order::Admit { to, theirs, row } if is_own => {
                let differs = mine.differing_keys(&theirs).expect("the step has checked it").next().is_some();
                self.copy_slot_to(to, Some((theirs.at, differs, row)), sent);
            }
            Order::List(to) => self.links.iter_mut().filter(|link| link.0 == to).for_each(|link| link.1 = true),
            Order::Stop(to) => self.stop_replicating_where(|link| link.0 == to, sent),
            Order::Park if is_own => {
                self.is_parked = true;
                sent.extend(self.links.iter().filter_map(|(to, _)| Some((*to, self.outdating_changes_record()?))));
                sent.extend(self.links.iter().map(|(to, _)| (*to, Record::Marker { epoch: mine.at.epoch })));
            }
            Order::Unpark => self.is_parked = false,
            Order::Yield if is_own => {
                self.is_parked = true;
                self.is_sealed = true;
            }
            Order::Fill(_) | Order::Merge(_) | Order::Admit { .. } | Order::Park | Order::Yield => {}
        }
    }

    /// Applies a record of an owner, and returns the reply. `is_owners`: this node follows the sender.
    pub(super) fn apply(&mut self, record: Record, me: Identity, is_owners: bool, now: u32) -> Option<Record> {
        let mine = self.list.at;
        let is_whole = self.data == Data::Whole;
        let follows = |epoch| epoch == mine.epoch && epoch >= self.epoch_min;

        let epoch = match record {
            Record::Effect { at, value, kind } if is_whole && follows(at.epoch) && at.seq == mine.seq + 1 => {
                self.value = value;
                self.list.at = at;
                if kind != Kind::Absent {
                    self.record_change(at.seq, now, kind);
                }
                return Some(Record::Applied { at, event: None });
            }
            Record::Lead { epoch, before }
                if is_whole && before == mine && epoch > mine.epoch && epoch >= self.epoch_min =>
            {
                self.begin_epoch(epoch);
                return None;
            }
            Record::FillBegin { at, history, rejoin }
                if self.accepts_fill_begin(at, rejoin.as_ref().map(|r| r.0), is_owners) =>
            {
                self.value = self.value.filter(|_| rejoin.as_ref().is_some_and(|rejoin| !rejoin.1));
                self.has_old &= rejoin.is_some();
                self.events.extend(rejoin.map(|rejoin| Event::Admitted(rejoin.2)));
                self.list = ChangeList { history, at, complete_from: at.seq, ..ChangeList::default() };
                self.data = Data::Part;
                self.is_listed = false;
                self.epoch_min = self.epoch_min.min(at.epoch);
                self.links.clear();
                return None;
            }
            Record::FillEnd { at, value, has_old } if self.data == Data::Part && at == mine => {
                self.data = Data::Whole;
                self.value = value.unwrap_or(self.value);
                self.has_old = has_old.unwrap_or(self.has_old);
                return Some(Record::Applied { at, event: Some(Event::Synced { epoch: at.epoch, to: me }) });
            }
            Record::Changes { epoch, mut changes } => {
                changes.retain(|change| !self.list.changes.contains(change));
                if matches!(self.data, Data::Whole | Data::Part) && follows(epoch) {
                    self.list.changes.append(&mut changes);
                }
                return None;
            }
            Record::Marker { epoch } => {
                let at = SlotPosition { epoch, seq: 0 };
                return Some(Record::Applied { at, event: Some(Event::CaughtUp { epoch, to: me }) });
            }
            Record::Drop { epoch } => {
                if epoch == mine.epoch && (is_owners || !self.is_listed) {
                    self.mark_out_of_sync();
                }
                return None;
            }
            Record::Effect { at, .. } | Record::FillBegin { at, .. } | Record::FillEnd { at, .. } => at.epoch,
            Record::Lead { epoch, .. } => epoch,
            Record::Applied { .. } | Record::Refused { .. } => unreachable!("these are replies"),
        };

        if is_owners || follows(epoch) {
            self.mark_out_of_sync();
        }
        Some(Record::Refused { epoch })
    }

    fn accepts_fill_begin(&self, at: SlotPosition, from: Option<SlotPosition>, is_owners: bool) -> bool {
        match (from, self.data) {
            (Some(from), Data::Whole | Data::Behind) => from == self.list.at,
            (Some(from), Data::Own) => from == self.list.at && self.is_parked,
            (None, Data::Whole | Data::Part) => is_owners && at.epoch >= self.epoch_min,
            (None, Data::Nothing) => at.epoch >= self.epoch_min,
            _ => false,
        }
    }
}
