//! Tests of connections that break, stall, or return malformed data.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use rondache_client::{BusyLimit, ClientError, Cmd, LinkError, WhenBusy};

use crate::{
    client::support::{NEVER, TEST_TIMEOUT},
    mock::node::{MockAction, MockNode, is_command},
};

/// Reacts with `bad` to the first `count` commands, and with `good` to the others.
fn misbehave_at_first(
    count: usize,
    bad: impl Fn() -> MockAction,
    good: impl Fn() -> MockAction,
) -> impl Fn(&[String]) -> MockAction {
    let asked = AtomicUsize::new(0);
    move |words| {
        if words.first().is_some_and(|word| word == "CLUSTER") {
            MockAction::Ignore
        } else if asked.fetch_add(1, Ordering::SeqCst) < count {
            bad()
        } else {
            good()
        }
    }
}

#[tokio::test]
async fn what_may_be_repeated_survives_a_lost_connection() {
    let node = MockNode::start(misbehave_at_first(3, || MockAction::Close, || MockAction::reply("$1\r\nv\r\n"))).await;
    let client = node.client_builder().build().await.expect("a node");
    assert_eq!(client.get::<String>("k").await.expect("GET"), "v");
    assert_eq!(node.command_count(), 4);
}

#[tokio::test]
async fn what_may_not_be_repeated_is_told_to_be_uncertain() {
    let node = MockNode::start(misbehave_at_first(1, || MockAction::Close, || MockAction::reply(":1\r\n"))).await;
    let client = node.client_builder().build().await.expect("a node");
    let error = client.incr("k").await.expect_err("lost");
    assert!(matches!(error, ClientError::MaybeExecuted { reason: LinkError::ClosedByPeer, .. }), "{error}");
    assert!(error.may_have_executed() && !error.is_retry_safe());
    assert_eq!(node.command_count(), 1);
    assert_eq!(client.incr("k").await.expect("a new connection"), 1);
}

#[tokio::test]
async fn a_half_written_reply_is_no_reply() {
    let cut = || MockAction::ReplyAndClose("$10\r\nhalf".to_owned());
    let node = MockNode::start(misbehave_at_first(1, cut, || MockAction::reply("$4\r\nfull\r\n"))).await;
    let client = node.client_builder().build().await.expect("a node");
    assert_eq!(client.get::<String>("k").await.expect("GET"), "full");
}

#[tokio::test]
async fn nonsense_on_the_wire_ends_the_connection_and_nothing_else() {
    for nonsense in
        ["hello\r\n", "$x\r\n", "*-5\r\n", "$99999999999999\r\n", "$3\r\nabcd\r\n", ":1\r\n:2\r\n", "*?\r\n"]
    {
        let node =
            MockNode::start(misbehave_at_first(1, move || MockAction::reply(nonsense), || MockAction::reply(":7\r\n")))
                .await;
        let client = node.client_builder().build().await.expect("a node");

        let _ = client.cmd(Cmd::new("INCR").arg("k")).await;
        let mut reply = client.query::<i64>(Cmd::new("STRLEN").arg("k")).await;
        if reply.is_err() {
            // Try once more: the rest of the malformed data may have made the previous call fail.
            reply = client.query(Cmd::new("STRLEN").arg("k")).await;
        }
        assert_eq!(reply.expect("a new connection"), 7, "{nonsense:?}");
    }
}

#[tokio::test]
async fn a_reply_of_another_type_is_an_error_of_the_call_alone() {
    let node = MockNode::start(misbehave_at_first(
        1,
        || MockAction::reply("*2\r\n:1\r\n:2\r\n"),
        || MockAction::reply("$1\r\nv\r\n"),
    ))
    .await;
    let client = node.client_builder().build().await.expect("a node");
    let error = client.get::<String>("k").await.expect_err("an array");
    assert!(matches!(error, ClientError::Convert(_)), "{error}");
    assert_eq!(client.get::<String>("k").await.expect("GET"), "v");
}

#[tokio::test]
async fn a_silent_node_costs_no_more_than_the_deadline() {
    let node = MockNode::start(|_| MockAction::Ignore).await;
    let builder = node.client_builder().attempt_timeout(NEVER).silence_max(NEVER).keepalive(NEVER);
    let client = builder.deadline(Duration::from_millis(200)).build().await.expect("a node");

    let ended = tokio::time::timeout(TEST_TIMEOUT, client.incr("k")).await;
    let error = ended.expect("the deadline ends the call").expect_err("silence");
    assert!(matches!(error, ClientError::Timeout { sent: true, .. }), "{error}");
}

