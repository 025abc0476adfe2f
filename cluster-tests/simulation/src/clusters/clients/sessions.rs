//! An application whose clients race for a few sessions: they read, write, rename, delete and flush them.
//!
//! A session is a list of unique numbers. RPUSHX writes it, so that no write can create it again. The checks:
//!
//! - Of all renames and logouts of one name, at most one succeeds.
//! - After the reply to a logout or a flush, no request finds the session.
//! - A session has all acknowledged writes, and is missing only if a request may have removed it.
//! - A rename leaves no second key, unless its outcome is unknown.

use std::collections::BTreeMap;

use rondache_protocol::{resp::value::Value, time::ComponentTime};

use super::{
    Application, Now, Options,
    ask::{Call, ClientRequest, Role, hash_tag_of, parse_replies},
};

const PREFIX: &str = "spring:session:";
/// The number of sessions that clients use at a time.
const ACTIVE_SESSIONS: usize = 6;
/// One client sends all flushes, because a concurrent one would hide a key that the first has missed.
pub(in crate::clusters) const FLUSHING_CLIENT: usize = 0;
/// The time in which clients can find a session that a flush has missed.
const FLUSH_PAUSE_MS: u64 = 300;

#[derive(Debug, Default)]
struct Session {
    name: String,
    /// The acknowledged writes. The first one has created the session.
    writes: Vec<String>,
    /// The logouts and renames of `name` whose outcome is not known, by their calls. A rename has its destination.
    open_removals: BTreeMap<usize, Option<String>>,
    is_logged_out: bool,
    /// Whether a flush has succeeded that was sent after the session was created.
    is_flushed: bool,
    may_be_flushed: bool,
}

impl Session {
    fn has_ended(&self) -> bool {
        self.is_logged_out || self.is_flushed
    }

    fn may_have_ended(&self) -> bool {
        self.is_logged_out || self.may_be_flushed || self.open_removals.values().any(Option::is_none)
    }
}

#[derive(Debug)]
enum Action {
    Create,
    Read,
    Write,
    Logout,
    Rename(String),
}

/// A request for one session, and what was known of the session when it was sent.
#[derive(Debug)]
struct Request {
    action: Action,
    session: usize,
    name: String,
    write_count: usize,
    had_ended: bool,
}

/// The expected state of the sessions, according to the clients' requests and replies.
#[derive(Default)]
pub(in crate::clusters) struct Sessions {
    pub(in crate::clusters) sends_flushes: bool,
    pub(in crate::clusters) rename_count: usize,
    all: Vec<Session>,
    /// Indexes in `all`.
    active: Vec<usize>,
    call_count: usize,
    next_flush_at: ComponentTime,
    open_requests: BTreeMap<usize, Request>,
    /// For each flush that has not succeeded, the sessions that it must delete.
    open_flushes: BTreeMap<usize, Vec<usize>>,
    /// The sources of successful renames, and the destinations of refused ones.
    unused_names: Vec<String>,
}

impl Sessions {
    fn begin_flush(&mut self, random: &mut fastrand::Rng) -> String {
        let created = (0..self.all.len()).filter(|index| !self.all[*index].writes.is_empty());
        self.open_flushes.insert(self.call_count, created.collect());
        self.all.iter_mut().for_each(|session| session.may_be_flushed = true);

        if random.bool() { "FLUSHDB".to_owned() } else { format!("INVALIDATE {PREFIX}") }
    }

    fn begin_request(&mut self, random: &mut fastrand::Rng, options: &Options, now: Now) -> String {
        let id = self.call_count;
        let new_name = format!("{PREFIX}{}{}:{id}", hash_tag_of(random.u16(..options.slots)), now.time);

        let (index, action) = if self.active.len() < ACTIVE_SESSIONS {
            let may_be_flushed = !self.open_flushes.is_empty();
            self.all.push(Session { name: new_name, may_be_flushed, ..Session::default() });
            (self.all.len() - 1, Action::Create)
        } else {
            let action = match random.u8(..20) {
                0 => Action::Logout,
                1..=4 => Action::Write,
                5..=11 => Action::Read,
                _ => Action::Rename(new_name),
            };
            (self.active[random.usize(..self.active.len())], action)
        };

        let session = &mut self.all[index];
        let name = session.name.clone();
        let line = match &action {
            Action::Create => format!("RPUSH {name} {id}"),
            Action::Read => format!("LRANGE {name} 0 -1"),
            Action::Write => format!("RPUSHX {name} {id}"),
            Action::Logout => {
                session.open_removals.insert(id, None);
                format!("DEL {name}")
            }
            Action::Rename(destination) => {
                session.open_removals.insert(id, Some(destination.clone()));
                format!("RENAME {name} {destination}")
            }
        };

        let request =
            Request { action, session: index, name, write_count: session.writes.len(), had_ended: session.has_ended() };
        self.open_requests.insert(id, request);
        line
    }

