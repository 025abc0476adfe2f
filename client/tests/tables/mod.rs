//! Tests of `cache::Table` against a real node, with network faults. A `Cache` with its own `Client` simulates a
//! process.

mod connections;
mod deployment;
mod incidents;
mod proxy;
mod races;

use std::{
    sync::atomic::{AtomicU64, Ordering::SeqCst},
    time::{Duration, Instant},
};

use rondache_client::{
    Client, ClientBuilder, Cmd,
    cache::{Cache, Table, TableBuilder},
};
use tokio::task::JoinSet;

use crate::client::support::{NEVER, TEST_TIMEOUT, TestNode};
use proxy::{Proxy, ProxyAction};

const TTL: Duration = Duration::from_secs(600);

/// Starts a node behind a proxy, and creates the ACL user for [`Proxy::builder`]. Also returns an admin client.
async fn start_node_with_proxy() -> (TestNode, Client, Proxy) {
    let node = TestNode::start();
    let admin = node.client().await;
    let proxy = Proxy::start(node.address()).await;
    run_command(&admin, "ACL SETUSER app on >secret ~* +@read +@write +client|tracking").await;
    (node, admin, proxy)
}

async fn run_command(client: &Client, line: &str) {
    let mut words = line.split(' ');
    let cmd = Cmd::new(words.next().unwrap_or_default()).args(words);
    client.cmd(cmd).await.unwrap_or_else(|error| panic!("{line}: {error}"));
}

/// Creates a cache that stands for one process. Its timeouts are long, so that a busy machine is not mistaken for a
/// failed node.
async fn cache_with_own_client(client: ClientBuilder) -> Cache {
    Cache::builder().read_timeout(TEST_TIMEOUT).build(client.build().await.expect("the node replies"))
}

/// Builds a table whose loader returns 1 for its first load, 2 for the second, and so on.
pub(crate) fn with_counting_loader(table: TableBuilder<u64, u64>) -> Table<u64, u64> {
    let loads = AtomicU64::new(1);
    table.loader(move |_| std::future::ready(Ok(loads.fetch_add(1, SeqCst))))
}

pub(crate) async fn wait_until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    let mut looks = tokio::time::interval(Duration::from_millis(2));
    while !holds().await {
        assert!(began.elapsed() < TEST_TIMEOUT, "waited in vain until {what}");
        looks.tick().await;
    }
}

/// Waits until the key 7 has this value in local memory.
pub(crate) async fn wait_for_local_hit(table: &Table<u64, u64>, value: u64) {
    wait_until("the value is in local memory", async || {
        let before = table.metrics().counts.local_hits;
        table.get(&7).await.unwrap() == value && table.metrics().counts.local_hits > before
    })
    .await;
}

#[tokio::test]
async fn a_thousand_tasks_of_two_processes_make_one_load() {
    let (node, admin, proxy) = start_node_with_proxy().await;
    let tables = [cache_with_own_client(node.client_builder()).await, cache_with_own_client(proxy.builder()).await]
        .map(|cache| with_counting_loader(cache.table("user", TTL)));
    let calls = tables.iter().cycle().take(1000).cloned().map(|users| async move { users.get(&7).await.unwrap() });
    assert_eq!(JoinSet::from_iter(calls).join_all().await, [1; 1000]);
    assert_eq!(tables.iter().map(|users| users.metrics().counts.loads).sum::<u64>(), 1);
    let ttl: u64 = admin.query(Cmd::new("TTL").arg("user:7")).await.unwrap();
    assert!((1000..=1200).contains(&ttl), "{ttl}");
}

#[tokio::test]
async fn versions_of_a_service_share_a_key_and_its_invalidations() {
    let (node, admin, _) = start_node_with_proxy().await;
    run_command(&admin, "SET user:7 nonsense").await;
    let old = with_counting_loader(cache_with_own_client(node.client_builder()).await.table("user", TTL));
    let new = with_counting_loader(cache_with_own_client(node.client_builder()).await.table("user", TTL).version(1));
    // This table has another value type, but its author forgot to change the version.
    let text: Table<u64, String> =
        cache_with_own_client(node.client_builder()).await.table("user", TTL).loader(|_| async { Ok("Ada".into()) });

    for (loads, writer) in [(1, &old), (2, &new), (3, &old)] {
        for _ in 0..30 {
            assert_eq!((old.get(&7).await.unwrap(), new.get(&7).await.unwrap()), (loads, loads));
            assert_eq!((&*text.get(&7).await.unwrap(), text.metrics().counts.loads), ("Ada", loads));
        }
        writer.invalidate(&7).await.unwrap();
    }
}

