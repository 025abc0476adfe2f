//! Guarantees that tables rely on: no write runs after its caller has got the result, and no write runs in another
//! cluster.

use std::sync::Arc;

use parking_lot::Mutex;
use rondache_client::cmd;

use super::*;

#[tokio::test]
async fn write_that_may_still_arrive_is_not_reported_as_done() {
    let (_node, admin, proxy) = start_node_with_proxy().await;
    run_command(&admin, "ACL SETUSER app +@transaction").await;

    for way in ["alone", "pipeline", "transaction", "deletion"] {
        let client = proxy.builder().build().await.unwrap();
        let mut fate = ProxyAction::Late(TEST_TIMEOUT);
        proxy.set_traffic_rule(move |bytes| {
            if bytes.contains("old") { std::mem::replace(&mut fate, ProxyAction::Pass) } else { ProxyAction::Pass }
        });

        let result = match way {
            "alone" => client.set("k", "old").await,
            "pipeline" => client.pipeline((cmd::set("k", "old"), cmd::set("l", "old"))).await.map(drop),
            "transaction" => client.transaction((cmd::set("k", "old"), cmd::set("k", "old"))).await.map(drop),
            _ => client.del("old").await.map(drop),
        };
        assert!(result.is_err_and(|error| error.may_have_executed()), "{way}");
    }
}

#[tokio::test]
async fn write_that_times_out_in_the_queue_may_have_executed() {
    let (_node, admin, proxy) = start_node_with_proxy().await;
    let client = proxy.builder().build().await.unwrap();
    proxy.set_traffic_rule(|bytes| match bytes {
        _ if bytes.contains("INCR") => ProxyAction::Cut,
        _ if bytes.contains("AUTH") => ProxyAction::Hold,
        _ => ProxyAction::Pass,
    });
    client.incr("n").await.unwrap_err();
    let error = client.with_deadline(Duration::from_millis(20)).set("k", 1).await.unwrap_err();

    proxy.set_traffic_rule(|_| ProxyAction::Pass);
    wait_until("the write arrives", async || admin.get::<Option<u32>>("k").await.unwrap().is_some()).await;
    assert!(error.may_have_executed(), "{error}");
}

#[tokio::test]
async fn client_stays_with_its_cluster_while_a_member_replies() {
    let (own, own_admin, proxy) = start_node_with_proxy().await;
    let (other, other_admin, _) = start_node_with_proxy().await;
    run_command(&own_admin, "SET cluster own").await;
    run_command(&other_admin, "SET cluster other").await;
    let client = proxy.builder().seed(own.address()).deadline(TEST_TIMEOUT / 10).build().await.unwrap();

    *proxy.target.lock() = other.address();
    for _ in 0..20 {
        run_command(&own_admin, "CLIENT KILL USER app").await;
        let cluster = client.get::<String>("cluster").await;
        assert!(!cluster.is_ok_and(|cluster| cluster == "other"));
    }

    own.stop();
    wait_until("the seed's cluster is used", async || {
        client.get::<String>("cluster").await.is_ok_and(|name| name == "other")
    })
    .await;
}

#[tokio::test]
async fn new_connections_use_rotated_credentials() {
    let (_node, admin, proxy) = start_node_with_proxy().await;
    let password = Arc::new(Mutex::new(Err("the vault is sealed")));
    let vault = password.clone();
    let builder = proxy
        .builder()
        .credentials(move || std::future::ready(vault.lock().map(|word: &str| ("app".into(), word.into()))));
    assert!(builder.clone().build().await.unwrap_err().to_string().contains("the vault is sealed"));

    *password.lock() = Ok("secret");
    let client = builder.build().await.unwrap();

    run_command(&admin, "ACL SETUSER app resetpass >rotated").await;
    *password.lock() = Ok("rotated");
    run_command(&admin, "CLIENT KILL USER app").await;
    assert_eq!(client.get::<Option<u32>>("k").await.unwrap(), None);
}
