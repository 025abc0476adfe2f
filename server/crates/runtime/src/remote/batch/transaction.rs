//! Transactions over several slots. EXEC runs them as one atomic unit per slot, each at the slot's owner.
//!
//! The units run in five stages. A stage begins when all units before it have succeeded:
//! 1. the unit of the watched slot, which decides whether the transaction runs at all;
//! 2. all other units, at the same time;
//! 3. units that feed consumers (lists, sorted sets, streams). So a job is stored before its id is queued;
//! 4. units that only delete keys, if the client has put them behind a command of stage 3. So a job is deleted after
//!    its id has left the queue;
//! 5. units that publish. So a subscriber finds all that the message announces.
//!
//! A transaction with one stage shares its batch with other requests, as MSET does.
//!
//! Each unit is a remote request with a write id of its own, so a retry after a failover does not run it twice. The
//! client gets the replies in the order of its commands. The commands of a unit that failed get the unit's error.

use hashbrown::HashMap;
use rondache_protocol::{
    bus::forward::RequestOptions,
    command::{CommandSpec, Flags, Group, Merge, Spread},
    resp::{
        value::split_first_reply,
        writer::{ReplyWriter, RespVersion},
    },
    slot::Database,
};
use rondache_request::{
    args::Args,
    encode::{parse_reply_header, write_request, write_subrequest_for_slot},
    failure::ForwardFailure,
    keys::{Slots, keys_by_slot, selected_db, slots_of, split_of},
};

use super::{Kind, NO_SLOT, NewRequest, RemoteBatch, Target};
use crate::remote::merge::{SplitCommand, is_success_reply, may_have_run};

/// The reply to commands of a cross-slot transaction that were not sent, because an earlier part of it failed.
const STAGE_SKIPPED_ERROR: &[u8] = b"-EXECABORT Not executed, because an earlier part of the transaction failed\r\n";

/// The state of [`Kind::Transaction`].
#[derive(Debug)]
pub(crate) struct Transaction {
    /// The properties that the requests of all stages share.
    pub(crate) new_request: NewRequest,
    /// The database that the connection uses from now on, if the transaction is executed.
    pub(crate) selects: Option<usize>,
}

impl RemoteBatch {
    /// Adds a cross-slot transaction, and the requests of its next stage. Returns `false` if no stage is left.
    pub(crate) fn push_transaction(&mut self, mut transaction: CrossSlotTransaction, new_request: NewRequest) -> bool {
        let has_started = transaction.start_stage(new_request, self);
        self.transactions.push(transaction);
        has_started
    }

    /// Queues the next stage of a transaction that is alone in its batch. Returns `false` if none is left, or if an
    /// earlier unit has failed.
    pub(crate) fn start_stage(&mut self) -> bool {
        let Kind::Transaction(Transaction { new_request, .. }) = self.kind else { return false };

        self.is_committed()
            && self.transactions.pop().is_some_and(|transaction| self.push_transaction(transaction, new_request))
    }

    /// Whether all parts of a transaction were executed.
    pub(crate) fn is_committed(&self) -> bool {
        (0..self.items.len()).all(|index| self.reply(index).is_ok_and(is_exec_success))
    }
}

/// The order in which the per-slot parts of a cross-slot transaction run. A stage starts when all earlier ones have
/// succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Watched,
    Usual,
    Feeding,
    Clearing,
    Publishing,
}

/// The commands of a transaction that belong to one slot, and run atomically.
#[derive(Debug)]
struct SlotUnit {
    /// [`NO_SLOT`]: commands without keys, which run on the entry node.
    slot: u16,
    stage: Stage,
    /// The commands as they are sent.
    requests: Vec<u8>,
    /// The number of commands.
    len: u32,
    /// The database that is selected after the commands in `requests`.
    db: usize,
    is_write: bool,
}

/// Where a command's reply is: element number `element` of the EXEC reply for the slot at index `unit`.
#[derive(Clone, Copy, Debug)]
struct ReplyLocation {
    unit: u32,
    element: u32,
}

/// A command of the client, and where its reply is.
#[derive(Debug)]
struct Command {
    parts: Vec<ReplyLocation>,
    /// How to merge the parts, if the command's keys are in several slots.
    gather: Option<SplitCommand>,
    is_write: bool,
}

