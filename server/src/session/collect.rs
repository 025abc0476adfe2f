//! Collects the requests of a batch that other nodes must execute, in a [`RemoteBatch`].

use std::time::Instant;

use rondache_protocol::{
    bus::{forward::Manner, replicate::SlotPosition},
    command::{CommandSpec, ConnectionEffect, Flags, Merge},
    resp::writer::RespVersion,
};

use super::{
    Session,
    away::take_silence,
    execute::{Executor, Planned},
    placing::{Place, Slots, Split, hold_back, keys_by_slot},
    transaction,
    written::describe,
};
use crate::{
    cluster::{
        forward::{
            gather::Gather,
            remote_batch::{NO_SLOT, NewRequest, RemoteBatch, Target},
            units::Units,
            wait_for::WaitFor,
        },
        routing::{PeerIndex, Route, Routing},
    },
    command::{args::Args, block_args, generic, registry},
};

/// The result of adding a request.
pub(super) enum Joined {
    /// The next request may be added, too.
    Next,
    /// This must be the last request. The following ones must see its effects.
    Last,
    /// It was not added, because it must be the only request. It will be added when the present ones have their
    /// replies.
    NotYet,
}

/// Adds a request to those for other nodes. `raw` contains the request's bytes if it came as an array.
pub(super) fn join(
    executor: &mut Executor<'_, '_>,
    session: &mut Session,
    planned: &Planned<'_>,
    place: Place,
    raw: Option<&[u8]>,
    at: usize,
    remote: &mut RemoteBatch,
) -> Joined {
    let flags = planned.index.and_then(registry::by_index).map_or(Flags::empty(), |command| command.spec.flags);
    let is_count = matches!(place, Place::Everywhere(Merge::Replicas));
    let spec = planned.index.and_then(registry::by_index).map(|command| command.spec);
    let is_blocking = !is_count && spec.is_some_and(|spec| block_args::may_wait(spec, &planned.args));
    let is_watch = spec.is_some_and(|spec| spec.connection == ConnectionEffect::Watches);
    // The client's watch must stay until such a transaction has run, so the client must start nothing else before.
    let keeps_watch = matches!(place, Place::Unit(_)) && executor.lacks_copies && session.watch.is_some();
    let selects = session.transaction.as_ref().is_some_and(|transaction| transaction.selected_db().is_some());
    let is_last = is_blocking || keeps_watch || selects || matches!(place, Place::Everywhere(_) | Place::Units);
    if is_last && !remote.is_empty() {
        return Joined::NotYet;
    }
    // The owner checks only the commands of scripts. In a transaction, further commands depend on the user.
    let runs_more = flags.contains(Flags::RUNS_COMMANDS) || matches!(place, Place::Unit(_) | Place::Units);
    let user = if runs_more { session.user_id() } else { 0 };
    let new_request = NewRequest {
        slot: NO_SLOT,
        target: Target::Owner,
        manner: Manner { user, ..manner_of(session, is_blocking || is_watch) },
        is_write: flags.contains(Flags::WRITE),
        is_blocking,
        is_silent: take_silence(session),
        lacks_copies: std::mem::take(&mut executor.lacks_copies),
        at,
    };
    let new_request = match spec {
        Some(spec) if executor.ks.is_shielding() => for_reader(executor, session, spec, planned, new_request, remote),
        _ => new_request,
    };
    match place {
        Place::Here => {}
        Place::Owner(slot) => {
            let new_request = to_copy(executor, NewRequest { slot, ..new_request }, remote);
            if is_blocking {
                remote.timeout = spec.and_then(|spec| block_args::timeout(spec, &planned.args));
            }
            executor.refused.insert(slot);
            if is_watch {
                session.watched_elsewhere.add(slot);
            }
            match raw {
                Some(raw) => remote.push(new_request, None, |requests| requests.extend_from_slice(raw)),
                None => remote.push(new_request, None, |requests| write_request(planned.args.from(0), requests)),
            }
        }
        Place::Unit(slot) => {
            remote.keeps_watch = keeps_watch;
            push_unit(executor, session, NewRequest { slot, ..new_request }, remote);
        }
        Place::Units => push_units(executor, session, new_request, remote),
        Place::Split(split) => {
            push_split(executor, &planned.args, split, new_request, remote);
        }
        Place::Everywhere(Merge::Replicas) => {
            remote.wait = WaitFor::of(&planned.args, new_request, Instant::now());
            push_count(&executor.node.cluster.routing, session, new_request, remote);
        }
        Place::Everywhere(merge) => {
            if merge == Merge::Flushed {
                session.written.get_or_insert_default().note_all();
            }
            push_everywhere(&executor.node.cluster.routing, &planned.args, merge, new_request, remote);
        }
    }
    if is_last { Joined::Last } else { Joined::Next }
}

