//! What a service meets in an ordinary week.

use std::sync::Arc;

use rondache_client::{SubscriptionEvent, cache::TableError};
use tokio::{
    sync::{Barrier, Notify, watch},
    time::timeout,
};

use super::*;

#[tokio::test]
async fn lease_ends_with_the_connection_of_its_holder() {
    let (node, admin, _) = start_node_with_proxy().await;
    run_command(&admin, "SHIELD SET row: LEASE 60s").await;
    let holder = node.client().await;
    run_command(&holder, "FETCH row:7").await;
    holder.close().await;
    let rows = cache_with_own_client(node.client_builder()).await.table("row", TTL).load_timeout(TTL);
    assert_eq!(with_counting_loader(rows).with_deadline(TEST_TIMEOUT).get(&7).await.unwrap(), 1);
}

#[tokio::test]
async fn processes_do_not_fail_in_turn() {
    let node = TestNode::start();
    let mut calls = Vec::new();
    let origin = Arc::new((AtomicU64::new(0), Barrier::new(11)));

    for _ in 0..12 {
        let table = cache_with_own_client(node.client_builder()).await.table("row", TTL);
        let rows: Table<u64, u64> = table.loader_with(origin.clone(), |origin, _| async move {
            // After the first failure, the other loads end only if they all run at once.
            if origin.0.fetch_add(1, SeqCst) > 0 {
                origin.1.wait().await;
            }
            Err("the query fails".into())
        });
        calls.push(async move { rows.get(&7).await });
    }

    let results = JoinSet::from_iter(calls).join_all().await;
    assert!(results.iter().all(|result| matches!(result, Err(TableError::Load(_)))));
}

#[tokio::test]
async fn processes_do_not_load_in_turn_what_changes_during_each_load() {
    for changing in ["row:7", "tag:all"] {
        let node = TestNode::start();
        let mut calls = Vec::new();
        let origin = Arc::new((node.client().await, watch::Sender::new(0)));

        for _ in 0..12 {
            let table = cache_with_own_client(node.client_builder()).await.table("row", TTL).tags(|_| ["all"]);
            let rows: Table<u64, u64> = table.loader_with(origin.clone(), move |origin, _| async move {
                let (writer, running) = &*origin;
                running.send_modify(|count| *count += 1);
                // A load takes half a second, unless three run at once.
                let is_one_of_three =
                    timeout(Duration::from_millis(500), running.subscribe().wait_for(|count| *count >= 3))
                        .await
                        .is_ok();
                writer.del(changing).await?;
                running.send_modify(|count| *count -= 1);
                Ok(is_one_of_three.into())
            });
            calls.push(async move { rows.get(&7).await.unwrap() });
        }

        let results = JoinSet::from_iter(calls).join_all().await;
        assert!(results.contains(&1), "{changing}");
    }
}

#[tokio::test]
async fn limit_on_loads_delays_stamps_but_loses_none() {
    let (node, admin, _) = start_node_with_proxy().await;
    run_command(&admin, "SHIELD SET tag: LOADS 2").await;
    let cache = cache_with_own_client(node.client_builder()).await;
    let keys = Vec::from_iter(0..30);
    let pages = with_counting_loader(cache.table("page", TTL).tags(|id| [format!("post:{id}"), "theme".into()]));
    assert_eq!(pages.get_many(&keys).await.unwrap(), pages.get_many(&keys).await.unwrap());
}

#[tokio::test]
async fn stall_of_the_service_causes_no_loads() {
    let node = TestNode::start();
    let keys = Vec::from_iter(0..200);
    let patient = with_counting_loader(cache_with_own_client(node.client_builder()).await.table("row", TTL));
    let before = patient.get_many(&keys).await.unwrap();

    let client = node.client_builder().attempt_timeout(Duration::from_secs(1)).build().await.unwrap();
    let cache = Cache::builder().read_timeout(Duration::from_secs(2)).build(client.with_deadline(Duration::MAX));
    let rows: Table<u64, u64> = cache.table("row", TTL).loader(|_| async { Ok(0) });

    // The fault under test: the only thread blocks while the reads are under way.
    let (after, ()) = tokio::join!(rows.get_many(&keys), async { std::thread::sleep(Duration::from_millis(2100)) });
    assert_eq!(after.unwrap(), before);
}

