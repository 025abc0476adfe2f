//! The scenes of the demo. Their clients use real sockets and plain GET and SET, and every figure is measured.

use std::{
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

use super::{DemoCluster, DemoError, print_line};

/// The number of clients in a stampede.
const STAMPEDE_CLIENTS: usize = 60;
/// The number of queries that the origin runs concurrently. Each takes `QUERY_TIME`.
const ORIGIN_CONNECTIONS: usize = 4;
const QUERY_TIME: Duration = Duration::from_millis(200);

/// The number of values that a scene stores.
const VALUES_PER_SCENE: usize = 1000;
/// The TTL of the values in an avalanche, and its jitter. It is far above the default, because the TTL is so short.
const PRICE_TTL_S: u64 = 16;
const PRICE_JITTER_PERCENT: u64 = 50;
/// A bar of the avalanche's chart has this many characters if all values are loaded in its second.
const BAR_WIDTH: usize = 32;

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
        let origin = &SlowDatabase::default();
        let start = &Barrier::new(STAMPEDE_CLIENTS);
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

        let queries = origin.queries.load(Relaxed);
        let slowest = waits.into_iter().max().unwrap_or_default();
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
                    let began = Instant::now();
                    let reply = client.query(&["GET", key]);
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

        let status = self.client()?.status()?;
        print_line(format_args!("\n{}", render::status(&status, &Target::of_demo(self.ports()[0]))));
        print_line(format_args!(
            "{reads} reads, {errors} errors, {misses} misses. The slowest took {} ms.",
            slowest.as_millis()
        ));
        Ok(())
    }

    /// Stores two families of values with one TTL, of which one gets jitter. Then reads them all once a second, and draws
    /// the misses.
    pub(super) fn play_avalanche_scene(&self) -> Result<(), DemoError> {
        let mut client = self.client()?;
        let ttl = PRICE_TTL_S.to_string();
        let rule = format!("SHIELD SET spread: LEASE 0 JITTER {PRICE_JITTER_PERCENT}");
        client.query(&Vec::from_iter(rule.split(' ')))?;

        print_line(format_args!(
            "A deployment caches {VALUES_PER_SCENE} prices, each with EX {ttl}. Clients read them all once a second, and \
             query the database after a miss. These are the queries:\n\n        {:<BAR_WIDTH$}       with \
             {PRICE_JITTER_PERCENT} % of TTL jitter",
            "as with Redis"
        ));

        let families =
            ["exact", "spread"].map(|name| Vec::from_iter((0..VALUES_PER_SCENE).map(|id| format!("{name}:{id}"))));
        client.query_all(families.iter().flatten().map(|key| ["SET", key, "9.90", "EX", &ttl]))?;

        let began = Instant::now();
        let mut peaks = [0; 2];
        for second in 1..=PRICE_TTL_S + 1 {
            thread::sleep(Duration::from_secs(second).saturating_sub(began.elapsed()));
            let mut line = format!("  {second:>2} s  ");
            for (keys, peak) in families.iter().zip(&mut peaks) {
                let values = client.query_all(keys.iter().map(|key| ["GET", key]))?;
                let missed = keys.iter().zip(values).filter(|(_, value)| value.as_bytes().is_none());
                let queries = client.query_all(missed.map(|(key, _)| ["SET", key, "9.90", "EX", &ttl]))?.len();
                *peak = queries.max(*peak);
                let bar = format!("{} {queries}", "█".repeat((queries * BAR_WIDTH).div_ceil(VALUES_PER_SCENE)));
                line += &format!("{:<1$}", bar.trim_start(), BAR_WIDTH + 7);
            }
            print_line(line.trim_end());
        }

        print_line(format_args!(
            "\nThe worst second had {} queries without jitter, and {} with it.\nLonger TTLs need less jitter. \
             This gives the keys of one prefix 10 %: CONFIG SET ttl-jitter-keys price:",
            peaks[0], peaks[1]
        ));
        Ok(())
    }
}
