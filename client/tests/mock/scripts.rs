//! Tests of scripts that the node does not have yet.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use rondache_client::Script;

use crate::mock::node::{MockAction, MockNode};

const SCRIPT_SOURCE: &str = "return redis.call('INCRBY', KEYS[1], ARGV[1])";

#[tokio::test]
async fn a_script_is_called_by_its_digest_and_its_text_is_sent_only_where_it_is_missing() {
    let is_known = Arc::<AtomicBool>::default();
    let known = is_known.clone();
    let node = MockNode::start(move |words| {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        match words[..] {
            ["SCRIPT", "LOAD", SCRIPT_SOURCE] => MockAction::reply("$4\r\nabcd\r\n"),
            ["EVALSHA", "abcd", "1", "k", "5"] if known.load(Ordering::SeqCst) => MockAction::reply(":10\r\n"),
            ["EVALSHA", ..] => MockAction::reply("-NOSCRIPT No matching script.\r\n"),
            ["EVAL", SCRIPT_SOURCE, "1", "k", "5"] => {
                known.store(true, Ordering::SeqCst);
                MockAction::reply(":5\r\n")
            }
            _ => MockAction::Ignore,
        }
    })
    .await;
    let client = node.client_builder().build().await.expect("a node");
    let script = Script::new(SCRIPT_SOURCE);

    assert_eq!(client.run_script::<i64>(&script, "k", 5).await.expect("EVAL"), 5);
    assert_eq!(node.command_count(), 3);

    assert_eq!(client.run_script::<i64>(&script, "k", 5).await.expect("EVALSHA"), 10);
    assert_eq!(node.command_count(), 4);
}