/// A transaction over several slots, and its progress. Each slot's commands form a *unit*: one MULTI … EXEC request.
/// These requests follow each other in a [`RemoteBatch`].
///
/// Bound: the client's query buffer limit, which has limited the queued commands.
#[derive(Debug)]
pub(crate) struct CrossSlotTransaction {
    /// One unit per slot, in the order in which the units run. When a unit starts, its encoded commands move into a
    /// remote request.
    units: Vec<SlotUnit>,
    /// How many units have a request in the batch.
    pub(super) started_units: usize,
    commands: Vec<Command>,
    /// The connection's state at EXEC.
    request_options: RequestOptions,
}

impl CrossSlotTransaction {
    /// An empty transaction, which begins in the database of `request_options`. `watched` is the watched slot.
    pub(crate) fn new(request_options: RequestOptions, watched: Option<u16>) -> Self {
        let db = usize::from(request_options.db);
        let unit = |slot| SlotUnit { slot, stage: Stage::Watched, requests: Vec::new(), len: 0, db, is_write: false };
        Self { units: watched.map(unit).into_iter().collect(), started_units: 0, commands: Vec::new(), request_options }
    }

    /// Groups the queued commands into units by slot. `write` encodes a command for its owner.
    pub(crate) fn group_commands_by_slot<'q>(
        &mut self,
        database: Database,
        queued: impl Iterator<Item = (&'static CommandSpec, Args<'q>)>,
        write: impl Fn(&CommandSpec, &Args<'_>, &mut Vec<u8>),
    ) {
        let mut by_slot: HashMap<u16, u32> = (0..).zip(&self.units).map(|(index, unit)| (unit.slot, index)).collect();
        let begins_in = usize::from(self.request_options.db);
        let mut db = begins_in;
        let mut has_fed = false;

        for (spec, args) in queued {
            let selected = selected_db(spec, &args);
            db = selected.unwrap_or(db);
            let clears = has_fed && deletes_keys(spec);
            has_fed |= earliest_stage(spec) == Stage::Feeding;

            let mut add = |slot: u16, write_to: &dyn Fn(&mut Vec<u8>)| {
                let index = *by_slot.entry(slot).or_insert(self.units.len() as u32);
                if index as usize == self.units.len() {
                    let stage = Stage::Usual;
                    let requests = Vec::new();
                    self.units.push(SlotUnit { slot, stage, requests, len: 0, db: begins_in, is_write: false });
                }

                let unit = &mut self.units[index as usize];
                if unit.db != db && selected.is_none() {
                    write_request([&b"SELECT"[..], db.to_string().as_bytes()].into_iter(), &mut unit.requests);
                    unit.len += 1;
                }
                unit.db = db;

                unit.stage = match unit.stage {
                    Stage::Watched => Stage::Watched,
                    Stage::Usual if clears && !unit.is_write => Stage::Clearing,
                    Stage::Clearing if !clears => earliest_stage(spec),
                    stage => stage.max(earliest_stage(spec)),
                };
                unit.is_write |= spec.flags.contains(Flags::WRITE);

                write_to(&mut unit.requests);
                unit.len += 1;
                ReplyLocation { unit: index, element: unit.len - 1 }
            };

            let mut parts = Vec::new();
            let mut gather = None;
            match (slots_of(database.sibling_database(db), spec, &args, |_| {}), split_of(spec, &args)) {
                (Slots::Many, Some(split)) => {
                    let keys = keys_by_slot(database.sibling_database(db), &args, split);
                    for of_slot in keys.chunk_by(|(a, _), (b, _)| a == b) {
                        let slot = of_slot.first().map_or(NO_SLOT, |(slot, _)| *slot);
                        parts.push(add(slot, &|requests| write_subrequest_for_slot(&args, split, of_slot, requests)));
                    }

                    let places = if split.merge == Merge::Positions {
                        keys.iter().map(|(_, key)| *key).collect()
                    } else {
                        Vec::new()
                    };
                    let is_resp3 = self.request_options.is_resp3;
                    gather = Some(SplitCommand { merge: split.merge, parts: parts.len(), places, is_resp3 });
                }
                (Slots::One(slot), _) => parts.push(add(slot, &|requests| write(spec, &args, requests))),
                // `Slots::Many` cannot occur: a cross-slot command that cannot be split is refused when it is queued.
                (Slots::None | Slots::Many, _) => {
                    parts.push(add(NO_SLOT, &|requests| write(spec, &args, requests)));
                }
            }

            self.commands.push(Command { parts, gather, is_write: spec.flags.contains(Flags::WRITE) });
        }

        self.sort_by_stage();
    }

