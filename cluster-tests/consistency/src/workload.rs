//! The clients. Each key has one client on every machine, so a key that waits for a failover delays no other key.
//! The clients of a key act at the same ticks, so that their requests race.

use std::{
    net::SocketAddr,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    thread,
    time::{Duration, Instant},
};

use fastrand::Rng;

use crate::{
    connection::Connection,
    history::{Command, Outcome, Request},
};

/// The number of keys per workload in a round. With `has_whole_databases`, key `n` is in database `8 + n`.
pub(crate) const KEYS_PER_WORKLOAD: usize = 8;
const TICK: Duration = Duration::from_millis(250);
/// The `LEASE` of the shield's rule.
pub(crate) const LEASE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Workload {
    Register,
    Counter,
    Queue,
    Lock,
    /// A client-side cache.
    Tracked,
    /// Cache-aside in front of a database.
    Aside,
    /// Cache-aside under a rule of the shield.
    Shielded,
}

impl Workload {
    pub(crate) const ALL: [Self; 7] =
        [Self::Register, Self::Counter, Self::Queue, Self::Lock, Self::Tracked, Self::Aside, Self::Shielded];

    pub(crate) fn is_cache(self) -> bool {
        matches!(self, Self::Tracked | Self::Aside | Self::Shielded)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Busy,
    /// The fault ends. Half of the keys get no more updates, because updates would hide stale values that the fault has
    /// left.
    Repair,
    /// Updates of plain values and cached rows have stopped, so that any stale value stays visible.
    Quiet,
    Over,
}

/// The state that all clients of a round share.
pub(crate) struct RoundContext {
    pub(crate) began: Instant,
    pub(crate) addrs: Vec<SocketAddr>,
    pub(crate) has_whole_databases: bool,
    pub(crate) phase: Mutex<Phase>,
}

impl RoundContext {
    pub(crate) fn enter(&self, phase: Phase) {
        *self.phase.lock().expect("no panic under the lock") = phase;
    }

    pub(crate) fn phase(&self) -> Phase {
        *self.phase.lock().expect("no panic under the lock")
    }
}

/// The recorded history and results of one key.
#[derive(Debug)]
pub(crate) struct KeyHistory {
    pub(crate) key: String,
    pub(crate) workload: Workload,
    pub(crate) history: Vec<Request>,
    /// The number of outdated cached values at the end: in client-side caches for `Tracked`, and in the cluster for
    /// `Aside` and `Shielded`.
    pub(crate) stale_copies: usize,
    /// The longest time by which a client overslept its tick. A large value means that the test host was overloaded.
    pub(crate) delay: Duration,
}

struct KeyUnderTest<'a> {
    stage: &'a RoundContext,
    name: String,
    workload: Workload,
    number: usize,
    /// The source of unique values. In cache-aside workloads it stands for the database row, and counts the row's
    /// updates.
    version: AtomicU64,
    /// The newest version of the row for which the cached key's `DEL` was acknowledged. While it is behind `version`,
    /// clients repeat the `DEL` instead of reading.
    deleted_version: AtomicU64,
}

struct Client<'a> {
    key: &'a KeyUnderTest<'a>,
    machine: usize,
    rng: Rng,
    connection: Option<Connection>,
    /// The token with which this client holds the lock, or may hold it.
    token: Option<u64>,
    history: Vec<Request>,
    delay: Duration,
}

/// Runs the clients of one key until the round is over, and then reads the key's final value.
pub(crate) fn run(stage: &RoundContext, round: &str, workload: Workload, number: usize, mut rng: Rng) -> KeyHistory {
    let name = format!("{workload:?}:{round}:{number}");
    let key = &KeyUnderTest { stage, name, workload, number, version: 0.into(), deleted_version: 0.into() };

    let first_tick = Instant::now() + TICK.mul_f64(rng.f64());
    let mut clients: Vec<_> = (0..stage.addrs.len()).map(|machine| Client::new(key, machine, rng.fork())).collect();
    thread::scope(|scope| {
        for client in &mut clients {
            scope.spawn(move || client.run_until_round_ends(first_tick));
        }
    });

    let mut reader = (0..stage.addrs.len())
        .map(|machine| Client::new(key, machine, rng.fork()))
        .find_map(|mut client| client.connect().then_some(client))
        .expect("a node accepts connections");
    let last = reader.read_final_value();

    let stale_copies = match workload {
        Workload::Tracked => {
            let open = clients.iter_mut().filter_map(|client| client.connection.as_mut());
            let copies = open.filter_map(|connection| connection.poll_invalidations().then_some(connection.cached?));
            copies.filter(|copy| *copy != Outcome::Reply(last)).count()
        }
        Workload::Aside | Workload::Shielded => usize::from(last.is_some_and(|row| row != key.version.load(SeqCst))),
        _ => 0,
    };

    let delay = clients.iter().map(|client| client.delay).max().unwrap_or_default();
    let mut history: Vec<_> = clients.into_iter().chain([reader]).flat_map(|client| client.history).collect();
    history.sort_by_key(|request| request.sent);
    KeyHistory { key: key.name.clone(), workload, history, stale_copies, delay }
}

