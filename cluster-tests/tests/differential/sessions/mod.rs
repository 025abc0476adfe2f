//! Compares sessions of several connections. Both servers get each step before either gets the next:
//!
//! 1. Valkey runs the step. Its `CLIENT LIST` then shows which connections are blocked, and which are closed.
//! 2. Each other connection receives everything up to a barrier.
//! 3. Rondache runs the step. The test waits until the same has happened there, and compares.
//!
//! So a timeout passes only if something is missing.

mod client;
mod steps;

use std::{
    collections::BTreeSet,
    mem,
    net::SocketAddr,
    time::{Duration, Instant},
};

use rondache_protocol::resp::value::Value;
use rondache_test_kit::{
    TEST_TIMEOUT,
    process::{ClusterProcess, NodeProcess, wait_until_slot_tables_agree},
    wire::{Wire, text_of},
};

use self::{
    client::{Client, Received},
    steps::{CONNECTIONS, HASH_TAG, LIBRARY, SETUP_COMMANDS, Step},
};
use crate::differential::{
    accepted::{without_script_name, zero_publish_counts},
    number_from_env, seeds_until_deadline,
    valkey::Valkey,
};

/// After this time a reply or a push counts as missing.
const TIMEOUT: Duration = Duration::from_secs(5);
/// A short timeout for minimising a failing session, where many runs time out. The result is confirmed with `TIMEOUT`.
const TIMEOUT_WHILE_SHRINKING: Duration = Duration::from_millis(100);
const SHRINKING_TIME_MAX: Duration = Duration::from_secs(10);

#[test]
fn one_node_behaves_as_valkey() {
    let Some(valkey) = Valkey::start() else { return };
    let node = NodeProcess::start_standalone(&[]);
    SessionComparer::new(&valkey, node.addr(), None).compare_random_sessions("one node");
}

#[test]
fn node_without_the_keys_behaves_as_valkey() {
    let Some(valkey) = Valkey::start() else { return };
    let mut cluster = ClusterProcess::start(3, &[]);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    let redirects = |node: &&NodeProcess| {
        let reply = Wire::connect(node.redirect_addr()).query_text(&format!("DEL {HASH_TAG}"));
        reply.starts_with("MOVED")
    };
    let (others, owners): (Vec<_>, Vec<_>) = cluster.nodes.iter().partition(redirects);
    SessionComparer::new(&valkey, others[0].addr(), Some(owners[0].connect_raw()))
        .compare_random_sessions("another node");
}

/// A server, and the connections of the current session.
struct Server {
    addr: SocketAddr,
    control: Wire,
    clients: Vec<Client>,
}

impl Server {
    fn new(addr: SocketAddr) -> Self {
        let mut control = Wire::connect(addr);
        assert_eq!(control.query(&["FUNCTION", "LOAD", LIBRARY]).as_ref().map(text_of).as_deref(), Some("relay"));
        Self { addr, control, clients: Vec::new() }
    }

    fn begin_session(&mut self, timeout: Duration) {
        self.clients.clear();
        assert!(
            poll_until(TEST_TIMEOUT, || self.control.query_text("CLIENT LIST").lines().count() == 1),
            "closed clients stay"
        );
        for command in SETUP_COMMANDS {
            assert_eq!(self.control.query_text(command), "OK", "{command}");
        }
        self.clients = (0..CONNECTIONS).map(|_| Client::connect(self.addr, timeout)).collect();
    }

    fn send(&mut self, step: &Step) {
        let with_ids = |command: &String| {
            let clients = self.clients.iter().enumerate();
            clients.fold(command.clone(), |command, (at, client)| {
                command.replace(&format!("#{at}"), &client.id.to_string())
            })
        };
        let commands: Vec<String> = step.commands.iter().map(with_ids).collect();
        self.clients[step.connection].send(&commands);
    }