#[tokio::test]
async fn pending_invalidations_are_retried_at_a_limited_rate() {
    let (node, admin, _) = start_node_with_proxy().await;
    let client = node.client().await;
    let rows = with_counting_loader(Cache::new(client.clone()).table("row", TTL));
    rows.get(&2999).await.unwrap();

    run_command(&admin, "CONFIG SET write-acks 1").await;
    let attempts = async || {
        let errors: String = admin.query(Cmd::new("INFO").arg("errorstats")).await.unwrap();
        errors.lines().find_map(|line| line.strip_prefix("errorstat_NOREPLICAS:count=")?.parse::<f64>().ok()).unwrap()
    };
    for key in 0..3000 {
        rows.invalidate(&key).await.unwrap_err();
    }

    let began = Instant::now();
    let before = attempts().await;
    wait_until("retries go on", async || attempts().await > before + 1000.0).await;
    assert!(began.elapsed() > Duration::from_millis(900));

    run_command(&admin, "CONFIG SET write-acks 0").await;
    wait_until("the last key is deleted", async || rows.get(&2999).await.unwrap() > 1).await;
}

#[tokio::test]
async fn changes_of_channels_and_a_slow_reader_lose_no_message() {
    let node = TestNode::start();
    let client = node.client().await;
    let mut news = client.subscribe(["news", "room"]).await.unwrap();

    for number in 0..3000 {
        news.remove("room");
        if number % 2 == 0 {
            tokio::task::yield_now().await;
        }
        news.add("room");
        client.publish("news", number).await.unwrap();
    }

    for number in 0..3000 {
        let event = timeout(TEST_TIMEOUT, news.next_event()).await.unwrap();
        assert!(
            matches!(&event, Some(SubscriptionEvent::Message(it)) if it.payload == number.to_string()),
            "{event:?}"
        );
    }
}

#[tokio::test]
async fn tagged_hit_takes_one_round_trip() {
    let (_node, _, proxy) = start_node_with_proxy().await;
    let cache = cache_with_own_client(proxy.builder()).await;
    let pages = with_counting_loader(cache.table("page", TTL).tags(|id| [format!("post:{id}"), "theme".into()]));
    pages.get(&7).await.unwrap();
    let together = Arc::new(Notify::new());
    let seen = together.clone();
    proxy.set_traffic_rule(move |bytes| {
        ["page:7", "tag:post:7", "tag:theme"].iter().all(|key| bytes.contains(key)).then(|| seen.notify_one());
        ProxyAction::Pass
    });
    assert_eq!(pages.get(&7).await.unwrap(), 1);
    timeout(Duration::ZERO, together.notified()).await.expect("one packet has all reads");
}

#[tokio::test]
async fn tagged_value_from_a_lagging_origin_is_loaded_again() {
    let (node, admin, _) = start_node_with_proxy().await;
    run_command(&admin, "SHIELD SET tag: LEASE 200ms LAG 2s").await;
    let cache = cache_with_own_client(node.client_builder()).await;
    let pages = with_counting_loader(cache.table("page", TTL).tags(|_| ["theme"]));
    cache.invalidate_tags(["theme"]).await.unwrap();
    // The second load would extend the stamp, if the node allowed that.
    pages.get(&7).await.unwrap();
    let last = pages.get(&8).await.unwrap();
    wait_until("the page is loaded again", async || pages.get(&8).await.unwrap() > last).await;
}

#[tokio::test]
async fn invalidation_of_a_table_reaches_its_local_and_unstored_values_and_no_other_table() {
    let node = TestNode::start();
    let cache = cache_with_own_client(node.client_builder()).await;
    let [rows, others] = ["row", "rows"].map(|name| with_counting_loader(cache.table(name, TTL).local(10)));
    wait_for_local_hit(&rows, 1).await;
    others.get(&7).await.unwrap();

    rows.invalidate_all().await.unwrap();
    assert_eq!((rows.get(&7).await.unwrap(), others.get(&7).await.unwrap()), (2, 1));

    node.stop();
    let unstored = rows.get(&8).await.unwrap();
    rows.invalidate_all().await.unwrap_err();
    assert!(rows.get(&8).await.unwrap() > unstored);
}

#[tokio::test]
async fn forbidden_invalidation_of_a_table_is_an_error() {
    let (_node, admin, proxy) = start_node_with_proxy().await;
    run_command(&admin, "ACL SETUSER app -@dangerous").await;

    let rows = with_counting_loader(cache_with_own_client(proxy.builder()).await.table("row", TTL));
    assert_eq!(rows.invalidate_all().await.unwrap_err().code(), Some("NOPERM"));
}

#[tokio::test]
async fn lock_has_one_holder_and_a_former_holder_cannot_release_it() {
    let node = TestNode::start();
    let client = node.client().await;
    assert!(client.set_nx("lock:report", "first", Duration::from_millis(20)).await.unwrap());
    wait_until("the lock has expired", async || client.set_nx("lock:report", "second", TTL).await.unwrap()).await;

    assert!(!client.del_if_eq("lock:report", "first").await.unwrap());
    assert!(!client.set_nx("lock:report", "third", TTL).await.unwrap());
    assert!(client.del_if_eq("lock:report", "second").await.unwrap());
}
