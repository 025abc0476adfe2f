//! The scenes of the demo. Their clients use real sockets and plain GET and SET, and every figure is measured.

use std::{
    collections::BTreeMap,
    sync::{
        Barrier,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rondache_cli::{
    Target,
    client::{Client, ClientError},
    render,
};
use rondache_protocol::resp::value::Value;

use super::{DemoError, Stage, say};

/// The number of clients in a stampede.
const CLIENTS: usize = 60;
/// The number of queries that the origin runs concurrently. Each takes `QUERY_TIME`.
const ORIGIN_CONNECTIONS: usize = 4;
const QUERY_TIME: Duration = Duration::from_millis(200);

/// The number of values that a scene stores.
const PAGES: usize = 1000;
/// The values that show TTL jitter have this length in bytes, and this TTL. A bar of their chart is `BAR_S` wide.
const PAGE_LEN: usize = 1024;
const PAGE_TTL_S: i64 = 600;
const BAR_S: i64 = 10;

/// How long a scene waits for the cluster, and how often it checks.
const PATIENCE: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A slow database.
#[derive(Default)]
struct Origin {
    connections: [Mutex<()>; ORIGIN_CONNECTIONS],
    queries: AtomicUsize,
}

impl Origin {
    fn query(&self) -> &'static str {
        let _connection = self.connections[self.queries.fetch_add(1, Relaxed) % ORIGIN_CONNECTIONS].lock();
        thread::sleep(QUERY_TIME);
        "<html>a popular page</html>"
    }
}

/// The statistics of a client that reads continuously.
#[derive(Default)]
struct Tally {
    reads: u64,
    errors: u64,
    misses: u64,
    slowest: Duration,
}

fn connect(port: u16) -> Result<Client, ClientError> {
    Client::connect(&Target::of_demo(port))
}

fn wait_until(mut holds: impl FnMut() -> bool) -> Result<(), DemoError> {
    let deadline = Instant::now() + PATIENCE;
    while !holds() {
        if Instant::now() > deadline {
            return Err(DemoError::Impossible("The cluster has not settled. 'rondache doctor' says why."));
        }
        thread::sleep(CHECK_INTERVAL);
    }
    Ok(())
}

impl Stage {
    fn client(&self) -> Result<Client, DemoError> {
        Ok(connect(*self.ports().first().ok_or(DemoError::Impossible("No node runs. [j] starts one."))?)?)
    }

    /// Waits until all nodes know each other, and every slot has its replica.
    pub(super) fn settle(&self) -> Result<(), DemoError> {
        wait_until(|| {
            self.nodes
                .iter()
                .map(|running| running.node().cluster_status())
                .all(|status| status.is_settled && status.is_warm && status.live_members as usize >= self.nodes.len())
        })
    }

    /// Shows a cache stampede without and with the shield. `take` numbers the run, so that each run uses new keys.
    pub(super) fn stampede(&self, take: usize) -> Result<(), DemoError> {
        say(format_args!(
            "{CLIENTS} clients want the same page, which is not cached. Each sends GET, and on a miss queries\nthe \
             database and sends SET. The database runs {ORIGIN_CONNECTIONS} queries at a time, of {QUERY_TIME:?} each.\n"
        ));
        self.client()?.ask(&["SHIELD", "SET", "shielded:", "WAIT", "1s"])?;
        self.rush("as with Redis", &format!("plain:{take}"))?;
        self.rush("with SHIELD SET shielded: WAIT 1s", &format!("shielded:{take}"))
    }

    fn rush(&self, title: &str, key: &str) -> Result<(), DemoError> {
        let (origin, start) = (&Origin::default(), &Barrier::new(CLIENTS));
        let clients: Vec<Client> =
            self.ports().into_iter().cycle().take(CLIENTS).map(connect).collect::<Result<_, _>>()?;
        let visit = |mut client: Client| {
            start.wait();
            let began = Instant::now();
            if client.ask(&["GET", key])?.as_bytes().is_none() {
                client.ask(&["SET", key, origin.query(), "EX", "60"])?;
            }
            Ok::<_, ClientError>(began.elapsed())
        };
        let waits: Vec<Duration> = thread::scope(|scope| {
            let visits: Vec<_> = clients.into_iter().map(|client| scope.spawn(move || visit(client))).collect();
            visits.into_iter().filter_map(|visit| visit.join().ok()).collect::<Result<_, _>>()
        })?;
        let (queries, slowest) = (origin.queries.load(Relaxed), waits.into_iter().max().unwrap_or_default());
        let steps = (slowest.as_secs_f64() / QUERY_TIME.as_secs_f64() * ORIGIN_CONNECTIONS as f64) as usize;
        say(format_args!("  {title}\n    queries  {} {queries}", "█".repeat(queries)));
        say(format_args!("    slowest  {} {:.1} s", "█".repeat(steps.clamp(1, CLIENTS)), slowest.as_secs_f64()));
        Ok(())
    }

    pub(super) fn kill(&mut self) -> Result<(), DemoError> {
        if self.nodes.len() < 2 {
            return Err(DemoError::Impossible("The last node has the only copy of the keys. [j] starts another."));
        }
        self.under_load(|stage| {
            let Some(victim) = stage.nodes.pop() else { return Ok(()) };
            say(format_args!("The node on port {} ends now, without handing anything over …", victim.addr().port()));
            let id = victim.node().cluster.identity.id.to_string();
            victim.node().shutdown.cancel();
            victim.wait();
            wait_until(|| {
                let status = stage.nodes[0].node().cluster_status();
                status.members.iter().all(|member| member.id != id || member.state.is_gone())
            })
        })
    }

    pub(super) fn join(&mut self) -> Result<(), DemoError> {
        if self.nodes.is_empty() {
            return self.add().map(|port| say(format_args!("A node has started on port {port}.")));
        }
        self.under_load(|stage| stage.add().map(|port| say(format_args!("A node on port {port} joins now …"))))
    }

    /// Changes the cluster while a client reads through the first node, and prints that client's statistics.
    fn under_load(&mut self, change: impl FnOnce(&mut Self) -> Result<(), DemoError>) -> Result<(), DemoError> {
        let mut client = self.client()?;
        let keys: Vec<String> = (0..PAGES).map(|number| format!("item:{number}")).collect();
        keys.iter().try_for_each(|key| client.ask(&["SET", key, "a value"]).map(drop))?;
        client.ask(&["WAIT", "1", "1000"])?;
        say(format_args!("A client has stored {PAGES} keys, and reads them all the time through one node."));
        let is_over = AtomicBool::new(false);
        let read = || {
            let mut tally = Tally::default();
            // The last round reads every key after the change.
            let mut is_last = false;
            while !is_last {
                is_last = is_over.load(Relaxed);
                for key in &keys {
                    let (began, reply) = (Instant::now(), client.ask(&["GET", key]));
                    tally.slowest = tally.slowest.max(began.elapsed());
                    tally.reads += 1;
                    tally.errors += u64::from(reply.is_err());
                    tally.misses += u64::from(reply.is_ok_and(|value| value.as_bytes().is_none()));
                }
            }
            tally
        };
        let Tally { reads, errors, misses, slowest } = thread::scope(|scope| {
            let reader = scope.spawn(read);
            let changed = change(self).and_then(|()| self.settle());
            is_over.store(true, Relaxed);
            changed.map(|()| reader.join().unwrap_or_default())
        })?;
        say(format_args!("\n{}", render::status(&self.client()?.status()?)));
        say(format_args!(
            "{reads} reads, {errors} errors, {misses} misses. The slowest took {} ms.",
            slowest.as_millis()
        ));
        Ok(())
    }

    /// Stores values with one TTL, and draws the TTLs that they got.
    pub(super) fn jitter(&self) -> Result<(), DemoError> {
        let mut client = self.client()?;
        let (page, ttl) = ("x".repeat(PAGE_LEN), PAGE_TTL_S.to_string());
        let mut bars = BTreeMap::<i64, usize>::new();
        for key in (0..PAGES).map(|number| format!("page:{number}")) {
            client.ask(&["SET", &key, &page, "EX", &ttl])?;
            if let Value::Integer(ttl_ms) = client.ask(&["PTTL", &key])? {
                // A slow PTTL must not add a bar below the shortest TTL.
                let ttl_s = ((ttl_ms - 1) / 1000).max(PAGE_TTL_S / 10 * 9);
                *bars.entry(ttl_s / BAR_S * BAR_S).or_default() += 1;
            }
        }
        say(format_args!("{PAGES} values of {PAGE_LEN} bytes were just SET with EX {ttl}. They expire in:\n"));
        for (from_s, count) in bars {
            say(format_args!("  {from_s} to {} s  {} {count}", from_s + BAR_S, "█".repeat(count / 8)));
        }
        say("\nValues below 512 bytes, locks, EXPIRE and scripts get no jitter, but exactly their TTL.");
        Ok(())
    }
}