    /// A field of `CLIENT LIST` for each connection. `None`: the connection is closed.
    fn client_list_field(&mut self, name: &str) -> Vec<Option<String>> {
        let list = self.control.query_text("CLIENT LIST");
        let field_of = |client: &Client| {
            let row = list.lines().find(|row| row.starts_with(&format!("id={} ", client.id)))?;
            row.split(' ').find_map(|field| Some(field.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
        };
        self.clients.iter().map(field_of).collect()
    }

    /// Whether each connection is blocked. `None`: it is closed.
    fn blocked_states(&mut self) -> Vec<Option<bool>> {
        self.client_list_field("flags").into_iter().map(|flags| Some(flags?.contains('b'))).collect()
    }
}

struct SessionComparer {
    valkey: Server,
    rondache: Server,
    /// A connection to the owner of the keys, if that is not the entry node.
    owner: Option<Wire>,
    /// For each connection, the keys that Rondache has invalidated since their last read, so that the client no longer
    /// caches them. When Valkey invalidates such a key, Rondache need not do so again. The case arises because an
    /// invalidation from another node can be late or superfluous.
    dropped: [BTreeSet<String>; CONNECTIONS],
    /// Whether each connection caches only what follows `CLIENT CACHING YES`.
    opts_in: [bool; CONNECTIONS],
    /// For each connection of the session, including closed ones: its client id in Valkey, and its client id in
    /// Rondache.
    ids: BTreeSet<(i64, i64)>,
}

impl SessionComparer {
    fn new(valkey: &Valkey, entry: SocketAddr, owner: Option<Wire>) -> Self {
        Self {
            valkey: Server::new(valkey.addr),
            rondache: Server::new(entry),
            owner,
            dropped: Default::default(),
            opts_in: Default::default(),
            ids: BTreeSet::new(),
        }
    }

    fn compare_random_sessions(mut self, test: &str) {
        let mut count = 0;
        for seed in
            seeds_until_deadline(test).take(number_from_env("TEST_SESSIONS").map_or(usize::MAX, |count| count as usize))
        {
            let mut session = steps::generate(seed);
            if let Err(difference) = self.run_session(&mut session, TIMEOUT) {
                let mut shrunk = self.shrink(session.clone());
                let (session, difference) = match self.run_session(&mut shrunk, TIMEOUT) {
                    Err(difference) => (shrunk, difference),
                    Ok(()) => (session, difference),
                };
                let show = |step: &Step| format!("  #{}: {}\n", step.connection, step.commands.join(" | "));
                panic!("{test}, TEST_SEED={seed}:\n{}{difference}", session.iter().map(show).collect::<String>());
            }
            count += 1;
        }

        eprintln!("{test}: {count} sessions");
    }

    /// Minimises a failing session: removes each step that is not needed to reproduce the difference, as time allows.
    fn shrink(&mut self, mut session: Vec<Step>) -> Vec<Step> {
        let deadline = Instant::now() + SHRINKING_TIME_MAX;
        for at in (0..session.len()).rev().take_while(|_| Instant::now() < deadline) {
            let mut shorter: Vec<Step> = session.iter().take(at).chain(session.iter().skip(at + 1)).cloned().collect();
            if at < session.len() && self.run_session(&mut shorter, TIMEOUT_WHILE_SHRINKING).is_err() {
                session = shorter;
            }
        }
        session
    }

    /// Runs a session on both servers. Returns the first difference as an error, and removes the steps after it.
    fn run_session(&mut self, session: &mut Vec<Step>, timeout: Duration) -> Result<(), String> {
        self.valkey.begin_session(TEST_TIMEOUT);
        self.rondache.begin_session(timeout);
        (self.dropped, self.opts_in) = Default::default();
        self.ids.clear();
        for at in 0..session.len() {
            self.step(&session[at], timeout).inspect_err(|_| session.truncate(at + 1))?;
        }
        Ok(())
    }

    fn step(&mut self, step: &Step, timeout: Duration) -> Result<(), String> {
        let sender = step.connection;
        if self.valkey.clients[sender].is_barrier_pending {
            return Ok(());
        }

        self.ids.extend(self.valkey.clients.iter().zip(&self.rondache.clients).map(|(one, other)| (one.id, other.id)));
        let redirect = self.valkey.client_list_field("redir").swap_remove(sender);
        let cache = self.valkey.clients.iter().position(|client| Some(client.id.to_string()) == redirect);
        let cache = cache.unwrap_or(sender);
        self.opts_in[sender] |= step.commands.iter().any(|command| command.contains("OPTIN"));
        let is_cached = !self.opts_in[sender] || step.commands[0] == "CLIENT CACHING YES";
        let fills_cache = |step, key: &str, replies: &[Value]| is_cached && fills_client_cache(step, key, replies);

        self.valkey.send(step);
        // Wait for the first reply: Valkey sends it only when it has run all commands of the step, or one of them
        // blocks.
        self.valkey.clients[sender].receive();
        let blocked = self.valkey.blocked_states();
        self.rondache.send(step);

        // A killed connection may track keys for a moment longer, which causes extra invalidations if it uses REDIRECT.
        let may_invalidate_more = self.owner.is_some() || blocked.contains(&None);
        let mut replies = Vec::new();
        // Check the sending connection first: once it has its replies, the step has run.
        for at in (0..CONNECTIONS).map(|offset| (sender + offset) % CONNECTIONS) {
            if blocked[at] == Some(true) {
                self.wait_until_blocked(at, timeout)?;
                continue;
            }

            let (expected, found) = self.compare_connection(step, at, blocked[at].is_none(), may_invalidate_more)?;
            if at == sender {
                replies.clone_from(&expected.replies);
            }

            // The keys that the step read are cached again, so remove them from `dropped`. Do so after the comparison,
            // because the step may have written a key before reading it.
            if at == cache {
                self.dropped[at].retain(|key| !fills_cache(step, key, &replies));
            }
            self.dropped[at].retain(|key| !expected.invalidated.contains_key(key));

            let stays_dropped = |(key, replies_before): &(String, usize)| match step.last_read_of(key) {
                Some(read) if at == cache => {
                    at != sender || *replies_before > read || !fills_cache(step, key, &found.replies)
                }
                _ => !expected.invalidated.contains_key(key),
            };
            // After a FLUSHDB each node invalidates all keys, and the slowest node may do so some steps later.
            let all = found.invalidated.get("*").into_iter().flat_map(|before| steps::keys().map(|key| (key, *before)));
            let invalidated = found.invalidated.clone().into_iter().chain(all);
            self.dropped[at].extend(invalidated.filter(stays_dropped).map(|(key, _)| key));
        }

        for at in (0..CONNECTIONS).filter(|at| blocked[*at].is_none()) {
            self.valkey.clients[at] = Client::connect(self.valkey.addr, TEST_TIMEOUT);
            self.rondache.clients[at] = Client::connect(self.rondache.addr, timeout);
            self.dropped[at].clear();
        }
        Ok(())
    }

    fn wait_until_blocked(&mut self, at: usize, timeout: Duration) -> Result<(), String> {
        let subject = &mut self.rondache.clients[at];
        while subject.received.replies.is_empty() {
            if !subject.receive() {
                return Err(format!("#{at} has no reply to the command before the blocking one"));
            }
        }

        let count = self.valkey.blocked_states().iter().filter(|state| **state == Some(true)).count();
        let line = format!("blocked_clients:{count}\r");
        let is_blocked = || {
            self.rondache.blocked_states()[at] == Some(true)
                && self.owner.as_mut().is_none_or(|owner| owner.query_text("INFO clients").contains(&line))
        };
        if poll_until(timeout, is_blocked) { Ok(()) } else { Err(format!("#{at} is blocked only in Valkey")) }
    }

    /// Compares what connection `at` receives from Valkey and from Rondache. Returns both in this order if they match.
    fn compare_connection(
        &mut self,
        step: &Step,
        at: usize,
        is_closed: bool,
        may_invalidate_more: bool,
    ) -> Result<(Received, Received), String> {
        let reference = &mut self.valkey.clients[at];
        let subject = &mut self.rondache.clients[at];
        for client in [&mut *reference, &mut *subject] {
            match is_closed {
                true => while client.receive() {},
                false => client.receive_until_barrier(),
            }
        }

        let mut expected = mem::take(&mut reference.received);
        let has_pushes = |found: &Received| {
            let is_dropped = |key: &String| {
                // After a flush, another node's invalidation of all keys (`*`) can arrive several steps late. Accept it
                // in place of this key's invalidation, unless it came before the reply that cached the key.
                let follows_read = |replies_before: &usize| {
                    at != step.connection
                        || *replies_before >= expected.invalidated[key]
                        || step.last_read_of(key).is_none_or(|read| *replies_before > read)
                };
                found.invalidated.contains_key(key)
                    || self.owner.is_some()
                        && (self.dropped[at].contains(key) || found.invalidated.get("*").is_some_and(follows_read))
            };
            found.messages.len() >= expected.messages.len() && expected.invalidated.keys().all(is_dropped)
        };
        while !subject.is_barrier_pending && !has_pushes(&subject.received) && subject.receive() {}

        let mut found = mem::take(&mut subject.received);
        if self.owner.is_some() && at == step.connection {
            zero_publish_counts(&step.commands, &mut expected.replies);
            zero_publish_counts(&step.commands, &mut found.replies);
        }

        // Do not compare the pushes of a closed connection: the close may overtake them.
        let are_pushes_same = is_closed
            || has_pushes(&found)
                && found.messages == expected.messages
                && (may_invalidate_more || found.invalidated.keys().eq(expected.invalidated.keys()));
        let are_replies_same = are_replies_equivalent(&expected.replies, &found.replies, &self.ids);
        if !are_pushes_same || !are_replies_same || found.is_closed != is_closed || subject.is_barrier_pending {
            let end = if subject.is_barrier_pending { ", and then no reply" } else { "" };
            return Err(format!("#{at} received\n  from Valkey:   {expected:?}\n  from Rondache: {found:?}{end}"));
        }
        Ok((expected, found))
    }
}

/// Whether the step has certainly returned the key's value to a client that caches it.
fn fills_client_cache(step: &Step, key: &str, replies: &[Value]) -> bool {
    let Some(read) = step.last_read_of(key) else { return false };
    let has_run = |reply: &Value| {
        (step.commands[0] != "MULTI" || matches!(reply, Value::Array(_))) && !format!("{reply:?}").contains("Error(")
    };
    step.commands[0] != "CLIENT CACHING NO" && replies.len() == step.commands.len() && has_run(&replies[read])
}

/// Whether Valkey's and Rondache's replies are equal, apart from the ids of clients and the description of the server.
fn are_replies_equivalent(expected: &[Value], found: &[Value], ids: &BTreeSet<(i64, i64)>) -> bool {
    let flat = |pairs: &[(Value, Value)]| pairs.iter().cloned().flat_map(<[Value; 2]>::from).collect::<Vec<_>>();
    if expected.first().and_then(Value::as_bytes) == Some(b"server") {
        // Of HELLO's reply, compare only the third field, the protocol version.
        return expected.get(4..6) == found.get(4..6);
    }

    let is_same = |pair| match pair {
        (&Value::Integer(one), &Value::Integer(other)) => one == other || ids.contains(&(one, other)),
        (one @ Value::Error(_), other @ Value::Error(_)) => {
            without_script_name(&text_of(one)) == without_script_name(&text_of(other))
        }
        (Value::Array(one), Value::Array(other)) => are_replies_equivalent(one, other, ids),
        (Value::Map(one), Value::Map(other)) => are_replies_equivalent(&flat(one), &flat(other), ids),
        (one, other) => one == other,
    };
    expected.len() == found.len() && expected.iter().zip(found).all(is_same)
}

/// Returns whether `holds` became true in time. It does not sleep, because each call of `holds` waits for a server.
fn poll_until(timeout: Duration, mut holds: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + timeout;
    while !holds() {
        if Instant::now() > deadline {
            return false;
        }
    }
    true
}
