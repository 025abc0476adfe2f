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

use super::{DemoCluster, DemoError, print_line};

/// The number of clients in a stampede.
const STAMPEDE_CLIENTS: usize = 60;
/// The number of queries that the origin runs concurrently. Each takes `QUERY_TIME`.
const ORIGIN_CONNECTIONS: usize = 4;
const QUERY_TIME: Duration = Duration::from_millis(200);

/// The number of values that a scene stores.
const VALUES_PER_SCENE: usize = 1000;
/// The values that show TTL jitter have this length in bytes, and this TTL. A bar of their chart is
/// `TTL_BUCKET_WIDTH_S` wide.
const PAGE_LEN: usize = 1024;
const PAGE_TTL_S: i64 = 600;
const TTL_BUCKET_WIDTH_S: i64 = 10;

/// How long a scene waits for the cluster, and how often it checks.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A slow database.
#[derive(Default)]
struct SlowDatabase {
    connections: [Mutex<()>; ORIGIN_CONNECTIONS],
    queries: AtomicUsize,
}

impl SlowDatabase {
    fn query(&self) -> &'static str {
        let _connection = self.connections[self.queries.fetch_add(1, Relaxed) % ORIGIN_CONNECTIONS].lock();
        thread::sleep(QUERY_TIME);
        "<html>a popular page</html>"
    }
}

/// The statistics of a client that reads continuously.
#[derive(Default)]
struct ReadStats {
    reads: u64,
    errors: u64,
    misses: u64,
    slowest: Duration,
}

fn connect(port: u16) -> Result<Client, ClientError> {
    Client::connect(&Target::of_demo(port))
}

fn wait_until(mut holds: impl FnMut() -> bool) -> Result<(), DemoError> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    while !holds() {
        if Instant::now() > deadline {
            return Err(DemoError::Impossible("The cluster has not settled. 'rondache doctor' says why."));
        }
        thread::sleep(CHECK_INTERVAL);
    }
    Ok(())
}

impl DemoCluster {
    fn client(&self) -> Result<Client, DemoError> {
        Ok(connect(*self.ports().first().ok_or(DemoError::Impossible("No node runs. [j] starts one."))?)?)
    }

    /// Waits until all nodes know each other, and every slot has its replica.
    pub(super) fn wait_until_settled(&self) -> Result<(), DemoError> {
        wait_until(|| {
            self.nodes
                .iter()
                .map(|running| running.node().cluster_status())
                .all(|status| status.is_settled && status.is_warm && status.live_members as usize >= self.nodes.len())
        })
    }

    /// Shows a cache stampede without and with the shield. `take` numbers the run, so that each run uses new keys.
    pub(super) fn play_stampede_scene(&self, take: usize) -> Result<(), DemoError> {
        print_line(format_args!(
            "{STAMPEDE_CLIENTS} clients want the same page, which is not cached. Each sends GET, and on a miss queries the \
             database and sends SET. The database runs {ORIGIN_CONNECTIONS} queries at a time, of {QUERY_TIME:?} each.\n"
        ));
        self.client()?.query(&["SHIELD", "SET", "shielded:", "WAIT", "1s"])?;
        self.measure_stampede("as with Redis", &format!("plain:{take}"))?;
        self.measure_stampede("with SHIELD SET shielded: WAIT 1s", &format!("shielded:{take}"))
    }

    fn measure_stampede(&self, title: &str, key: &str) -> Result<(), DemoError> {
        let (origin, start) = (&SlowDatabase::default(), &Barrier::new(STAMPEDE_CLIENTS));
        let clients: Vec<Client> =
            self.ports().into_iter().cycle().take(STAMPEDE_CLIENTS).map(connect).collect::<Result<_, _>>()?;
        let visit = |mut client: Client| {
            start.wait();
            let began = Instant::now();
            if client.query(&["GET", key])?.as_bytes().is_none() {
                client.query(&["SET", key, origin.query(), "EX", "60"])?;
            }
            Ok::<_, ClientError>(began.elapsed())
        };
        let waits: Vec<Duration> = thread::scope(|scope| {
            let visits: Vec<_> = clients.into_iter().map(|client| scope.spawn(move || visit(client))).collect();
            visits.into_iter().filter_map(|visit| visit.join().ok()).collect::<Result<_, _>>()
        })?;
        let (queries, slowest) = (origin.queries.load(Relaxed), waits.into_iter().max().unwrap_or_default());
        let steps = (slowest.as_secs_f64() / QUERY_TIME.as_secs_f64() * ORIGIN_CONNECTIONS as f64) as usize;
        print_line(format_args!("  {title}\n    queries  {} {queries}", "█".repeat(queries)));
        print_line(format_args!(
            "    slowest  {} {:.1} s",
            "█".repeat(steps.clamp(1, STAMPEDE_CLIENTS)),
            slowest.as_secs_f64()
        ));
        Ok(())
    }

