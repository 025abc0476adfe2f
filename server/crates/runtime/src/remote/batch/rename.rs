//! RENAME and RENAMENX across slots, for the `rename-prefixes`. The entry node takes one [`Step`] after the other:
//!
//! ```text
//! ┌─► Read ──► Store ──► CheckFlushes ──► Commit ──► Announce
//! │                           │ a flush     │ the source has changed, or is gone
//! └────────── Discard ◄───────┴─────────────┘
//! ```
//! `Commit` decides: it deletes the source if that still equals the copy. So one of two renamers wins, and a deletion of
//! the source holds. Until then the key has both names, which is harmless only if nobody else knows the new one.
//!
//! A flush that has passed the destination before `Store` has also begun before `CheckFlushes`. Either that step finds
//! it, or it has ended, and `Commit` finds no source.
//!
//! No owner keeps any state. If a step's outcome is unknown, the copy stays, because it may be the only one.

use std::time::Duration;

use rondache_commands::{
    executor::execute::{Executor, PreparedCommand},
    handlers::generic::rename_steps::Step,
};
use rondache_peers::routing::{PeerIndex, Routing};
use rondache_protocol::{
    command::{Merge, index_of},
    slot::Database,
};
use rondache_request::{
    encode::{parse_reply_header, write_request},
    failure::ForwardFailure,
};
use rondache_store::observer::EventClass;

use super::{Kind, NewRequest, RemoteBatch, State, Target, write_failure};
use crate::remote::merge::SplitCommand;

/// The connection's other requests wait meanwhile, so the attempts must end. Their pauses add up to half a second.
const ATTEMPTS_MAX: u32 = 32;
/// A key at the destination may be the copy of an equal RENAME, which a client has repeated after a reconnect. That
/// one gets this many attempts' time to delete the source.
const TAKEN_ATTEMPTS_MAX: u32 = 10;
/// Each pause between two attempts is longer than the last by this much.
const PAUSE_INCREMENT: Duration = Duration::from_millis(1);

const YES: &[u8] = b":1\r\n";
const NO: &[u8] = b":0\r\n";
const OK: &[u8] = b"+OK\r\n";

const CONTENDED_ERROR: &[u8] = b"-TRYAGAIN The key is being flushed, or changes all the time; it was not renamed\r\n";
const TAKEN_ERROR: &[u8] =
    b"-CROSSSLOT Keys in request don't hash to the same slot. RENAME cannot replace a key of another slot\r\n";
const OLD_MEMBER_ERROR: &[u8] =
    b"-CROSSSLOT Keys in request don't hash to the same slot. This RENAME works once no member runs version 0.3\r\n";

/// The state of [`Kind::Rename`].
#[derive(Debug)]
pub(crate) struct CrossSlotRename {
    db: Database,
    source: Box<[u8]>,
    destination: Box<[u8]>,
    is_nx: bool,
    publishes_events: bool,
    new_request: NewRequest,
    step: Step,
    attempts: u32,
    /// The source, as this attempt has read it.
    parcel: Vec<u8>,
    /// The client's reply once the copy is discarded. `None`: another attempt follows.
    error: Option<Vec<u8>>,
}

/// The result of a step.
enum StepResult {
    Yes,
    No,
    Parcel(Vec<u8>),
    /// The step was not executed, and has this error reply.
    Refused(Vec<u8>),
    /// The step may have been executed, or may still be.
    Unknown,
}

impl StepResult {
    fn of_reply(reply: &[u8]) -> Self {
        match reply {
            YES => Self::Yes,
            NO => Self::No,
            _ if reply.starts_with(b"-UNKNOWN") => Self::Unknown,
            _ if reply.starts_with(b"-ERR unknown command") => Self::Refused(OLD_MEMBER_ERROR.to_vec()),
            [b'-', ..] => Self::Refused(reply.to_vec()),
            _ => parse_reply_header(reply)
                .and_then(|(_, rest)| rest.strip_suffix(b"\r\n"))
                .map_or(Self::Unknown, |parcel| Self::Parcel(parcel.to_vec())),
        }
    }
}

/// The next step, or else the client's reply.
enum Next {
    Step(Step),
    Reply(Vec<u8>),
}

impl CrossSlotRename {
    pub(crate) fn new(executor: &Executor<'_, '_>, planned: &PreparedCommand<'_>, mut new_request: NewRequest) -> Self {
        // The client does not get the value that is read.
        new_request.request_options.is_tracked = false;

        Self {
            db: executor.ks.database(),
            source: planned.args.get(1).into(),
            destination: planned.args.get(2).into(),
            is_nx: planned.index == Some(const { index_of("renamenx") }),
            publishes_events: executor.settings.notify_events.contains(EventClass::GENERIC),
            new_request,
            step: Step::Read,
            attempts: 0,
            parcel: Vec::new(),
            error: None,
        }
    }

