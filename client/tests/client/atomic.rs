//! Tests of transactions, watched keys and atomic updates, with a real node.

use rondache_client::{ClientError, Cmd, Expiry, RequestError, cmd};
use tokio::task::JoinSet;

use crate::client::support::TestNode;

#[tokio::test]
async fn a_transaction_returns_each_commands_own_result() {
    let node = TestNode::start();
    let client = node.client().await;
    let commands = (cmd::set("k", "v"), cmd::lpush("k", "x"), cmd::incr("{k}n"));
    let (set, pushed, sum) = client.transaction_each(commands.clone()).await.expect("EXEC");
    assert!(set.is_ok());
    assert_eq!(pushed.expect_err("a string").code(), Some("WRONGTYPE"));
    assert_eq!(sum.expect("INCR"), 1);
    assert_eq!(client.transaction(commands).await.expect_err("LPUSH").code(), Some("WRONGTYPE"));
    assert_eq!(client.get::<i64>("{k}n").await.expect("GET"), 2);
}

#[tokio::test]
async fn a_refused_transaction_changes_nothing_and_says_why() {
    let node = TestNode::start();
    let client = node.client().await;
    let error = client.transaction((cmd::set("k", "v"), Cmd::new("SET").arg("k"))).await.expect_err("wrong arity");
    assert!(error.to_string().contains("wrong number of arguments"), "{error}");
    assert_eq!(client.get::<Option<String>>("k").await.expect("GET"), None);
    let error = client.transaction(Cmd::new("RENAME").arg("a").arg("b")).await.expect_err("two slots");
    assert!(matches!(error, ClientError::Request(RequestError::CrossSlot(_))), "{error}");
    assert_eq!(client.transaction(Vec::<Cmd>::new()).await.expect("nothing to do"), []);
}

#[tokio::test]
async fn commands_are_nested_in_any_way() {
    let node = TestNode::start();
    let client = node.client().await;
    let commands = (
        [cmd::incr("a"), cmd::incr("a")],
        Some(cmd::incr("a")),
        None::<Cmd>,
        (cmd::get::<i64>("a"), Cmd::new("GET").arg("a").returning::<String>()),
    );
    let replies = client.pipeline(commands).await.expect("all");
    assert_eq!(replies, (vec![1, 2], Some(3), None, (3, "3".to_owned())));
}

#[tokio::test]
async fn a_transaction_on_watched_keys_runs_only_if_nobody_changed_them() {
    let node = TestNode::start();
    let client = node.client().await;
    client.set("{k}1", 1).await.expect("SET");

    let watch = client.watch(["{k}1", "{k}2"]).await.expect("WATCH");
    assert_eq!(watch.read(cmd::get::<i64>("{k}1")).await.expect("GET"), 1);
    assert_eq!(watch.transaction(cmd::incr("{k}1")).await.expect("EXEC"), Some(2));

    // The second watch reuses the connection of the first.
    let watch = client.watch(["{k}1", "{k}2"]).await.expect("WATCH");
    client.set("{k}2", "changed").await.expect("SET");
    assert_eq!(watch.transaction(cmd::incr("{k}1")).await.expect("EXEC"), None);
    assert_eq!(client.get::<i64>("{k}1").await.expect("GET"), 2);

    let watch = client.watch("{k}1").await.expect("WATCH");
    let error = watch.transaction(cmd::incr("other")).await.expect_err("another slot");
    assert!(matches!(error, ClientError::Request(RequestError::CrossSlot(_))), "{error}");
}

#[tokio::test]
async fn a_transaction_over_several_slots_returns_its_replies_in_order() {
    let node = TestNode::start();
    let client = node.client().await;
    let commands =
        (cmd::mset([("a", 1), ("b", 2)]), cmd::incr("b"), cmd::rpush("l", "x"), cmd::mget::<i64>(["b", "a"]));
    let replies = client.transaction(commands).await.expect("EXEC");
    assert_eq!(replies, ((), 3, 1, vec![Some(3), Some(1)]));
}

#[tokio::test]
async fn a_watch_does_not_survive_its_connection() {
    let node = TestNode::start();
    let client = node.client().await;
    client.set("k", 1).await.expect("SET");
    let watch = client.watch("k").await.expect("WATCH");
    client.cmd(Cmd::new("CLIENT").arg("KILL").arg("SKIPME").arg("yes")).await.expect("CLIENT KILL");
    // Use a new client: the first client's multiplexed connection was killed, too, and a write on it would not be
    // retried.
    node.client().await.set("k", 5).await.expect("SET");
    // The transaction must not run. If the client reconnected, it would run without the WATCH and miss the change.
    assert!(!matches!(watch.transaction(cmd::incr("k")).await, Ok(Some(_))));
    assert_eq!(client.get::<i64>("k").await.expect("GET"), 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_update_is_lost_among_many() {
    const TASKS: u32 = 16;
    const UPDATES: u32 = 25;
    let node = TestNode::start();
    let client = node.client().await;

    let mut tasks = JoinSet::new();
    for _ in 0..TASKS {
        let client = client.clone();
        tasks.spawn(async move {
            for _ in 0..UPDATES {
                let add = |count: Option<u32>| Some(count.unwrap_or(0) + 1);
                client.update("count", Expiry::Never, add).await.expect("an update");
            }
        });
    }
    while let Some(done) = tasks.join_next().await {
        done.expect("a task ended well");
    }

    assert_eq!(client.get::<u32>("count").await.expect("GET"), TASKS * UPDATES);
}

#[tokio::test]
async fn a_value_is_replaced_only_if_it_is_the_expected_one() {
    let node = TestNode::start();
    let client = node.client().await;
    client.set("k", "old").await.expect("SET");
    assert!(!client.compare_and_set("k", "other", "new", Expiry::Never).await.expect("SET IFEQ"));
    assert!(client.compare_and_set("k", "old", "new", Expiry::Never).await.expect("SET IFEQ"));
    assert!(!client.compare_and_set("none", "old", "new", Expiry::Never).await.expect("SET IFEQ"));
    assert_eq!(client.get::<String>("k").await.expect("GET"), "new");
    let unchanged = client.update("k", Expiry::Never, |_: Option<String>| None::<String>).await.expect("a GET");
    assert_eq!(unchanged, None);
}
