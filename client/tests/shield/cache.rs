//! Tests of the cache with a real node.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use rondache_client::{
    Client, Cmd,
    cache::{Cache, Json, LoadOptions},
    near::{NearCache, NearConfig},
};
use serde::{Deserialize, Serialize};
use tokio::{sync::oneshot, task::JoinSet};

use super::{PATIENCE, TestNode, until};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct User {
    id: u64,
    name: String,
    tags: Vec<String>,
}

fn user() -> User {
    User { id: 7, name: "Ada".to_owned(), tags: vec!["first".to_owned()] }
}

fn options() -> LoadOptions {
    LoadOptions::new(Duration::from_secs(60))
}

async fn is_stored(client: &Client, key: &str) -> bool {
    client.query(Cmd::new("EXISTS").arg(key)).await.is_ok_and(|count: i64| count == 1)
}

#[tokio::test]
async fn a_thousand_tasks_on_two_processes_make_one_load() {
    let node = TestNode::start();
    let caches = [Cache::new(node.connect().await), Cache::new(node.connect().await)];
    let loads = Arc::new(AtomicUsize::new(0));
    let options = options();
    let mut tasks = JoinSet::new();
    for number in 0..1000 {
        let (cache, options, loads) = (caches[number % 2].clone(), options.clone(), Arc::clone(&loads));
        tasks.spawn(async move {
            let load = move || async move {
                loads.fetch_add(1, Ordering::Relaxed);
                tokio::task::yield_now().await;
                Ok::<_, io::Error>(user())
            };
            cache.get_or_load("user:7", &options, load).await
        });
    }
    for loaded in tasks.join_all().await {
        assert!(matches!(&loaded, Ok(loaded) if *loaded == user()), "{loaded:?}");
    }
    assert_eq!(loads.load(Ordering::Relaxed), 1);
    let is_cached = async || caches[0].get("user:7", &options).await.is_ok_and(|cached| cached == Some(user()));
    until("the value has taken the place of the lease", is_cached).await;
}

#[tokio::test]
async fn a_burst_of_reads_of_one_key_reaches_the_node_as_a_few() {
    let node = TestNode::start();
    let client = node.connect().await;
    let cache = Cache::new(client.clone());
    let load = || async { Ok::<_, io::Error>(user()) };
    cache.get_or_load("hot", &options(), load).await.expect("a load");
    until("the value is cached", async || is_stored(&client, "hot").await).await;
    let mut tasks = JoinSet::new();
    for cache in std::iter::repeat_n(cache, 1000) {
        tasks.spawn(async move { cache.get("hot", &options()).await });
    }
    for read in tasks.join_all().await {
        assert_eq!(read.expect("a read"), Some(user()));
    }
    let info: String = client.query(Cmd::new("INFO").arg("stats")).await.expect("INFO");
    let hits = info.lines().find_map(|line| line.strip_prefix("keyspace_hits:")?.parse::<u32>().ok());
    assert!(matches!(hits, Some(1..200)), "{hits:?} reads reached the node");
}

#[tokio::test]
async fn a_value_that_was_loading_while_another_process_invalidated_it_is_not_cached() {
    let node = TestNode::start();
    let (cache, elsewhere) = (Cache::new(node.connect().await), Cache::new(node.connect().await));
    let (began, has_begun) = oneshot::channel();
    let (go_on, may_go_on) = oneshot::channel::<()>();
    let loading = tokio::spawn({
        let cache = cache.clone();
        let load = || async {
            began.send(()).expect("the test waits");
            may_go_on.await.expect("the test goes on");
            Ok::<_, io::Error>("old".to_owned())
        };
        async move { cache.get_or_load("key", &options(), load).await }
    });
    has_begun.await.expect("the load begins");
    assert!(elsewhere.invalidate("key").await.is_ok());
    go_on.send(()).expect("the load waits");
    assert!(matches!(loading.await, Ok(Ok(value)) if value == "old"));
    // If the old value was stored, it would be returned for a minute.
    until("the new value is loaded", async || {
        let value = cache.get_or_load("key", &options(), || async { Ok::<_, io::Error>("new".to_owned()) }).await;
        value.is_ok_and(|value| value == "new")
    })
    .await;
}