    /// Sorts the per-slot parts into their order of execution, and updates the commands' references to them.
    fn sort_by_stage(&mut self) {
        let mut order: Vec<u32> = (0..self.units.len() as u32).collect();
        order.sort_by_key(|index| self.units[*index as usize].stage);
        let mut moved_to = vec![0; order.len()];
        (0..).zip(&order).for_each(|(to, from)| moved_to[*from as usize] = to);
        self.units.sort_by_key(|unit| unit.stage);
        for part in self.commands.iter_mut().flat_map(|command| &mut command.parts) {
            part.unit = moved_to[part.unit as usize];
        }
    }

    /// The slots that the transaction uses.
    pub(crate) fn slots(&self) -> impl Iterator<Item = u16> {
        self.units.iter().map(|unit| unit.slot).filter(|slot| *slot != NO_SLOT)
    }

    /// Whether all units can be sent at once, and none needs the client's session.
    pub(crate) fn can_share_batch(&self) -> bool {
        self.units.iter().all(|unit| unit.slot != NO_SLOT && unit.stage == self.units[0].stage)
    }

    /// Adds one MULTI … EXEC request to `remote` for each slot that runs next. Returns whether it added any.
    fn start_stage(&mut self, new_request: NewRequest, remote: &mut RemoteBatch) -> bool {
        let started = self.started_units;
        let Some(stage) = self.units.get(started).map(|unit| unit.stage) else { return false };
        let gather = remote.transactions.len() as u16;

        for unit in self.units.iter_mut().skip(started).take_while(|unit| unit.stage == stage) {
            let mut new_request = NewRequest { slot: unit.slot, is_write: unit.is_write, ..new_request };
            new_request.target = if unit.slot == NO_SLOT { Target::Here } else { Target::Owner };
            new_request.request_options.is_watched = stage == Stage::Watched;
            self.started_units += 1;
            remote.push(new_request, Some(gather), |requests| {
                write_request([&b"MULTI"[..]].into_iter(), requests);
                requests.append(&mut unit.requests);
                write_request([&b"EXEC"[..]].into_iter(), requests);
            });
        }
        true
    }

    /// Appends the reply of EXEC. `first` is the index of the first unit's request.
    pub(crate) fn write_exec_reply(&self, remote: &RemoteBatch, first: usize, out: &mut Vec<u8>) {
        let version = if self.request_options.is_resp3 { RespVersion::V3 } else { RespVersion::V2 };
        let mut reply = ReplyWriter::new(out, version);
        let replies: Vec<_> = (first..first + self.started_units).map(|index| remote.reply(index)).collect();

        let is_aborted = |reply: &[u8]| is_success_reply(reply) && !is_exec_success(reply);
        match replies.first() {
            // A watched key has changed.
            Some(Ok(null)) if self.units[0].stage == Stage::Watched && is_aborted(null) => {
                return reply.null_array();
            }
            // Nothing was executed: EXEC itself returns the error.
            Some(first) if !replies.iter().any(|reply| may_have_run(*reply)) => return write_part(*first, &mut reply),
            _ => {}
        }

        let replies: Vec<_> = replies.into_iter().map(|reply| reply.map(split_exec_reply)).collect();
        let part = |part: &ReplyLocation| match replies.get(part.unit as usize) {
            Some(Ok(Ok(elements))) => {
                elements.get(part.element as usize).copied().ok_or(ForwardFailure::OutcomeUnknown)
            }
            Some(Ok(Err(error))) => Ok(*error),
            Some(Err(failure)) => Err(*failure),
            None => Ok(STAGE_SKIPPED_ERROR),
        };

        reply.array(self.commands.len());
        for command in &self.commands {
            match (&command.gather, command.parts.first()) {
                (Some(gather), _) => {
                    let parts: Vec<_> = command.parts.iter().map(part).collect();
                    gather.write_parts(&parts, command.is_write, reply.buf());
                }
                (None, Some(only)) => write_part(part(only), &mut reply),
                // Not reached: each command belongs to at least one unit, so `parts` is never empty.
                (None, None) => reply.null(),
            }
        }
    }
}