/// Names the client that reads a protected key. If it has sent only this request, and no reply is pending, it can wait
/// for another client's load.
fn for_reader(
    executor: &Executor<'_, '_>,
    session: &Session,
    spec: &CommandSpec,
    planned: &Planned<'_>,
    new_request: NewRequest,
    remote: &mut RemoteBatch,
) -> NewRequest {
    if !spec.flags.contains(Flags::SHIELDED) || new_request.manner.client != 0 {
        return new_request;
    }
    let is_alone = executor.ks.reader.may_wait && new_request.at == 0 && remote.is_empty() && spec.single_key;
    let may_wait = is_alone && executor.settings.shield.protecting(planned.args.get(1)).is_some();
    remote.yields_to_input = may_wait;
    remote.waited_ms = executor.ks.reader.waited_ms;
    NewRequest { manner: Manner { reader: session.client.id, may_wait, ..new_request.manner }, ..new_request }
}

/// Sends a read to a replica, if that is allowed. If the batch has already sent a request for the same slot, the read
/// goes to the same node, so that it sees that request's effects.
fn to_copy(executor: &Executor<'_, '_>, new_request: NewRequest, remote: &RemoteBatch) -> NewRequest {
    if !executor.reads_copy {
        return new_request;
    }
    let target = match executor.refused.contains(new_request.slot) {
        true => remote.items.iter().rfind(|item| item.slot == new_request.slot).map(|item| item.target),
        false => executor.node.cluster.read_routes.peer(new_request.slot).map(Target::Copy),
    };
    match target {
        Some(target @ Target::Copy(_)) => {
            NewRequest { target, manner: Manner { reads_copy: true, ..new_request.manner }, ..new_request }
        }
        _ => new_request,
    }
}

/// Adds the open transaction as one request.
fn push_unit(
    executor: &mut Executor<'_, '_>,
    session: &mut Session,
    new_request: NewRequest,
    remote: &mut RemoteBatch,
) {
    let Some(queued) = session.transaction.take() else { return };
    executor.refused.insert(new_request.slot);
    let manner = Manner {
        is_unit: true,
        is_watched: session.watch.is_some() || session.watched_elsewhere != Slots::None,
        client: if session.watched_elsewhere == Slots::None { new_request.manner.client } else { session.client.id },
        ..new_request.manner
    };
    let new_request = NewRequest { manner, is_write: queued.has_any(Flags::WRITE), ..new_request };
    remote.selects = queued.selected_db();
    remote.push(new_request, None, |requests| {
        write_request([&b"MULTI"[..]].into_iter(), requests);
        queued.specs().for_each(|(spec, args)| write_queued(session, spec, &args, requests));
        write_request([&b"EXEC"[..]].into_iter(), requests);
    });
    match remote.keeps_watch {
        true => transaction::end_queue(session),
        false => transaction::end(session, executor.ks),
    }
}

/// Adds the open transaction as one request per slot.
fn push_units(
    executor: &mut Executor<'_, '_>,
    session: &mut Session,
    new_request: NewRequest,
    remote: &mut RemoteBatch,
) {
    let Some(queued) = session.transaction.take() else { return };
    let watched = match session.watched_slots() {
        Slots::One(slot) if session.watched_elsewhere == Slots::None => Some((slot, 0)),
        Slots::One(slot) => Some((slot, session.client.id)),
        Slots::None | Slots::Many => None,
    };
    let mut units = Units::new(new_request, watched);
    units.fill(queued.specs(), |spec, args, requests| write_queued(session, spec, args, requests));
    units.slots().for_each(|slot| executor.refused.insert(slot));
    units.start_stage(remote);
    (remote.units, remote.selects) = (Some(Box::new(units)), queued.selected_db());
    // The entry node watches until the first unit has run.
    remote.keeps_watch = session.watch.is_some();
    match remote.keeps_watch {
        true => transaction::end_queue(session),
        false => transaction::end(session, executor.ks),
    }
}

/// Encodes a queued command for the node that runs its transaction.
fn write_queued(session: &Session, spec: &CommandSpec, args: &Args<'_>, requests: &mut Vec<u8>) {
    if spec.waits_for_replicas() && generic::wait::check(args).is_ok() {
        // The other node does not know what the connection has written.
        let written = describe(session.written.iter().flat_map(|written| written.iter()));
        return write_request([args.get(0), args.get(1), written.as_bytes()].into_iter(), requests);
    }
    write_request(args.from(0), requests);
}

/// How the session's requests must be executed at other nodes.
fn manner_of(session: &mut Session, needs_client: bool) -> Manner {
    let mut manner = Manner {
        db: session.db as u8,
        is_resp3: session.resp == RespVersion::V3,
        no_touch: session.no_touch,
        ..Manner::default()
    };
    // The owner must be able to recognise the client's own writes.
    manner.is_noloop = session.tracking.as_ref().is_some_and(|state| state.tracker.options.noloop);
    if needs_client || manner.is_noloop {
        manner.client = session.client.id;
        session.is_held_elsewhere = true;
    }
    manner
}