#[tokio::test]
async fn a_value_lives_in_the_node_with_a_ttl_until_it_is_invalidated() {
    let node = TestNode::start();
    let cache = Cache::new(node.connect().await).with_codec::<Json>();
    assert!(cache.put("user:7", &user(), &options()).await.is_ok());
    let ttl_ms: i64 = cache.backend().query(Cmd::new("PTTL").arg("user:7")).await.unwrap_or_default();
    assert!(ttl_ms > 90_000 && ttl_ms <= 120_000, "{ttl_ms} ms");
    assert_eq!(cache.get("user:7", &options()).await.ok(), Some(Some(user())));
    assert!(cache.invalidate("user:7").await.is_ok());
    assert_eq!(cache.get::<User>("user:7", &options()).await.ok(), Some(None));
}

#[tokio::test]
async fn a_batch_is_stored_and_read_over_all_slots() {
    let node = TestNode::start();
    let cache = Cache::new(node.connect().await);
    let keys: Vec<String> = (0..50).map(|number| format!("number:{number}")).collect();
    let load = |places: Vec<usize>| async move { Ok::<_, io::Error>(places.into_iter().map(Some).collect()) };
    let expected: Vec<Option<usize>> = (0..50).map(Some).collect();
    assert_eq!(cache.get_many_or_load(&keys, &options(), load).await.ok(), Some(expected.clone()));
    until("all are stored", async || is_stored(cache.backend(), "number:49").await).await;
    assert_eq!(cache.get_many_or_load(&keys, &options(), load).await.ok(), Some(expected));
    assert_eq!(cache.metrics().counts.loads, 50);
}

#[tokio::test]
async fn the_cache_stands_on_the_near_cache_too() {
    let node = TestNode::start();
    let near = NearCache::connect(node.client(), NearConfig::default()).await.expect("the node tracks keys");
    let cache = Cache::new(near);
    assert!(cache.put("user:7", &user(), &options()).await.is_ok());
    until("the value is near", async || {
        let read: Option<User> = cache.get("user:7", &options()).await.unwrap_or_default();
        read == Some(user()) && cache.backend().metrics().counts.hits > 0
    })
    .await;
    let elsewhere = Cache::new(node.connect().await);
    assert!(elsewhere.invalidate("user:7").await.is_ok());
    until("the invalidation has arrived", async || {
        cache.get::<User>("user:7", &options()).await.is_ok_and(|read| read.is_none())
    })
    .await;
}

/// A cache whose keys have a rule of the shield.
async fn under_rule(node: &TestNode, options: &str) -> Cache {
    let client = node.client().attempt_timeout(PATIENCE).build().await.expect("the node answers");
    let rule = Cmd::new("SHIELD").arg("SET").arg("user:").args(options.split(' '));
    client.query::<()>(rule).await.expect("a valid rule");
    Cache::builder().read_timeout(Duration::from_secs(2)).build(client)
}

#[tokio::test]
async fn a_slow_load_of_another_process_does_not_look_like_a_failed_cache() {
    let node = TestNode::start();
    let cache = under_rule(&node, "WAIT 30s LEASE 60s").await;
    assert_eq!(node.connect().await.get::<Option<String>>("user:7").await.ok(), Some(None));
    assert_eq!(cache.get::<User>("user:7", &options()).await.ok(), Some(None));
}

#[tokio::test]
async fn a_value_that_the_node_finds_due_is_loaded_again() {
    let node = TestNode::start();
    let cache = under_rule(&node, "EARLY 20s JITTER 0").await;
    assert!(cache.put("user:7", &1, &options()).await.is_ok());
    assert!(cache.backend().query::<i64>(Cmd::new("EXPIRE").arg("user:7").arg(19)).await.is_ok());
    let load = || async { Ok::<_, io::Error>(2) };
    until("it is renewed", async || cache.get_or_load("user:7", &options(), load).await.ok() == Some(2)).await;
}