#[tokio::test]
async fn origin_gets_one_load_a_second_for_a_key_that_cannot_be_stored() {
    for fault in ["ACL SETUSER app -fill", "ACL SETUSER app -fetch", "ACL DELUSER app", "a dead node"] {
        let (node, admin, proxy) = start_node_with_proxy().await;
        let users = with_counting_loader(cache_with_own_client(proxy.builder()).await.table("user", TTL));
        let keys = Vec::from_iter(0..50);

        if fault.starts_with("ACL") {
            run_command(&admin, fault).await
        } else {
            node.stop()
        }

        let began = Instant::now();
        for _ in 0..50 {
            users.get_many(&keys).await.unwrap();
        }
        let loads = users.metrics().counts.loads;
        assert!(loads <= 50 * (1 + began.elapsed().as_secs()), "{fault}: {loads}");

        let _ = users.invalidate(&7).await;
        assert!(users.get(&7).await.unwrap() > loads, "{fault}");
    }
}

#[tokio::test]
async fn silent_node_costs_one_deadline_and_is_used_again_when_it_replies() {
    let (_node, _, proxy) = start_node_with_proxy().await;
    let client = proxy.builder().deadline(NEVER).attempt_timeout(NEVER).silence_max(NEVER).build().await.unwrap();
    let patient = with_counting_loader(Cache::builder().read_timeout(NEVER).build(client).table("user", TTL));
    assert_eq!(patient.get(&7).await.unwrap(), 1);

    let client = proxy.builder().silence_max(Duration::from_secs(2)).build().await.unwrap();
    let cache = Cache::builder().read_timeout(Duration::from_secs(2)).build(client);
    let users: Table<u64, u64> = cache.table("user", TTL).loader(|_| async { Ok(2) });

    proxy.set_traffic_rule(|_| ProxyAction::Hold);
    let hurried = patient.with_deadline(Duration::from_millis(200));
    let calls = async { assert!(hurried.get(&7).await.is_err() && hurried.invalidate(&8).await.is_err()) };
    tokio::time::timeout(TEST_TIMEOUT, calls).await.expect("the table's deadline ends the calls");

    let hurried = users.with_deadline(Duration::from_millis(200));
    wait_until("the breaker is open", async || hurried.get(&7).await.is_ok_and(|value| value == 2)).await;

    proxy.set_traffic_rule(|_| ProxyAction::Pass);
    wait_until("the node is used again", async || users.get(&7).await.unwrap() == 1).await;
}

#[tokio::test]
async fn failed_invalidation_is_repeated() {
    let (node, _, proxy) = start_node_with_proxy().await;
    let [reader, writer] =
        [cache_with_own_client(node.client_builder()).await, cache_with_own_client(proxy.builder()).await]
            .map(|cache| with_counting_loader(cache.table("user", TTL)));
    reader.get(&7).await.unwrap();
    proxy.set_traffic_rule(|_| ProxyAction::Cut);
    assert!(writer.invalidate(&7).await.is_err());
    proxy.set_traffic_rule(|_| ProxyAction::Pass);
    wait_until("the key is deleted", async || reader.get(&7).await.unwrap() == 2).await;
}

#[tokio::test]
async fn invalidation_is_repeated_after_an_earlier_one_that_was_late() {
    let (node, _, proxy) = start_node_with_proxy().await;
    let reader = with_counting_loader(cache_with_own_client(node.client_builder()).await.table("page", TTL));
    let writer = cache_with_own_client(proxy.builder()).await;
    let [names, pages] = ["name", "page"]
        .map(|name| with_counting_loader(writer.table(name, TTL)).with_deadline(Duration::from_millis(50)));
    proxy.set_traffic_rule(|bytes| if bytes.contains("name:7") { ProxyAction::Cut } else { ProxyAction::Pass });
    assert!(names.invalidate(&7).await.is_err());
    let _ = pages.with_deadline(TEST_TIMEOUT).invalidate(&7).await;
    let made_from_old_name = reader.get(&7).await.unwrap();
    proxy.set_traffic_rule(|_| ProxyAction::Pass);
    wait_until("the page is deleted again", async || reader.get(&7).await.unwrap() > made_from_old_name).await;
}

