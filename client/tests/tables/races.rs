//! Several processes read and change an origin at random, through connections that stall and break.
//!
//! Each row of the origin has a version. The table `rows` caches it, the table `pages` loads from `rows`, and `joins`
//! has tags. Once the invalidation of a version has returned, no later call may get an older version. Further processes
//! end, stall or fail during a load, and no caller may wait for their leases to expire.
//!
//! At times the node pauses: the proxy holds all its traffic. An *impatient* process then goes on without the node. It
//! also loads keys that nothing invalidates, so that a lease which it leaves behind is still there at the end.
//!
//! The seed fixes the choices, but not the sockets' timing. `TEST_SEED` sets the first seed, and `TEST_SEEDS` the number of seeds.

use std::sync::{Arc, atomic::AtomicBool};

use fastrand::Rng;
use parking_lot::Mutex;
use rondache_client::cache::TableError;
use tokio::time::{sleep, timeout};

use super::*;

const KEYS: usize = 3;
const TABLE_VERSIONS: u16 = 2;
const PROCESSES: u16 = 4;
const TASKS: usize = 6;
const DURATION: Duration = Duration::from_secs(4);
/// How long local memory may lag behind the invalidations of other processes.
const LOCAL_STALENESS_MAX: Duration = Duration::from_secs(1);

/// How long a call may take. Leases last longer, so a call that waits for a lost one fails.
const WAIT_MAX: Duration = TEST_TIMEOUT;

/// The number of the impatient process, and how long it waits for the node.
const IMPATIENT: u16 = PROCESSES;
const IMPATIENT_TIMEOUT: Duration = Duration::from_millis(150);

struct Invalidation {
    version: u64,
    process: u16,
    returned: Instant,
}

struct SharedTestState {
    rng: Mutex<Rng>,
    rows: [AtomicU64; KEYS],
    invalidations: [Mutex<Vec<Invalidation>>; KEYS],
    cuts: AtomicU64,
    is_paused: AtomicBool,
}

impl SharedTestState {
    fn random_below(&self, end: usize) -> usize {
        self.rng.lock().usize(..end)
    }

    fn random_delay(&self, ms_max: usize) -> Duration {
        Duration::from_millis(self.random_below(ms_max) as u64)
    }

    fn random_proxy_action(&self, bytes: &str) -> ProxyAction {
        if self.is_paused.load(SeqCst) {
            return ProxyAction::Hold;
        }

        // Never break a login. Tables would treat its failure as an outage, in which they are allowed to serve stale
        // values.
        let is_login = ["HELLO", "proto", "NOPERM"].iter().any(|word| bytes.contains(word));
        let fate = match self.random_below(200) {
            _ if is_login => return ProxyAction::Pass,
            0 => ProxyAction::Cut,
            1 => ProxyAction::Late(self.random_delay(200)),
            2..20 => return ProxyAction::Delay(self.random_delay(30)),
            _ => return ProxyAction::Pass,
        };
        self.cuts.fetch_add(1, SeqCst);
        fate
    }
}

#[derive(Clone)]
struct Process {
    number: u16,
    world: Arc<SharedTestState>,
    rows: Table<usize, Option<u64>>,
    pages: Table<usize, Option<u64>>,
    joins: Table<usize, Option<u64>>,
    cache: Cache,
    has_local_rows: bool,
}

impl Process {
    fn new(number: u16, cache: &Cache, world: Arc<SharedTestState>) -> Self {
        let origin = world.clone();
        let version = number % TABLE_VERSIONS;
        let has_local_rows = number >= PROCESSES / 2;
        let rows = cache.table("row", TTL).version(version).local(if has_local_rows { 100 } else { 0 });
        let rows: Table<_, _> = rows.batch_loader(move |keys: Vec<usize>| {
            let found = Vec::from_iter(keys.iter().map(|key| (*key, origin.rows[*key].load(SeqCst))));
            let delay = origin.random_delay(80);
            async move {
                sleep(delay).await;
                Ok(found)
            }
        });

        let inner = rows.clone();
        let pages = cache.table("page", TTL).version(version).loader(move |key| {
            let rows = inner.clone();
            async move { Ok(rows.get(&key).await?) }
        });

        let joins =
            joins_of(cache).version(version).batch_loader_with(world.clone(), |origin, keys: Vec<usize>| async move {
                let found = Vec::from_iter(keys.iter().map(|key| (*key, origin.rows[*key].load(SeqCst))));
                sleep(origin.random_delay(80)).await;
                Ok(found)
            });

        Self { number, world, rows, pages, joins: joins.with_deadline(WAIT_MAX), cache: cache.clone(), has_local_rows }
    }