/// Whether a reply of EXEC shows that the commands ran. Otherwise it is an error, or null because a watched key has
/// changed.
pub(super) fn is_exec_success(reply: &[u8]) -> bool {
    reply.starts_with(b"*") && !reply.starts_with(b"*-")
}

fn write_part(part: Result<&[u8], ForwardFailure>, reply: &mut ReplyWriter<'_>) {
    match part {
        Ok(bytes) => reply.raw(bytes),
        Err(failure) => reply.error(failure.to_string()),
    }
}

/// Splits a reply of EXEC into the replies of its commands. Returns it whole as `Err` if the transaction did not run.
fn split_exec_reply(reply: &[u8]) -> Result<Vec<&[u8]>, &[u8]> {
    if !is_exec_success(reply) {
        return Err(reply);
    }
    let Some((count, mut rest)) = parse_reply_header(reply) else { return Ok(Vec::new()) };
    let mut elements = Vec::new();
    for _ in 0..count {
        let Some((element, behind)) = split_first_reply(rest) else { break };
        elements.push(element);
        rest = behind;
    }
    Ok(elements)
}

/// Whether the command is DEL or UNLINK. They are recognised as the only writes whose per-slot replies are summed.
fn deletes_keys(spec: &CommandSpec) -> bool {
    spec.flags.contains(Flags::WRITE) && matches!(spec.spread, Spread::Split(Merge::Sum))
}

/// How early a command may run in a cross-slot transaction. Publishing and writes to queues come late, so that the
/// consumer they wake finds the transaction's other writes.
fn earliest_stage(spec: &CommandSpec) -> Stage {
    match spec.group {
        Group::PubSub => Stage::Publishing,
        Group::List | Group::SortedSet | Group::Stream if spec.flags.contains(Flags::WRITE) => Stage::Feeding,
        _ => Stage::Usual,
    }
}

#[cfg(test)]
mod tests {
    use rondache_commands::handlers::registry;
    use rondache_protocol::{command::lookup, slot::slot_of};
    use rondache_request::args::OwnedArgs;

    use super::*;
    use crate::remote::batch::State;

    /// A transaction of these lines whose first stage has started.
    fn start_transaction(lines: &[&str], watched: Option<&str>) -> RemoteBatch {
        let words = |line: &&str| OwnedArgs::from_parts(line.split(' '));
        let lines: Vec<OwnedArgs> = lines.iter().map(words).collect();
        let new_request = NewRequest {
            slot: NO_SLOT,
            target: Target::Owner,
            request_options: RequestOptions { is_unit: true, ..RequestOptions::default() },
            is_write: true,
            is_blocking: false,
            is_silent: false,
            lacks_replicas: false,
            at: 0,
        };

        let mut units =
            CrossSlotTransaction::new(new_request.request_options, watched.map(|key| slot_of(key.as_bytes())));
        let spec = |args: &Args<'_>| registry::by_index(lookup(args.get(0)).unwrap()).unwrap().spec;
        let queued = lines.iter().map(|args| (spec(&args.as_args()), args.as_args()));
        units.group_commands_by_slot(Database::default(), queued, |_, args, requests| {
            write_request(args.from(0), requests)
        });

        let mut remote = RemoteBatch {
            kind: Kind::Transaction(Transaction { new_request, selects: None }),
            transactions: vec![units],
            ..RemoteBatch::default()
        };
        assert!(remote.start_stage());
        remote
    }

    /// Gives `replies` to the requests from index `from` on. Returns the text of these requests.
    fn reply_to_requests(remote: &mut RemoteBatch, from: usize, replies: &[&str]) -> Vec<String> {
        let requests: Vec<String> = remote.items[from..]
            .iter()
            .map(|item| String::from_utf8_lossy(&remote.requests[item.request.clone()]).replace("\r\n", " "))
            .collect();
        assert_eq!(requests.len(), replies.len(), "{requests:?}");
        for (index, reply) in (from..).zip(replies) {
            let at = remote.replies.len();
            remote.replies.extend_from_slice(reply.as_bytes());
            remote.set_request_state(index, State::Done { from: at, len: reply.len() });
        }
        requests
    }