#[tokio::test]
async fn processes_do_not_queue_for_a_value_that_is_not_stored() {
    let (node, admin, _) = start_node_with_proxy().await;
    let users = with_counting_loader(
        cache_with_own_client(node.client_builder()).await.table("user", TTL).ttl_of(|_| Duration::ZERO),
    );
    wait_until("the others are told", async || {
        users.get(&7).await.unwrap();
        let fetch = admin.query::<(Option<String>, Option<String>, u32)>(Cmd::new("FETCH").arg("user:7"));
        matches!(fetch.await.unwrap(), (None, None, 1..))
    })
    .await;
    assert_ne!(users.get(&7).await.unwrap(), users.get(&7).await.unwrap());
}

#[tokio::test]
async fn local_memory_follows_the_node() {
    let (_node, admin, proxy) = start_node_with_proxy().await;
    let users = with_counting_loader(cache_with_own_client(proxy.builder()).await.table("user", TTL).local(100));

    for (value, change) in (1..).zip(["DEL user:7", "FLUSHALL", "PEXPIRE user:7 50", "INVALIDATE user:"]) {
        wait_for_local_hit(&users, value).await;
        run_command(&admin, change).await;
    }
    wait_for_local_hit(&users, 5).await;

    proxy.set_traffic_rule(|bytes| if bytes.contains("invalidate") { ProxyAction::Cut } else { ProxyAction::Pass });
    run_command(&admin, "DEL user:7").await;
    wait_until("the lost report is noticed", async || users.get(&7).await.unwrap() == 6).await;
    proxy.set_traffic_rule(|_| ProxyAction::Pass);
    wait_for_local_hit(&users, 6).await;

    proxy.set_traffic_rule(|_| ProxyAction::Delay(2 * TEST_TIMEOUT));
    let hurried = users.with_deadline(Duration::ZERO);
    let silent_since = Instant::now();
    wait_until("the silence is noticed", async || {
        let silence = silent_since.elapsed();
        let is_local = hurried.get(&7).await.is_ok();
        assert!(!is_local || silence <= Duration::from_secs(1));
        !is_local
    })
    .await;
}

#[tokio::test]
async fn user_who_may_only_read_and_write_has_a_cache() {
    let (_node, admin, proxy) = start_node_with_proxy().await;
    run_command(&admin, "ACL SETUSER app resetkeys ~app:* -client|tracking").await;

    // Let `admin` take the key's lease. The table's GET must not wait for `admin` to load the value: a waiting GET
    // would stall the multiplexed connection.
    run_command(&admin, "SHIELD SET app: WAIT 30s LEASE 60s").await;
    run_command(&admin, "GET app:user:7").await;

    for client in [proxy.builder().build().await.unwrap(), proxy.builder().build_lazy().unwrap()] {
        let users = with_counting_loader(
            Cache::builder().prefix("app:").read_timeout(TEST_TIMEOUT).build(client).table("user", TTL).local(10),
        );
        assert_eq!([users.get(&7).await.unwrap(), users.get(&7).await.unwrap()], [1, 1]);
        assert_eq!((users.metrics().counts.unstored, users.metrics().counts.read_failures), (0, 0));
    }
}

#[tokio::test]
async fn value_that_a_rule_finds_due_is_refreshed_in_the_background() {
    let (node, admin, _) = start_node_with_proxy().await;
    run_command(&admin, "SHIELD SET user: EARLY 100s JITTER 0").await;
    let users = with_counting_loader(cache_with_own_client(node.client_builder()).await.table("user", TTL));
    users.get(&7).await.unwrap();
    run_command(&admin, "EXPIRE user:7 90").await;
    assert_eq!(users.get(&7).await.unwrap(), 1);
    wait_until("it is renewed", async || users.get(&7).await.unwrap() == 2).await;
}

#[tokio::test]
async fn value_that_was_loaded_within_lag_is_loaded_again() {
    let (node, admin, _) = start_node_with_proxy().await;
    run_command(&admin, "SHIELD SET user: LAG 3s").await;
    let users = with_counting_loader(cache_with_own_client(node.client_builder()).await.table("user", TTL));
    run_command(&admin, "DEL user:7").await;
    assert_eq!(users.get(&7).await.unwrap(), 1);
    wait_until("it is renewed", async || users.get(&7).await.unwrap() == 2).await;
}

#[test]
fn table_outlives_the_runtime_of_its_first_call() {
    let node = TestNode::start();
    let cache = Cache::builder().read_timeout(TEST_TIMEOUT).build(node.client_builder().build_lazy().unwrap());
    let users = with_counting_loader(cache.table("user", TTL).local(10));
    for value in 1..=3 {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            run_command(&node.client().await, "DEL user:7").await;
            assert_eq!(users.get(&7).await.unwrap(), value);
            wait_for_local_hit(&users, value).await;
        });
    }
}