    pub(super) fn play_kill_scene(&mut self) -> Result<(), DemoError> {
        if self.nodes.len() < 2 {
            return Err(DemoError::Impossible("The last node has the only copy of the keys. [j] starts another."));
        }
        self.change_under_read_load(|stage| {
            let Some(victim) = stage.nodes.pop() else { return Ok(()) };
            print_line(format_args!(
                "The node on port {} ends now, without handing anything over …",
                victim.addr().port()
            ));
            let id = victim.node().cluster.identity.id.to_string();
            victim.node().shutdown.cancel();
            victim.wait();
            wait_until(|| {
                let status = stage.nodes[0].node().cluster_status();
                status.members.iter().all(|member| member.id != id || member.state.is_gone())
            })
        })
    }

    pub(super) fn play_join_scene(&mut self) -> Result<(), DemoError> {
        if self.nodes.is_empty() {
            return self.add_node().map(|port| print_line(format_args!("A node has started on port {port}.")));
        }
        self.change_under_read_load(|stage| {
            stage.add_node().map(|port| print_line(format_args!("A node on port {port} joins now …")))
        })
    }

    /// Changes the cluster while a client reads through the first node, and prints that client's statistics.
    fn change_under_read_load(
        &mut self,
        change: impl FnOnce(&mut Self) -> Result<(), DemoError>,
    ) -> Result<(), DemoError> {
        let mut client = self.client()?;
        let keys: Vec<String> = (0..VALUES_PER_SCENE).map(|number| format!("item:{number}")).collect();
        keys.iter().try_for_each(|key| client.query(&["SET", key, "a value"]).map(drop))?;
        client.query(&["WAIT", "1", "1000"])?;
        print_line(format_args!(
            "A client has stored {VALUES_PER_SCENE} keys, and reads them all the time through one node."
        ));
        let is_over = AtomicBool::new(false);
        let read = || {
            let mut tally = ReadStats::default();
            // The last round reads every key after the change.
            let mut is_last = false;
            while !is_last {
                is_last = is_over.load(Relaxed);
                for key in &keys {
                    let (began, reply) = (Instant::now(), client.query(&["GET", key]));
                    tally.slowest = tally.slowest.max(began.elapsed());
                    tally.reads += 1;
                    tally.errors += u64::from(reply.is_err());
                    tally.misses += u64::from(reply.is_ok_and(|value| value.as_bytes().is_none()));
                }
            }
            tally
        };
        let ReadStats { reads, errors, misses, slowest } = thread::scope(|scope| {
            let reader = scope.spawn(read);
            let changed = change(self).and_then(|()| self.wait_until_settled());
            is_over.store(true, Relaxed);
            changed.map(|()| reader.join().unwrap_or_default())
        })?;
        print_line(format_args!("\n{}", render::status(&self.client()?.status()?)));
        print_line(format_args!(
            "{reads} reads, {errors} errors, {misses} misses. The slowest took {} ms.",
            slowest.as_millis()
        ));
        Ok(())
    }

    /// Stores values with one TTL, and draws the TTLs that they got.
    pub(super) fn play_jitter_scene(&self) -> Result<(), DemoError> {
        let mut client = self.client()?;
        let (page, ttl) = ("x".repeat(PAGE_LEN), PAGE_TTL_S.to_string());
        let mut bars = BTreeMap::<i64, usize>::new();
        for key in (0..VALUES_PER_SCENE).map(|number| format!("page:{number}")) {
            client.query(&["SET", &key, &page, "EX", &ttl])?;
            if let Value::Integer(ttl_ms) = client.query(&["PTTL", &key])? {
                // Jitter shortens a TTL by at most 10 %. A lower result only means that PTTL ran late. Round it up to
                // 90 % of the TTL, so that the chart gets no extra bar.
                let ttl_s = ((ttl_ms - 1) / 1000).max(PAGE_TTL_S / 10 * 9);
                *bars.entry(ttl_s / TTL_BUCKET_WIDTH_S * TTL_BUCKET_WIDTH_S).or_default() += 1;
            }
        }
        print_line(format_args!(
            "{VALUES_PER_SCENE} values of {PAGE_LEN} bytes were just SET with EX {ttl}. They expire in:\n"
        ));
        for (from_s, count) in bars {
            print_line(format_args!(
                "  {from_s} to {} s  {} {count}",
                from_s + TTL_BUCKET_WIDTH_S,
                "█".repeat(count / 8)
            ));
        }
        print_line("\nValues below 512 bytes, locks, EXPIRE and scripts get no jitter, but exactly their TTL.");
        Ok(())
    }
}
