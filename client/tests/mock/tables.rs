//! Tests of tables on a node that has only the commands of Redis.

use std::time::Duration;

use rondache_client::cache::Cache;

use crate::{
    mock::node::{MockAction, MockNode},
    tables::with_counting_loader,
};

#[tokio::test]
async fn table_is_scanned_and_deleted_where_invalidate_is_unknown() {
    let (deleted, deletions) = std::sync::mpsc::channel();
    let node = MockNode::start(move |words| match Vec::from_iter(words.iter().map(String::as_str))[..] {
        ["SCAN", "0", "MATCH", r"\a\?\:*", ..] => MockAction::reply("*2\r\n$1\r\n0\r\n*1\r\n$4\r\na?:7\r\n"),
        ["DEL", key] => {
            deleted.send(key.to_owned()).expect("the test runs");
            MockAction::reply(":1\r\n")
        }
        _ => MockAction::reply("-ERR unknown command\r\n"),
    })
    .await;

    let cache = Cache::new(node.client_builder().build().await.expect("a node"));
    with_counting_loader(cache.table("a?", Duration::MAX)).invalidate_all().await.expect("SCAN and DEL");
    assert_eq!(Vec::from_iter(deletions.try_iter()), ["a?:7"]);
}