    fn assembled_reply(remote: &RemoteBatch) -> String {
        let mut out = Vec::new();
        remote.assemble_replies(&mut out);
        String::from_utf8(out).unwrap().replace("\r\n", " ")
    }

    #[test]
    fn unit_that_feeds_consumers_runs_after_all_others() {
        let mut remote = start_transaction(&["RPUSH queue 1", "SET job:1 x", "SET job:2 y"], None);
        let first = reply_to_requests(&mut remote, 0, &["*1\r\n+OK\r\n", "*1\r\n+OK\r\n"]);
        assert!(first.iter().all(|request| request.contains("SET")), "{first:?}");
        assert!(remote.start_stage());
        assert!(reply_to_requests(&mut remote, 2, &["*1\r\n:1\r\n"])[0].contains("RPUSH"));
        assert!(!remote.start_stage());
        assert_eq!(assembled_reply(&remote), "*3 :1 +OK +OK ");
    }

    #[test]
    fn job_is_deleted_after_its_id_has_left_the_queue() {
        let mut remote = start_transaction(&["SET result:1 x", "ZREM queue 1", "DEL job:1"], None);
        for (at, name) in ["SET", "ZREM", "DEL"].into_iter().enumerate() {
            assert!(reply_to_requests(&mut remote, at, &["*1\r\n:1\r\n"])[0].contains(name));
            assert_eq!(remote.start_stage(), name != "DEL");
        }
    }

    #[test]
    fn key_that_is_deleted_and_stored_again_is_there_before_consumers_are_fed() {
        let mut remote = start_transaction(&["LREM queue 0 1", "DEL job:1", "HSET job:1 f x", "RPUSH queue 1"], None);
        assert!(reply_to_requests(&mut remote, 0, &["*2\r\n:1\r\n:1\r\n"])[0].contains("HSET"));
    }

    #[test]
    fn message_is_published_after_the_push_that_it_announces() {
        let mut remote = start_transaction(&["PUBLISH news 1", "RPUSH queue 1"], None);
        assert!(reply_to_requests(&mut remote, 0, &["*1\r\n:1\r\n"])[0].contains("RPUSH"));
        assert!(remote.start_stage());
        assert!(reply_to_requests(&mut remote, 1, &["*1\r\n:0\r\n"])[0].contains("PUBLISH"));
    }

    #[test]
    fn nothing_is_fed_if_an_earlier_unit_fails() {
        let mut remote = start_transaction(&["RPUSH queue 1", "SET job:1 x", "SET job:2 y"], None);
        reply_to_requests(&mut remote, 0, &["*1\r\n+OK\r\n", "-OOM full\r\n"]);
        assert!(!remote.start_stage());
        let text = "Not executed, because an earlier part of the transaction failed";
        assert_eq!(assembled_reply(&remote), format!("*3 -EXECABORT {text} +OK -OOM full "));
    }

    #[test]
    fn transaction_of_which_nothing_ran_returns_one_error() {
        let mut remote = start_transaction(&["SET a 1", "SET b 1"], None);
        reply_to_requests(&mut remote, 0, &["-OOM full\r\n", "-OOM full\r\n"]);
        assert_eq!(assembled_reply(&remote), "-OOM full ");
    }

    #[test]
    fn unit_of_the_watched_slot_decides_for_all() {
        let lines = ["SET a 1", "SET b 1"];
        let mut remote = start_transaction(&lines, Some("w"));
        assert_eq!((remote.items[0].slot, remote.items[0].request_options.is_watched), (slot_of(b"w"), true));
        reply_to_requests(&mut remote, 0, &["*-1\r\n"]);
        assert!(!remote.start_stage());
        assert_eq!(assembled_reply(&remote), "*-1 ");
        let mut remote = start_transaction(&lines, Some("w"));
        reply_to_requests(&mut remote, 0, &["*0\r\n"]);
        assert!(remote.start_stage());
        reply_to_requests(&mut remote, 1, &["*1\r\n+OK\r\n", "*1\r\n+OK\r\n"]);
        assert_eq!(assembled_reply(&remote), "*2 +OK +OK ");
    }
}