    async fn update_and_invalidate(&self, key: usize) {
        let version = self.world.rows[key].fetch_add(1, SeqCst) + 1;
        self.rows.invalidate(&key).await.expect("a lost connection is replaced");
        let is_wholesale = self.world.random_below(4) == 0;
        let removed = if is_wholesale { self.pages.invalidate_all().await } else { self.pages.invalidate(&key).await };
        removed.expect("a lost connection is replaced");
        let tag = if self.world.random_below(4) == 0 { "all".to_owned() } else { format!("row:{key}") };
        self.cache.invalidate_tags([tag]).await.expect("a lost connection is replaced");
        self.world.invalidations[key].lock().push(Invalidation {
            version,
            process: self.number,
            returned: Instant::now(),
        });
    }

    async fn read_and_check_freshness(&self) {
        let world = &self.world;
        let (table, is_local) =
            [(&self.rows, self.has_local_rows), (&self.pages, false), (&self.joins, false)][world.random_below(3)];
        let keys = Vec::from_iter((0..=world.random_below(2)).map(|_| world.random_below(KEYS)));
        let began = Instant::now();
        let versions = match world.random_below(4) {
            0 => timeout(world.random_delay(40), table.get_many(&keys)).await.unwrap_or(Ok(Vec::new())),
            1 => match table.with_deadline(world.random_delay(40)).get_many(&keys).await {
                Err(TableError::TimedOut(_)) => return,
                versions => versions,
            },
            _ => table.get_many(&keys).await,
        };
        for (key, version) in keys.into_iter().zip(versions.expect("a patient caller gets its values")) {
            for change in world.invalidations[key].lock().iter().filter(|change| Some(change.version) > version) {
                // A process that goes on without the node knows only its own invalidations.
                if self.number == IMPATIENT && change.process != IMPATIENT {
                    continue;
                }

                let lag = if is_local && change.process != self.number { LOCAL_STALENESS_MAX } else { Duration::ZERO };
                assert!(
                    began <= change.returned + lag,
                    "{table:?} {key}: {version:?} after the invalidation of {}",
                    change.version
                );
            }
        }
    }

    async fn run_random_operations(self, until: Instant) {
        while Instant::now() < until {
            sleep(self.world.random_delay(20)).await;
            if self.world.random_below(40) == 0 {
                self.update_and_invalidate(self.world.random_below(KEYS)).await
            } else {
                self.read_and_check_freshness().await
            }
        }
    }
}

fn joins_of(cache: &Cache) -> TableBuilder<usize, Option<u64>> {
    cache.table("join", TTL).load_timeout(TTL).tags(|key| [format!("row:{key}"), "all".into()])
}

/// Starts one process after the other. Each takes a lease, and then ends, fails, or stores its value after a stall.
async fn run_troubled_processes(client: ClientBuilder, world: Arc<SharedTestState>, until: Instant) {
    while Instant::now() < until {
        let client = client.clone().build().await.expect("the node replies");
        let cache = Cache::new(client.clone());
        let key = world.random_below(KEYS);
        let joins: Table<_, _> = joins_of(&cache).batch_loader_with(world.clone(), move |world, _| async move {
            let version = world.rows[key].load(SeqCst);
            sleep(world.random_delay(400)).await;
            if world.random_below(2) == 0 { Ok([(key, version)]) } else { Err("the query fails".into()) }
        });

        _ = joins.invalidate(&key).await;
        _ = timeout(world.random_delay(600), joins.get(&key)).await;
        client.close().await;
        sleep(world.random_delay(200)).await;
    }
}

async fn run_pauses(world: &SharedTestState, until: Instant) {
    while Instant::now() < until {
        for (is_paused, ms_max) in [(false, 1500), (true, 600)] {
            world.is_paused.store(is_paused, SeqCst);
            sleep(world.random_delay(ms_max).min(until - Instant::now())).await;
        }
    }
    world.is_paused.store(false, SeqCst);
}