impl<'a> Client<'a> {
    fn new(key: &'a KeyUnderTest<'a>, machine: usize, rng: Rng) -> Self {
        Self { key, machine, rng, connection: None, token: None, history: Vec::new(), delay: Duration::ZERO }
    }

    fn run_until_round_ends(&mut self, first_tick: Instant) {
        while self.key.stage.phase() != Phase::Over {
            let tick = first_tick + TICK * (first_tick.elapsed().div_duration_f64(TICK) as u32 + 1);
            thread::sleep(tick.saturating_duration_since(Instant::now()));
            self.delay = self.delay.max(tick.elapsed());
            if self.connect() {
                self.run_one_operation();
            } else {
                // Back off: refused connections cost more CPU time than requests.
                thread::sleep(3 * TICK);
            }
        }
    }

    /// Opens a connection unless one is open. Returns `false` if that fails, such as while the machine has no node.
    fn connect(&mut self) -> bool {
        let KeyUnderTest { stage, workload, number, .. } = *self.key;
        if !self.connection.as_mut().is_some_and(Connection::poll_invalidations) {
            let database = if stage.has_whole_databases { 8 + number } else { 0 };
            self.connection = Connection::open(stage.addrs[self.machine], database, workload == Workload::Tracked).ok();
        }
        self.connection.is_some()
    }

    fn run_one_operation(&mut self) {
        let key = self.key;
        let updates_end = if key.number.is_multiple_of(2) { Phase::Repair } else { Phase::Quiet };
        let is_update = self.rng.u8(..3) == 0 && key.stage.phase() < updates_end;
        let unique = || key.version.fetch_add(1, SeqCst) + 1;

        match key.workload {
            Workload::Register if is_update && self.rng.u8(..4) == 0 => _ = self.send(Command::Del),
            Workload::Register | Workload::Tracked if is_update => _ = self.send(Command::Set(unique())),
            Workload::Register => _ = self.send(Command::Get),
            Workload::Counter => _ = self.send(Command::Incr),
            Workload::Queue if self.rng.bool() => _ = self.send(Command::Push(unique())),
            Workload::Queue => _ = self.send(Command::Pop),
            Workload::Lock => match self.token {
                None => self.lock(unique()),
                Some(token) if self.rng.bool() => self.unlock(token),
                Some(_) => {}
            },
            Workload::Tracked => self.fill_client_side_cache(),
            Workload::Aside | Workload::Shielded if is_update => self.delete(unique()),
            Workload::Aside | Workload::Shielded => self.look_aside(),
        }
    }

    fn lock(&mut self, token: u64) {
        let may_hold = matches!(self.send(Command::Lock(token)), Outcome::Reply(Some(_)) | Outcome::Unknown);
        self.token = may_hold.then_some(token);
    }

    fn unlock(&mut self, token: u64) {
        if let Outcome::Reply(_) = self.send(Command::Unlock(token)) {
            self.token = None;
        }
    }

    fn fill_client_side_cache(&mut self) {
        if self.connection.as_ref().is_some_and(|connection| connection.cached.is_none())
            && let reply @ Outcome::Reply(_) = self.send(Command::Get)
            && let Some(connection) = &mut self.connection
        {
            connection.cached = Some(reply);
        }
    }

    fn delete(&mut self, version: u64) {
        if let Outcome::Reply(_) = self.send(Command::Del) {
            self.key.deleted_version.fetch_max(version, SeqCst);
        }
    }

    fn look_aside(&mut self) {
        let version = self.key.version.load(SeqCst);
        if self.key.deleted_version.load(SeqCst) < version {
            self.delete(version);
        } else if self.send(Command::Get) == Outcome::Reply(None) {
            let row = self.key.version.load(SeqCst);
            // Simulate the database's latency. The row may change meanwhile.
            thread::sleep(TICK.mul_f64(2.0 * self.rng.f64()));
            self.send(Command::Set(row));
        }
    }

    /// Returns the key's final value. For a queue, pops all remaining jobs to record them, and returns `None`.
    fn read_final_value(&mut self) -> Option<u64> {
        let command = if self.key.workload == Workload::Queue { Command::Pop } else { Command::Get };
        for _ in 0..=2 * self.key.version.load(SeqCst) {
            match self.send(command) {
                Outcome::Reply(Some(_)) if command == Command::Pop => {}
                Outcome::Reply(value) => return value,
                failure => panic!("{}: {failure:?} in a calm cluster", self.key.name),
            }
        }
        panic!("{} has more than twice the jobs that were pushed", self.key.name)
    }

    fn send(&mut self, command: Command) -> Outcome {
        let KeyUnderTest { stage, name, workload, .. } = self.key;
        // The TTL is longer than a round, so keys expire only in `Fault::Clock`, which moves a node's clock an hour
        // ahead.
        let ttl_s = matches!(workload, Workload::Lock | Workload::Aside | Workload::Shielded).then_some("600");
        let sent = stage.began.elapsed();
        let reply = self.connection.as_mut().and_then(|connection| connection.execute(name, command, ttl_s).ok());
        self.connection.take_if(|_| reply.is_none());
        let outcome = reply.unwrap_or(Outcome::Unknown);
        self.history.push(Request { machine: self.machine, command, outcome, sent, ended: stage.began.elapsed() });
        outcome
    }
}