    fn check_success(&mut self, id: usize, request: &Request, reply: &Value) {
        let session = &mut self.all[request.session];
        assert!(!request.had_ended, "a session has come back: {request:?}, {session:?}");

        let is_removal = matches!(request.action, Action::Logout | Action::Rename(_));
        let was_removed = session.is_logged_out || session.name != request.name;
        assert!(!(is_removal && was_removed), "a name was removed twice: {request:?}, {session:?}");

        match &request.action {
            Action::Create => {
                session.writes.push(id.to_string());
                self.active.push(request.session);
            }
            Action::Read => {
                let is_complete = has_writes(reply, &session.writes[..request.write_count]);
                assert!(is_complete, "a write is lost: {reply:?}, {session:?}");
            }
            Action::Write => session.writes.push(id.to_string()),
            Action::Logout => session.is_logged_out = true,
            Action::Rename(destination) => {
                self.unused_names.push(std::mem::replace(&mut session.name, destination.clone()));
                session.open_removals.clear();
                self.rename_count += 1;
            }
        }
    }

    fn check_miss(&mut self, request: &Request) {
        let session = &self.all[request.session];
        if session.name != request.name {
            return;
        }

        let is_certain = session.open_removals.is_empty();
        assert!(session.may_have_ended() || !is_certain, "a session is lost: {request:?}, {session:?}");

        // Usually a rename is about to reply. But it never does if its entry node has died.
        if is_certain || fastrand::u8(..10) == 0 {
            self.active.retain(|index| *index != request.session);
        }
    }

    /// Checks the keys of all sessions while no client runs. `read` returns the elements of a list.
    pub(in crate::clusters) fn check_keys(&self, read: impl Fn(&str) -> Value) {
        for name in &self.unused_names {
            assert!(is_miss(&read(name)), "a rename has left {name} behind");
        }

        for session in self.all.iter().filter(|session| !session.writes.is_empty()) {
            let mut names = session.open_removals.values().flatten().chain([&session.name]);
            if session.has_ended() {
                assert!(is_miss(&read(&session.name)), "a session has come back: {session:?}");
            } else if !session.may_have_ended() {
                assert!(names.any(|name| has_writes(&read(name), &session.writes)), "a session is lost: {session:?}");
            }
        }
    }
}

impl Application for Sessions {
    fn next(
        &mut self,
        role: Role,
        random: &mut fastrand::Rng,
        options: &Options,
        host: usize,
        now: Now,
    ) -> Option<Call> {
        self.call_count += 1;

        let is_flush = self.sends_flushes && role == Role::Plain(FLUSHING_CLIENT);
        if is_flush && now.time < self.next_flush_at {
            return None;
        }

        let line = if is_flush { self.begin_flush(random) } else { self.begin_request(random, options, now) };
        Some(Call { client: self.call_count, role, asks: vec![ClientRequest::Line(line)], host, called_at: now.time })
    }

    fn take_replies(&mut self, call: &Call, replies: &[u8], now: Now) {
        let id = call.client;
        let reply = &parse_replies(replies)[0];

        let Some(request) = self.open_requests.remove(&id) else {
            self.next_flush_at = now.time + FLUSH_PAUSE_MS;
            if reply.as_error().is_none() {
                let flushed = self.open_flushes.remove(&id).expect("a call is a request or a flush");
                flushed.into_iter().for_each(|index| self.all[index].is_flushed = true);
            }
            return;
        };

        self.all[request.session].open_removals.remove(&id);
        if is_miss(reply) {
            self.check_miss(&request);
        } else if let Some(error) = reply.as_error() {
            let is_contended = error.starts_with(b"TRYAGAIN The key");
            assert!(is_contended, "a single fault has caused an error: {request:?}, {reply:?}");
        } else {
            return self.check_success(id, &request, reply);
        }

        if let Action::Rename(destination) = request.action {
            self.unused_names.push(destination);
        }
    }
}

fn is_miss(reply: &Value) -> bool {
    match reply {
        Value::Integer(count) => *count == 0,
        Value::Array(elements) => elements.is_empty(),
        _ => reply.as_error().is_some_and(|error| error == b"ERR no such key"),
    }
}

fn has_writes(list: &Value, writes: &[String]) -> bool {
    let Value::Array(elements) = list else { return false };
    writes.iter().all(|write| elements.iter().any(|element| element.as_bytes() == Some(write.as_bytes())))
}