fn cold_table_of(cache: &Cache) -> TableBuilder<u64, u64> {
    cache.table("cold", TTL).load_timeout(TTL)
}

/// Loads one new key after the other, and returns the keys. Some loads fail.
async fn load_cold_keys(cache: &Cache, world: &Arc<SharedTestState>, until: Instant) -> Vec<u64> {
    let table: Table<_, _> = cold_table_of(cache).loader_with(world.clone(), |world, key| async move {
        sleep(world.random_delay(400)).await;
        if world.random_below(4) > 0 { Ok(key) } else { Err("the query fails".into()) }
    });

    let mut calls = JoinSet::new();
    for key in (0u64..).take_while(|_| Instant::now() < until) {
        let table = table.clone();
        calls.spawn(async move { table.get(&key).await.unwrap_or(key) });
        sleep(world.random_delay(40)).await;
    }
    calls.join_all().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_call_after_an_invalidation_gets_the_older_value() {
    let variable = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let first = variable("TEST_SEED").unwrap_or_else(|| fastrand::u32(..).into());
    for seed in first..first + variable("TEST_SEEDS").unwrap_or(2) {
        eprintln!("TEST_SEED={seed}");
        let (node, admin, proxy) = start_node_with_proxy().await;
        run_command(&admin, "SHIELD SET join: LEASE 60s").await;
        run_command(&admin, "SHIELD SET cold: LEASE 60s").await;
        if seed % 2 == 0 {
            run_command(&admin, "SHIELD SET tag:").await;
            run_command(&admin, "SHIELD SET row:").await;
        }

        let world = Arc::new(SharedTestState {
            rng: Rng::with_seed(seed).into(),
            rows: Default::default(),
            invalidations: Default::default(),
            cuts: 0.into(),
            is_paused: false.into(),
        });

        let mut processes = Vec::new();
        for number in 0..PROCESSES {
            // These processes sit out each pause, so they must never return a stale value.
            let client = proxy.builder().build().await.unwrap();
            let cache = Cache::builder().read_timeout(TEST_TIMEOUT).loads_max(1 + world.random_below(4)).build(client);
            processes.push(Process::new(number, &cache, world.clone()));
        }

        let client = proxy.builder().attempt_timeout(2 * IMPATIENT_TIMEOUT).build().await.unwrap();
        let impatient_cache = Cache::builder().read_timeout(IMPATIENT_TIMEOUT).build(client);
        let impatient = Process::new(IMPATIENT, &impatient_cache, world.clone());

        let judge = world.clone();
        let until = Instant::now() + DURATION;
        proxy.set_traffic_rule(move |bytes| judge.random_proxy_action(bytes));
        let tasks = processes
            .iter()
            .chain([&impatient])
            .flat_map(|process| [process; TASKS])
            .map(|process| process.clone().run_random_operations(until));
        let (cold_keys, ..) = tokio::join!(
            load_cold_keys(&impatient_cache, &world, until),
            run_pauses(&world, until),
            JoinSet::from_iter(tasks).join_all(),
            run_troubled_processes(node.client_builder(), world.clone(), until)
        );

        proxy.set_traffic_rule(|_| ProxyAction::Pass);
        let cold = with_counting_loader(cold_table_of(&cache_with_own_client(node.client_builder()).await));
        cold.with_deadline(WAIT_MAX).get_many(&cold_keys).await.expect("no lease outlasts the faults");

        let changes = world.rows.iter().map(|row| row.load(SeqCst)).sum::<u64>();
        let cuts = world.cuts.load(SeqCst);
        let counts = || processes.iter().map(|process| process.rows.metrics().counts);
        let loads = counts().map(|c| c.loads).sum::<u64>();
        let reads = counts().map(|c| c.local_hits + c.hits + c.misses).sum::<u64>();
        eprintln!("{reads} reads, {changes} changes, {cuts} lost connections, {loads} loads");
        // Each table version may load a key once per change, and once per lost connection, which may repeat a deletion.
        // It may also load each key twice more: at the first read, and if the shield suspects a stale value.
        assert!(loads <= u64::from(TABLE_VERSIONS) * (2 * KEYS as u64 + changes + cuts));
    }
}