    fn advance(&mut self, result: StepResult) -> Next {
        use StepResult::{No, Parcel, Refused, Yes};

        match (self.step, result) {
            (Step::Read, Parcel(parcel)) => {
                self.parcel = parcel;
                self.attempts += 1;
                Next::Step(Step::Store)
            }
            (Step::Store, Yes) => Next::Step(Step::CheckFlushes),
            (Step::CheckFlushes, Yes) => Next::Step(Step::Commit),
            (Step::Commit, Yes) if self.publishes_events => Next::Step(Step::Announce),
            (Step::Commit, Yes) | (Step::Announce, _) => Next::Reply(Vec::from(if self.is_nx { YES } else { OK })),

            (Step::Read | Step::Store, Refused(error)) => Next::Reply(error),
            (Step::Store, No) if self.is_nx => Next::Reply(NO.to_vec()),
            (Step::Store, No) if self.attempts < TAKEN_ATTEMPTS_MAX => Next::Step(Step::Read),
            (Step::Store, No) => Next::Reply(TAKEN_ERROR.to_vec()),

            (Step::CheckFlushes | Step::Commit, No) => {
                self.error = (self.attempts == ATTEMPTS_MAX).then(|| CONTENDED_ERROR.to_vec());
                Next::Step(Step::Discard)
            }
            (Step::CheckFlushes | Step::Commit, Refused(error)) => {
                self.error = Some(error);
                Next::Step(Step::Discard)
            }
            (Step::Discard, Yes) => self.error.take().map_or(Next::Step(Step::Read), Next::Reply),

            // The copy may exist, so no error may claim that nothing was executed.
            _ => Next::Reply(error_reply(ForwardFailure::OutcomeUnknown)),
        }
    }

    fn key_of_step(&self) -> &[u8] {
        match self.step {
            Step::Read | Step::CheckFlushes | Step::Commit => &self.source,
            Step::Store | Step::Discard | Step::Announce => &self.destination,
        }
    }

    fn write_step(&self, requests: &mut Vec<u8>) {
        let mut words = vec![self.step.name(), self.key_of_step()];
        if matches!(self.step, Step::Store | Step::Commit) {
            words.push(&self.parcel);
        }
        write_request(words.into_iter(), requests);
    }
}

impl RemoteBatch {
    /// Adds the requests of the current step.
    pub(crate) fn push_rename_step(&mut self, routing: &Routing) {
        let Kind::Rename(rename) = std::mem::take(&mut self.kind) else { return };
        let is_write = matches!(rename.step, Step::Store | Step::Commit | Step::Discard);
        let new_request = NewRequest { is_write, ..rename.new_request };

        if rename.step == Step::CheckFlushes {
            let peers = routing.peers();
            let live = (0..).map(PeerIndex).zip(peers.iter()).filter(|(_, peer)| !peer.is_dead);
            for target in live.map(|(index, _)| Target::Node(index)).chain([Target::Here]) {
                self.push(NewRequest { target, ..new_request }, Some(0), |requests| rename.write_step(requests));
            }

            // As parts of a split command, the requests for nodes that die are dropped.
            let parts = self.items.len();
            self.gathers.push(SplitCommand { merge: Merge::Same, parts, places: Vec::new(), is_resp3: false });
        } else {
            let slot = rename.db.slot_of(rename.key_of_step());
            self.push(NewRequest { slot, ..new_request }, None, |requests| rename.write_step(requests));
        }

        self.kind = Kind::Rename(rename);
    }

    /// Handles the replies to a step. Returns the pause before the next step, or `None` if the command has its reply.
    pub(crate) fn finish_rename_step(&mut self) -> Option<Duration> {
        let Kind::Rename(mut rename) = std::mem::take(&mut self.kind) else { return None };
        // The place of the reply moves if an earlier write of the batch is not acknowledged.
        rename.new_request.at = self.items.first()?.at;

        match rename.advance(self.rename_step_result()) {
            Next::Step(step) => {
                let pause = if step == Step::Read { PAUSE_INCREMENT * rename.attempts } else { Duration::ZERO };
                rename.step = step;
                self.kind = Kind::Rename(rename);
                Some(pause)
            }
            Next::Reply(reply) => {
                self.gathers.clear();
                self.items.truncate(1);
                self.items[0].state = State::Done { from: 0, len: reply.len() };
                self.replies = reply;
                None
            }
        }
    }

    /// A step that goes to several nodes needs a yes from each.
    fn rename_step_result(&self) -> StepResult {
        let mut results = (0..self.items.len()).map(|index| match self.reply(index) {
            // The slot's next owner may refuse a step that the previous one has run.
            Ok([b'-', ..]) if self.items[index].may_have_run => StepResult::Unknown,
            Ok(reply) => StepResult::of_reply(reply),
            Err(failure) => StepResult::of_reply(&error_reply(failure)),
        });
        results.find(|result| !matches!(result, StepResult::Yes)).unwrap_or(StepResult::Yes)
    }
}

fn error_reply(failure: ForwardFailure) -> Vec<u8> {
    let mut reply = Vec::new();
    write_failure(failure, false, &mut reply);
    reply
}
