//! Tests of the client's life cycle: built before its nodes, used in several runtimes, and closed.

use std::{
    net::{Ipv4Addr, SocketAddr, TcpListener},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use rondache_client::{ClientError, cache::Cache, cache::Table, cmd};
use tokio::{
    runtime::{Builder, Runtime},
    time::timeout,
};
use tokio_stream::StreamExt;

use crate::client::support::{NEVER, TEST_TIMEOUT, TestNode, patient_builder};

/// Returns a free address. Its port is below the ephemeral ones, so the system gives it to no other test meanwhile.
/// Each test has its own `first_port`.
fn free_address(first_port: u16) -> SocketAddr {
    let start = first_port + fastrand::u16(..400);
    let listener = (start..start + 100).find_map(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok());
    listener.expect("a free port").local_addr().expect("it listens")
}

#[tokio::test]
async fn a_lazy_client_is_built_without_a_node_and_works_once_there_is_one() {
    let address = free_address(14_000);
    let client = patient_builder().seed(address.to_string()).build_lazy().expect("good settings");
    let error = client.set("k", "v").await.expect_err("there is no node");
    assert!(matches!(error, ClientError::NotSent { .. }) && error.is_retry_safe(), "{error}");
    let _node = TestNode::start_at(address);
    let found = async {
        while client.set("k", "v").await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    timeout(TEST_TIMEOUT, found).await.expect("the node is found");
    assert_eq!(client.get::<String>("k").await.expect("GET"), "v");
}

#[tokio::test]
async fn a_lazy_clients_first_calls_wait_for_the_topology() {
    let node = TestNode::start();
    let client = node.client_builder().build_lazy().expect("good settings");
    let writes: Vec<_> = (0..100).map(|number| cmd::set("k", number)).collect();
    let (_, last) = client.pipeline((writes, cmd::get::<u32>("k"))).await.expect("the node answers");
    assert_eq!(last, 99);
    let client = node.client_builder().build_lazy().expect("good settings");
    let keys: Vec<String> = client.scan("*", 10).collect::<Result<_, _>>().await.expect("SCAN");
    assert_eq!(keys, ["k"]);
}

#[tokio::test]
async fn nodes_that_all_refuse_cost_a_call_next_to_nothing() {
    let seeds = ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"];
    let client = patient_builder().seeds(seeds).build_lazy().expect("good settings");
    client.get::<Option<String>>("k").await.expect_err("there is no node");
    let numbers: Table<u32, u32> =
        Cache::new(client.clone()).table("number", TEST_TIMEOUT).loader(|number| async move { Ok(number) });

    // A paused clock moves only when all tasks wait, however slow the machine is.
    tokio::time::pause();
    let mut waits = 0;
    for number in 0..1000 {
        let before = tokio::time::Instant::now();
        client.set(number, "v").await.expect_err("there is no node");
        assert_eq!(numbers.get(&number).await.expect("the origin is up"), number);
        waits += u32::from(!before.elapsed().is_zero());
    }

    let families = client.metrics().nodes.into_iter().flat_map(|node| node.families);
    let attempts: u64 = families.filter(|family| family.family == "string").map(|family| family.requests()).sum();
    assert_eq!((waits, attempts), (0, 0));
}

#[tokio::test]
async fn a_node_that_goes_away_and_comes_back_is_found_again() {
    let address = free_address(14_500);
    let node = TestNode::start_at(address);
    let client = node.client().await;
    client.set("k", "v").await.expect("SET");

    node.stop();
    let client = client.with_deadline(TEST_TIMEOUT / 10);
    let lost = async { while client.set("k", "v").await.is_ok() {} };
    timeout(TEST_TIMEOUT, lost).await.expect("the loss is noticed");

    let _node = TestNode::start_at(address);
    let found = async {
        while client.set("k", "v").await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    timeout(TEST_TIMEOUT, found).await.expect("the node is found again");
}

fn runtimes() -> [Runtime; 3] {
    let build = |mut builder: Builder| builder.enable_all().build().expect("a runtime");
    [build(Builder::new_current_thread()), build(Builder::new_multi_thread()), build(Builder::new_current_thread())]
}

#[test]
fn a_client_outlives_the_runtime_that_it_was_built_in() {
    let node = TestNode::start();
    // The client is built outside a runtime, like a static one.
    let client = node.client_builder().build_lazy().expect("good settings");

    for runtime in runtimes() {
        runtime.block_on(async {
            let calls = async {
                client.set("k", "v").await.expect("SET");
                client.rpush("list", ["x"]).await.expect("RPUSH");
                client.blpop::<String>(["list"], TEST_TIMEOUT).await.expect("BLPOP").expect("an element");
                client.get::<String>("k").await.expect("GET")
            };
            assert_eq!(timeout(TEST_TIMEOUT, calls).await.expect("calls end"), "v");
        });
    }
}

#[test]
fn calls_in_other_runtimes_do_not_hang_when_the_one_with_the_connections_ends() {
    let node = TestNode::start();
    let [first, second, _] = runtimes();
    let client = first.block_on(node.client());
    let calling = client.with_deadline(TEST_TIMEOUT / 10);
    let other = client.clone();

    let has_ended = Arc::new(AtomicBool::new(false));
    let seen = has_ended.clone();
    let running = second.spawn(async move {
        // Read the flag before each call, so that at least one call starts after the first runtime has ended.
        let mut is_last = false;
        while !is_last {
            is_last = seen.load(Ordering::SeqCst);
            if let Err(error) = calling.set("k", "v").await {
                assert!(error.may_have_executed() || error.is_retry_safe(), "{error}");
            }
        }
    });

    first.block_on(async { other.set("k", "v").await }).expect("SET");
    drop(first);
    has_ended.store(true, Ordering::SeqCst);
    second.block_on(async { timeout(TEST_TIMEOUT, running).await }).expect("calls end").expect("no call was wrong");
}

#[tokio::test]
async fn closing_ends_subscriptions_and_blocking_calls_at_once() {
    let node = TestNode::start();
    let client = node.client().await.with_deadline(NEVER);
    let mut news = client.subscribe(["news"]).await.expect("SUBSCRIBE");

    let waiter = client.clone();
    let waiting = tokio::spawn(async move { waiter.blpop::<String>(["list"], Duration::ZERO).await });
    let mut blocked = String::new();
    while !blocked.contains("blocked_clients:1") {
        blocked = client.info("clients").await.expect("INFO");
    }

    let closing = async {
        client.close().await;
        assert_eq!(news.next().await, None);
        assert!(matches!(waiting.await.expect("a task"), Err(ClientError::MaybeExecuted { .. })));
    };
    timeout(TEST_TIMEOUT, closing).await.expect("nothing waits for its deadline");
}

#[tokio::test]
async fn a_walk_ends_with_an_error_that_lasts() {
    let node = TestNode::start();
    let client = node.client().await;
    client.set("k", "v").await.expect("SET");
    let client = client.with_deadline(Duration::from_millis(200));
    let mut walk = client.scan::<String>("*", 10);
    node.stop();
    assert!(matches!(timeout(TEST_TIMEOUT, walk.next()).await, Ok(Some(Err(_)))));
    assert!(walk.next().await.is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_huge_value_does_not_make_other_calls_fail() {
    let node = TestNode::start();
    let client = node.client().await;
    let huge = vec![b'x'; 100 << 20];
    let writer = client.clone();
    let other = client.clone();

    let writing = tokio::spawn(async move { writer.set("huge", huge).await });
    let mut calls = 0;
    while !writing.is_finished() {
        other.incr("n").await.expect("a small call beside a huge one");
        calls += 1;
    }
    writing.await.expect("a task").expect("SET");

    assert!(calls > 1, "the small calls waited for the huge one");
    assert_eq!(client.strlen("huge").await.expect("STRLEN"), 100 << 20);
}

#[tokio::test]
async fn transactions_and_blocking_calls_are_counted() {
    let node = TestNode::start();
    let client = node.client().await;
    client.transaction(cmd::rpush("list", "x")).await.expect("EXEC");
    client.blpop::<String>(["list"], TEST_TIMEOUT).await.expect("BLPOP").expect("an element");
    let metrics = client.metrics();
    let requests = |name: &str| {
        let families = metrics.nodes.iter().flat_map(|node| &node.families);
        families.filter(|family| family.family == name).map(|family| family.requests()).sum::<u64>()
    };
    assert_eq!((requests("transactions"), requests("blocking"), requests("list")), (1, 1, 0));
}
