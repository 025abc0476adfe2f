//! The loads that the console reports and forecasts are those that the origin sees.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use rondache_client::{
    Client,
    cache::{Cache, Table, TableBuilder},
};
use rondache_test_kit::{TEST_TIMEOUT, lines::call, process::NodeProcess};
use serde_json::Value;
use tokio::task::JoinSet;

use crate::advice::console_request;

const KEYS: u64 = 40;
const HOUR: Duration = Duration::from_secs(3600);

/// A database that counts its queries.
#[derive(Clone, Default)]
struct Origin(Arc<AtomicU64>);

impl Origin {
    /// Returns the query's number.
    fn load(&self) -> u64 {
        self.0.fetch_add(1, SeqCst)
    }

    fn loads(&self) -> u64 {
        self.0.load(SeqCst)
    }

    fn behind(&self, table: TableBuilder<u64, u64>) -> Table<u64, u64> {
        let origin = self.clone();
        table.loader(move |_| std::future::ready(Ok(origin.load())))
    }

    fn read_aside(&self, link: &mut redis::Connection) {
        for number in (0..KEYS).chain(0..KEYS) {
            if call::<Option<u64>>(link, &format!("GET plain:{number}")).is_none() {
                call::<()>(link, &format!("SET plain:{number} {} EX 200", self.load()));
            }
        }
    }

    /// Waits until the console's figures, which it caches briefly, agree with the origin's.
    fn assert_reported(&self, node: &mut NodeProcess, what: &str) {
        node.wait_until(&format!("reports {} loads after {what}", self.loads()), |node| {
            let advice = console_advice(node);
            let figure = |name: &str| advice[name].as_f64().unwrap_or(0.0);
            (figure("reads") * (1.0 - figure("hit_ratio"))).round() as u64 == self.loads()
        });
    }
}

fn console_advice(node: &NodeProcess) -> Value {
    let (_, body) = console_request(node.configured_addr("admin-listen"), "GET /api/advice", "");
    serde_json::from_str(&body).expect("JSON")
}

/// A cache with its own client stands for one process.
async fn start_process(node: &NodeProcess) -> Cache {
    let client = Client::builder().seed(node.addr().to_string()).deadline(TEST_TIMEOUT).build().await;
    Cache::builder().read_timeout(TEST_TIMEOUT).build(client.expect("the node replies"))
}

/// Reads each key by three callers of each table at once.
async fn read_concurrently(tables: &[Table<u64, u64>]) {
    let mut calls = JoinSet::new();
    for key in 0..KEYS {
        for table in tables.iter().cycle().take(3 * tables.len()) {
            let table = table.clone();
            calls.spawn(async move { table.get(&key).await.expect("a value") });
        }
    }
    calls.join_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn console_counts_the_loads_that_the_origin_counts() {
    let node = &mut NodeProcess::start_standalone(&[]);
    let origin = Origin::default();
    let link = &mut node.connect();
    // The first report begins the period that later ones cover.
    origin.assert_reported(node, "the start");

    origin.read_aside(link);
    origin.assert_reported(node, "plain misses");

    call::<()>(link, "SHIELD SET plain: EARLY 300s WAIT 20ms");
    origin.read_aside(link);
    assert_eq!(origin.loads(), 2 * KEYS);
    for _ in 0..3 {
        assert_eq!(call::<Option<u64>>(&mut node.connect(), "GET plain:slow"), None);
        origin.load();
    }
    origin.assert_reported(node, "early loads and vain waits under a rule");

    let processes = [start_process(node).await, start_process(node).await];
    let tagged = processes
        .each_ref()
        .map(|cache| origin.behind(cache.table("page", HOUR).tags(|key: &u64| [format!("group:{}", key % 2)])));
    read_concurrently(&tagged).await;
    origin.assert_reported(node, "the first reads of a table");

    let before = origin.loads();
    processes[0].invalidate_tags(["group:0"]).await.unwrap();
    read_concurrently(&tagged).await;
    assert!(origin.loads() >= before + KEYS / 2);
    origin.assert_reported(node, "the invalidation of a tag");

    for (name, stale_window) in [("awaited", Duration::ZERO), ("background", HOUR)] {
        let brief = processes.each_ref().map(|cache| {
            let table = cache.table(name, Duration::from_millis(200));
            origin.behind(table.stale_if_error(HOUR).stale_while_revalidate(stale_window))
        });

        let enough = origin.loads() + 2 * KEYS;
        let began = Instant::now();
        while origin.loads() < enough {
            assert!(began.elapsed() < TEST_TIMEOUT, "the values do not expire");
            read_concurrently(&brief).await;
        }
        origin.assert_reported(node, &format!("{name} reloads"));
    }
}

fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock").as_millis() as u64
}

#[tokio::test(flavor = "multi_thread")]
async fn forecast_has_a_tables_values_at_the_end_of_their_ttl() {
    let node = &mut NodeProcess::start_standalone(&[]);
    let table = start_process(node).await.table("page", HOUR).tags(|key: &u64| [format!("row:{key}")]);
    let table = Origin::default().behind(table);

    let began_ms = unix_ms();
    table.get_many(&Vec::from_iter(0..400_u64)).await.unwrap();

    let mut times_ms = Vec::new();
    node.wait_until("has a forecast", |node| {
        let advice = console_advice(node);
        let steps = advice["forecast"]["steps"].as_array().into_iter().flatten();
        times_ms = steps.filter(|step| step["keys_per_s"] != 0.0).filter_map(|step| step["at_ms"].as_u64()).collect();
        !times_ms.is_empty()
    });

    // A table shortens its TTLs by up to a tenth, and a step of the chart is shorter than a minute.
    let expected_ms = began_ms + 53 * 60_000..=unix_ms() + 60 * 60_000;
    assert!(times_ms.iter().all(|at_ms| expected_ms.contains(at_ms)), "{times_ms:?} are not in {expected_ms:?}");
}
