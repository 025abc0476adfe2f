//! Tables while nodes pause or are down, and afterwards.

use std::{error::Error, io, sync::Arc};

use rondache_client::cache::BoxError;
use tokio::sync::Notify;

use super::*;

/// How the reply to a FETCH of a missing key begins, if it has a token.
const LEASE_REPLY: &str = "*3\r\n_\r\n$";

/// Starts a node whose leases outlast a test. Also returns a table that reaches the node without the proxy.
async fn start_node_with_long_leases() -> (TestNode, Proxy, Table<u64, u64>) {
    let (node, admin, proxy) = start_node_with_proxy().await;
    run_command(&admin, "SHIELD SET row: LEASE 60s").await;

    let rows = cache_with_own_client(node.client_builder()).await.table("row", TTL).load_timeout(TTL);
    (node, proxy, with_counting_loader(rows).with_deadline(TEST_TIMEOUT))
}

/// Creates a cache that repeats a read once, and then goes on without the node.
fn impatient_cache(client: ClientBuilder) -> Cache {
    let client = client.attempt_timeout(Duration::from_millis(250)).build_lazy().unwrap();
    Cache::builder().read_timeout(Duration::from_millis(400)).build(client)
}

#[tokio::test]
async fn lease_is_ended_after_a_pause_during_its_load() {
    for result in [Ok(1), Err("the query fails")] {
        let (_node, proxy, bystander) = start_node_with_long_leases().await;
        let cache = impatient_cache(proxy.builder());
        let may_end = Arc::new(Notify::new());
        let rows: Table<u64, u64> =
            cache.table("row", TTL).loader_with(may_end.clone(), move |may_end, _| async move {
                may_end.notified().await;
                Ok(result?)
            });

        let pause = async {
            wait_until("the load has begun", async || rows.metrics().counts.loads == 1).await;
            proxy.set_traffic_rule(|_| ProxyAction::Hold);
            // This read times out, so the cache skips the node when the load ends.
            with_counting_loader(cache.table("other", TTL)).get(&7).await.unwrap();
            may_end.notify_one();
        };
        let (loaded, ()) = tokio::join!(rows.get(&7), pause);
        assert_eq!(loaded.ok(), result.ok());

        proxy.set_traffic_rule(|_| ProxyAction::Pass);
        bystander.get(&7).await.expect("the lease has ended");
    }
}

#[tokio::test]
async fn lease_is_ended_if_its_token_comes_too_late() {
    let (_node, proxy, bystander) = start_node_with_long_leases().await;
    let rows = with_counting_loader(impatient_cache(proxy.builder()).table("row", TTL));
    proxy.set_traffic_rule(|bytes| if bytes.contains(LEASE_REPLY) { ProxyAction::Hold } else { ProxyAction::Pass });
    rows.get(&7).await.unwrap();

    proxy.set_traffic_rule(|_| ProxyAction::Pass);
    bystander.get(&7).await.expect("the lease has ended");
}

#[tokio::test]
async fn lease_is_ended_if_its_token_is_lost_and_the_node_sees_no_disconnect() {
    let (_node, proxy, bystander) = start_node_with_long_leases().await;
    let cache = impatient_cache(proxy.builder().silence_max(Duration::from_millis(500)));
    let rows = with_counting_loader(cache.table("row", TTL));
    let mut loss = Some(ProxyAction::Delay(TTL));
    proxy.set_traffic_rule(move |bytes| loss.take_if(|_| bytes.contains(LEASE_REPLY)).unwrap_or(ProxyAction::Pass));

    rows.get(&7).await.unwrap();
    bystander.get(&7).await.expect("the lease has ended");
}

#[tokio::test]
async fn origin_gets_one_load_a_second_for_a_tagged_key_that_cannot_be_stored() {
    // With the last fault only the tags are out of reach.
    for fault in ["a dead node", "ACL SETUSER app -fill", "ACL SETUSER app resetkeys ~page:*"] {
        let (node, admin, proxy) = start_node_with_proxy().await;
        let cache = cache_with_own_client(proxy.builder()).await;
        let pages = with_counting_loader(cache.table("page", TTL).tags(|id| [format!("post:{id}"), "theme".into()]));
        if fault.starts_with("ACL") {
            run_command(&admin, fault).await
        } else {
            node.stop()
        }

        let keys = Vec::from_iter(0..10);
        let began = Instant::now();
        for _ in 0..50 {
            pages.get_many(&keys).await.unwrap();
        }
        let loads = pages.metrics().counts.loads;
        assert!(loads <= 10 * (1 + began.elapsed().as_secs()), "{fault}: {loads}");

        for tag in ["post:7", "theme"] {
            let before = pages.get(&7).await.unwrap();
            let _ = cache.invalidate_tags([tag]).await;
            assert!(pages.get(&7).await.unwrap() > before, "{fault}: {tag}");
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the query fails")]
struct QueryError(#[source] io::Error);

fn query_error() -> QueryError {
    QueryError(io::ErrorKind::BrokenPipe.into())
}

fn assert_caused_by_query(error: &(dyn Error + 'static)) {
    let chain = Vec::from_iter(std::iter::successors(Some(error), |&error| error.source()));
    assert!(matches!(chain[..], [.., query, root] if query.is::<QueryError>() && root.is::<io::Error>()), "{chain:?}");
}

#[tokio::test]
async fn error_of_a_loader_keeps_its_causes() {
    let cache = Cache::in_memory();
    let typed: Table<u64, u64, _> = cache.table("typed", TTL).loader(|_| async { Err(query_error()) });
    assert_caused_by_query(&typed.get(&7).await.unwrap_err());

    let boxed: Table<u64, u64, BoxError> = cache.table("boxed", TTL).loader(|_| async { Err(query_error().into()) });
    assert_caused_by_query(&boxed.get(&7).await.unwrap_err());

    let shared: Table<u64, u64, Arc<dyn Error + Send + Sync>> =
        cache.table("shared", TTL).loader(|_| async { Err(BoxError::from(query_error()).into()) });
    assert!(shared.get(&7).await.unwrap_err().source().and_then(Error::source).is_some());

    let nested: Table<u64, u64, _> =
        cache.table("nested", TTL).loader_with(boxed, |boxed, key: u64| async move { boxed.get(&key).await });
    assert_caused_by_query(&nested.get(&7).await.unwrap_err());

    let text: Table<u64, u64, String> = cache.table("text", TTL).loader(|_| async { Err("no row".to_owned()) });
    assert_eq!(text.get(&7).await.unwrap_err().to_string(), "loading failed: no row");
}

#[tokio::test]
async fn error_of_a_connection_keeps_its_causes() {
    let node = TestNode::start();
    let builder = node.client_builder().credentials(|| async { Err(query_error()) });
    assert_caused_by_query(&builder.build().await.unwrap_err());
}

#[cfg(feature = "prometheus")]
#[tokio::test]
async fn loads_show_in_a_registry_of_the_exported_library() {
    use rondache_client::{
        metrics::PrometheusCollector,
        prometheus_client::{encoding::text::encode, registry::Registry},
    };

    let cache = Cache::in_memory();
    with_counting_loader(cache.table("row", TTL)).get(&7).await.unwrap();
    let mut registry = Registry::default();
    registry.register_collector(Box::new(PrometheusCollector::default().cache("shop", move || cache.metrics())));

    let mut page = String::new();
    encode(&mut page, &registry).unwrap();
    assert!(page.lines().any(|line| line.contains("loads") && line.ends_with(" 1")), "{page}");
}