/// Encodes words as a request.
pub(crate) fn write_request<'a>(words: impl ExactSizeIterator<Item = &'a [u8]>, out: &mut Vec<u8>) {
    write_header(b'*', words.len(), out);
    words.for_each(|word| write_word(word, out));
}

fn write_header(kind: u8, count: usize, out: &mut Vec<u8>) {
    out.push(kind);
    out.extend_from_slice(itoa::Buffer::new().format(count).as_bytes());
    out.extend_from_slice(b"\r\n");
}

fn write_word(word: &[u8], out: &mut Vec<u8>) {
    write_header(b'$', word.len(), out);
    out.extend_from_slice(word);
    out.extend_from_slice(b"\r\n");
}

/// Encodes the part of a command for one slot, whose keys are `of_slot`: see [`keys_by_slot`].
pub(crate) fn write_split(args: &Args<'_>, split: Split, of_slot: &[(u16, u32)], out: &mut Vec<u8>) {
    write_header(b'*', 1 + of_slot.len() * split.step, out);
    write_word(args.get(0), out);
    for (_, key) in of_slot {
        let first = 1 + *key as usize * split.step;
        (first..first + split.step).for_each(|index| write_word(args.get(index), out));
    }
}

/// Adds one part per slot: the same command with the slot's keys.
fn push_split(
    executor: &mut Executor<'_, '_>,
    args: &Args<'_>,
    split: Split,
    new_request: NewRequest,
    remote: &mut RemoteBatch,
) {
    let keys = keys_by_slot(args, split);
    let gather = remote.gathers.len() as u16;
    let mut parts = 0;
    for of_slot in keys.chunk_by(|(a, _), (b, _)| a == b) {
        let Some((slot, _)) = of_slot.first() else { continue };
        let new_request = to_copy(executor, NewRequest { slot: *slot, ..new_request }, remote);
        remote.push(new_request, Some(gather), |requests| write_split(args, split, of_slot, requests));
        parts += 1;
    }
    hold_back(executor.refused, &keys);
    let places = if split.merge == Merge::Positions { keys.iter().map(|(_, key)| *key).collect() } else { Vec::new() };
    remote.gathers.push(Gather { merge: split.merge, parts, places, is_resp3: new_request.manner.is_resp3 });
}

/// Adds one part per node that owns slots, and one for this node.
fn push_everywhere(
    routing: &Routing,
    args: &Args<'_>,
    merge: Merge,
    new_request: NewRequest,
    remote: &mut RemoteBatch,
) {
    let targets = std::iter::once(Target::Here).chain(owners(routing).into_iter().map(Target::Node));
    let gather = remote.gathers.len() as u16;
    let mut parts = 0;
    for target in targets {
        remote.push(NewRequest { target, ..new_request }, Some(gather), |requests| match target {
            // Only this section of other nodes' reports is needed.
            Target::Node(_) if merge == Merge::Keyspace => {
                write_request([&b"INFO"[..], b"keyspace"].into_iter(), requests);
            }
            _ => write_request(args.from(0), requests),
        });
        parts += 1;
    }
    remote.gathers.push(Gather { merge, parts, places: Vec::new(), is_resp3: new_request.manner.is_resp3 });
}

/// WAIT: asks each owner of slots that the connection has written to how many replicas have all of these writes.
pub(crate) fn push_count(routing: &Routing, session: &Session, new_request: NewRequest, remote: &mut RemoteBatch) {
    type Slots = Vec<(u16, Option<SlotPosition>)>;
    let mut asked: Vec<(Target, Slots)> = vec![(Target::Here, Vec::new())];
    for (slot, at) in session.written.iter().flat_map(|written| written.iter()) {
        let target = match routing.route(slot) {
            Route::Peer(peer) => Target::Node(peer),
            // If the slot has no owner, this node replies that no replica has the writes.
            Route::Mine | Route::Parked | Route::Down => Target::Here,
        };
        match asked.iter_mut().find(|(of, _)| *of == target) {
            Some((_, slots)) => slots.push((slot, at)),
            None => asked.push((target, vec![(slot, at)])),
        }
    }
    let gather = remote.gathers.len() as u16;
    let parts = asked.len();
    for (target, slots) in asked {
        let slots = describe(slots.into_iter());
        remote.push(NewRequest { target, ..new_request }, Some(gather), |requests| {
            write_request([&b"WAIT"[..], b"0", slots.as_bytes()].into_iter(), requests);
        });
    }
    remote.gathers.push(Gather {
        merge: Merge::Replicas,
        parts,
        places: Vec::new(),
        is_resp3: new_request.manner.is_resp3,
    });
}

/// The peers that own slots.
pub(crate) fn owners(routing: &Routing) -> Vec<PeerIndex> {
    let mut owners = Vec::new();
    for slot in 0..rondache_protocol::slot::SLOTS {
        if let Route::Peer(peer) = routing.route(slot)
            && owners.last() != Some(&peer)
            && !owners.contains(&peer)
        {
            owners.push(peer);
        }
    }
    owners
}