#[tokio::test]
async fn a_silent_attempt_is_repeated_if_that_is_safe() {
    let node = MockNode::start(misbehave_at_first(
        1,
        || MockAction::Ignore,
        || MockAction::ReplyAndClose("$1\r\nv\r\n".into()),
    ))
    .await;
    let client = node.client_builder().attempt_timeout(Duration::from_secs(2)).build().await.expect("a node");

    // The node ignores the first attempt, so the client matches the second attempt's reply to the abandoned first one.
    // The node then closes the connection, and the third attempt succeeds on a new connection.
    assert_eq!(client.get::<String>("k").await.expect("GET"), "v");
    assert_eq!(node.command_count(), 3);
}

#[tokio::test]
async fn a_connection_that_stays_silent_is_replaced() {
    let node = MockNode::start(misbehave_at_first(1, || MockAction::Ignore, || MockAction::reply(":1\r\n"))).await;
    let client = node.client_builder().silence_max(Duration::from_millis(100)).build().await.expect("a node");
    let error = client.incr("k").await.expect_err("silence");
    assert!(matches!(error, ClientError::MaybeExecuted { reason: LinkError::Silent(_), .. }), "{error}");
    assert_eq!(client.incr("k").await.expect("a new connection"), 1);
}

#[tokio::test]
async fn a_full_queue_is_an_error_or_a_wait() {
    let node = MockNode::start(|_| MockAction::Ignore).await;
    let builder = node.client_builder().in_flight_max(2).deadline(Duration::from_millis(150));
    let client = builder.clone().build().await.expect("a node");
    let calls = || async { tokio::join!(client.incr("a"), client.incr("b"), client.incr("c")) };
    let (a, b, c) = calls().await;
    assert!(matches!((a, b), (Err(ClientError::Timeout { .. }), Err(ClientError::Timeout { .. }))));
    assert!(matches!(c, Err(ClientError::Busy { limit: BusyLimit::InFlight(2), .. })), "{c:?}");
    let client = builder.when_busy(WhenBusy::Wait).build().await.expect("a node");
    let started = Instant::now();
    let (_, _, c) = tokio::join!(client.incr("a"), client.incr("b"), client.incr("c"));
    assert!(matches!(c, Err(ClientError::Busy { .. })), "{c:?}");
    assert!(started.elapsed() >= Duration::from_millis(140), "it waited: {:?}", started.elapsed());
}

#[tokio::test]
async fn many_tasks_survive_a_node_that_closes_every_tenth_time() {
    let asked = AtomicUsize::new(0);
    let node = MockNode::start(move |words| match words.first().map(String::as_str) {
        Some("CLUSTER") => MockAction::Ignore,
        _ if asked.fetch_add(1, Ordering::SeqCst).is_multiple_of(10) => MockAction::Close,
        _ => MockAction::reply(format!("${}\r\n{}\r\n", words[1].len(), words[1])),
    })
    .await;
    let client = Arc::new(node.client_builder().build().await.expect("a node"));

    let mut tasks = tokio::task::JoinSet::new();
    for task in 0..8 {
        let client = client.clone();
        tasks.spawn(async move {
            for step in 0..20 {
                let key = format!("{task}-{step}");
                assert_eq!(client.get::<String>(&key).await.expect("GET"), key);
            }
        });
    }

    while let Some(done) = tasks.join_next().await {
        done.expect("every reply was its own");
    }
}

#[tokio::test]
async fn blocked_call_ends_when_its_node_is_silent() {
    let node = MockNode::start(|_| MockAction::Ignore).await;
    let brief = Duration::from_millis(200);
    let client = node.client_builder().keepalive(brief).silence_max(brief).build().await.expect("a node");
    let error = client.blpop::<String>("jobs", Duration::from_secs(20)).await.expect_err("no reply");
    assert!(matches!(error, ClientError::MaybeExecuted { reason: LinkError::Silent(_), .. }), "{error}");
}

#[tokio::test]
async fn invalidate_outlasts_silence_max_only_while_its_node_replies_to_ping() {
    let pings = AtomicUsize::new(0);
    let node = MockNode::start(move |words| {
        let replies = is_command(words, "PING") && pings.fetch_add(1, Ordering::SeqCst) < 2;
        if replies { MockAction::reply("+PONG\r\n") } else { MockAction::Ignore }
    })
    .await;
    let builder = node.client_builder().silence_max(Duration::from_millis(200)).deadline(Duration::from_secs(60));
    let client = builder.build().await.expect("a node");
    let error = client.cmd(Cmd::new("INVALIDATE").arg("user:")).await.expect_err("no reply");
    assert!(matches!(error, ClientError::MaybeExecuted { reason: LinkError::Silent(_), .. }), "{error}");
    assert!(node.command_count() > 2, "the call has ended before the node stopped replying");
}
