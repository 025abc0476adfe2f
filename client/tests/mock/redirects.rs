//! Tests of correct and incorrect redirections.

use std::time::{Duration, Instant};

use rondache_client::{ClientError, Cmd, RequestError, cmd};

use crate::{
    client::support::{NEVER, TEST_TIMEOUT},
    mock::node::{MockAction, MockNode, is_command, listen, single_owner_slots_reply},
};

#[tokio::test]
async fn a_redirection_is_followed_and_remembered() {
    let old = listen().await;
    let new = listen().await;
    let new_addr = new.local_addr().expect("it listens");
    let old_addr = old.local_addr().expect("it listens");

    // The client knows both nodes, because each is listed with a part of the slots.
    let slots = move |first: u16| {
        let node = |port: u16| format!("*3\r\n$9\r\n127.0.0.1\r\n:{port}\r\n$1\r\nx\r\n");
        let half = |range: &str, port| format!("*3\r\n{range}{}", node(port));
        format!("*2\r\n{}{}", half(":0\r\n:16382\r\n", first), half(":16383\r\n:16383\r\n", new_addr.port()))
    };
    let old = MockNode::serve(old, move |words| match () {
        () if is_command(words, "CLUSTER") => MockAction::reply(slots(old_addr.port())),
        () => MockAction::reply(format!("-MOVED 12182 {new_addr}\r\n")),
    });
    let new = MockNode::serve(new, move |words| match () {
        () if is_command(words, "CLUSTER") => MockAction::reply(slots(old_addr.port())),
        () => MockAction::reply("$1\r\nv\r\n"),
    });

    let client = old.client_builder().build().await.expect("a topology");
    assert!(client.is_cluster());
    assert_eq!(client.get::<String>("foo").await.expect("GET"), "v");
    assert_eq!((old.command_count(), new.command_count()), (1, 1));

    assert_eq!(client.get::<String>("foo").await.expect("GET"), "v");
    assert_eq!(new.command_count(), 2);
}

#[tokio::test]
async fn nodes_that_point_at_each_other_are_given_up_on() {
    let a = listen().await;
    let b = listen().await;
    let a_addr = a.local_addr().expect("a");
    let b_addr = b.local_addr().expect("b");

    let script = move |other| {
        move |words: &[String]| {
            if is_command(words, "CLUSTER") {
                MockAction::reply(single_owner_slots_reply(a_addr))
            } else {
                MockAction::reply(format!("-MOVED 1 {other}\r\n"))
            }
        }
    };
    let a = MockNode::serve(a, script(b_addr));
    let b = MockNode::serve(b, script(a_addr));

    let client = a.client_builder().redirects_max(5).build().await.expect("a topology");
    let error = client.get::<String>("foo").await.expect_err("a loop");
    assert!(matches!(error, ClientError::Redirects { count: 5, .. }), "{error}");
    assert_eq!(a.command_count() + b.command_count(), 6);
}

#[tokio::test]
async fn a_storm_of_redirections_asks_for_the_topology_once_in_a_while() {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    let a = listen().await;
    let b = listen().await;
    let a_addr = a.local_addr().expect("a");
    let b_addr = b.local_addr().expect("b");

    let refreshes = Arc::new(AtomicUsize::new(0));
    let counter = refreshes.clone();
    let a = MockNode::serve(a, move |words| {
        if is_command(words, "CLUSTER") {
            counter.fetch_add(1, Ordering::SeqCst);
            MockAction::reply(single_owner_slots_reply(a_addr))
        } else {
            MockAction::reply(format!("-MOVED 1 {b_addr}\r\n"))
        }
    });
    let _b = MockNode::serve(b, |_| MockAction::reply("$1\r\nv\r\n"));

    let began = Instant::now();
    let client = a.client_builder().build().await.expect("a topology");
    for number in 0..500 {
        client.get::<String>(number).await.expect("GET");
    }

    // The client pauses for 100 ms after each refresh.
    let refreshes_max = 10 + began.elapsed().as_millis() as usize / 100;
    assert!(refreshes.load(Ordering::SeqCst) <= refreshes_max, "{refreshes:?} refreshes");
}

#[tokio::test]
async fn a_topology_of_unreachable_nodes_is_survived_through_an_entry() {
    let lie = std::net::SocketAddr::from(([127, 0, 0, 1], 1));
    let node = MockNode::start(move |words| {
        if is_command(words, "CLUSTER") {
            MockAction::reply(single_owner_slots_reply(lie))
        } else {
            MockAction::reply("$1\r\nv\r\n")
        }
    })
    .await;

    let client = node.client_builder().build().await.expect("a topology");
    assert_eq!(client.get::<String>("foo").await.expect("through the entry"), "v");
    // A command that was never sent can be sent to another node, even if it is not idempotent.
    assert_eq!(client.query::<String>(Cmd::new("INCR").arg("foo")).await.expect("INCR"), "v");
}

#[tokio::test]
async fn try_again_is_tried_again_until_the_deadline() {
    let refusal = "-TRYAGAIN the slot is being moved\r\n";
    let script = move |words: &[String]| {
        if is_command(words, "CLUSTER") { MockAction::Ignore } else { MockAction::reply(refusal) }
    };

    // If the deadline passes during an attempt, the call rightly ends with a timeout. Such a call shows nothing.
    for _ in 0..10 {
        let node = MockNode::start(script).await;
        let client = node.client_builder().build().await.expect("a node").with_deadline(Duration::from_millis(300));
        let error = client.cmd(Cmd::new("INCR").arg("k")).await.expect_err("never ready");
        if !matches!(error, ClientError::Timeout { .. }) && node.command_count() > 2 {
            return assert_eq!(error.code(), Some("TRYAGAIN"));
        }
    }
    panic!("no call has ended with TRYAGAIN after several attempts");
}

#[tokio::test]
async fn a_pipeline_follows_redirections_of_single_commands() {
    let a = listen().await;
    let b = listen().await;
    let a_addr = a.local_addr().expect("a");
    let b_addr = b.local_addr().expect("b");

    let a = MockNode::serve(a, move |words| match () {
        () if is_command(words, "CLUSTER") => MockAction::reply(single_owner_slots_reply(a_addr)),
        () if words.get(1).is_some_and(|key| key == "foo") => MockAction::reply(format!("-MOVED 12182 {b_addr}\r\n")),
        () => MockAction::reply("$1\r\na\r\n"),
    });
    let _b = MockNode::serve(b, |_| MockAction::reply("$1\r\nb\r\n"));

    let client = a.client_builder().build().await.expect("a topology");
    let values = client.pipeline(["x", "foo", "y"].map(cmd::get::<String>)).await.expect("all");
    assert_eq!(values, ["a", "b", "a"]);
}

#[tokio::test]
async fn pipelines_transactions_and_blocking_commands_follow_ask() {
    let old = listen().await;
    let new = listen().await;
    let old_addr = old.local_addr().expect("old");
    let new_addr = new.local_addr().expect("new");

    let old = MockNode::serve(old, move |words| match words[0].as_str() {
        "CLUSTER" => MockAction::reply(single_owner_slots_reply(old_addr)),
        "MULTI" => MockAction::reply("+OK\r\n"),
        "EXEC" => MockAction::reply("-EXECABORT discarded\r\n"),
        _ if words.iter().any(|word| word == "stays") => MockAction::reply("+old\r\n"),
        _ => MockAction::reply(format!("-ASK 12182 {new_addr}\r\n")),
    });

    let history = parking_lot::Mutex::new(String::new());
    let _new = MockNode::serve(new, move |words| {
        if is_command(words, "CLUSTER") {
            return MockAction::reply(single_owner_slots_reply(old_addr));
        }

        let mut history = history.lock();
        let reply = match words[0].as_str() {
            "ASKING" | "MULTI" => "+OK\r\n".to_owned(),
            _ if history.ends_with("ASKING ") => format!("+{}\r\n", words[1]),
            _ if history.ends_with("ASKING MULTI ") => "+QUEUED\r\n".to_owned(),
            "EXEC" if history.ends_with("ASKING MULTI GET ") => "*1\r\n+executed\r\n".to_owned(),
            _ => format!("-MOVED 12182 {old_addr}\r\n"),
        };
        history.extend([words[0].as_str(), " "]);
        MockAction::reply(reply)
    });

    let client = old.client_builder().build().await.expect("a topology");
    let values = client.pipeline(["{foo}1", "stays", "{foo}2"].map(cmd::get::<String>)).await.expect("a pipeline");
    assert_eq!(values, ["{foo}1", "old", "{foo}2"]);
    assert_eq!(client.transaction(cmd::get::<String>("foo")).await.expect("a transaction"), "executed");
    assert_eq!(client.query::<String>(Cmd::new("BLPOP").arg("foo").arg(1)).await.expect("BLPOP"), "foo");
    assert_eq!(client.get::<String>("foo").await.expect("GET"), "foo");
}

#[tokio::test]
async fn where_owners_point_at_each_other_an_entry_finds_the_way() {
    let main = listen().await;
    let a = listen().await;
    let b = listen().await;
    let main_addr = main.local_addr().expect("main");
    let a_addr = a.local_addr().expect("a");
    let b_addr = b.local_addr().expect("b");

    let slots = move || {
        let port = main_addr.port().to_string();
        let metadata = format!("%1\r\n$9\r\nmain-port\r\n${}\r\n{port}\r\n", port.len());
        let node = format!("*4\r\n$9\r\n127.0.0.1\r\n:{}\r\n$1\r\nx\r\n{metadata}", a_addr.port());
        MockAction::reply(format!("*1\r\n*3\r\n:0\r\n:16383\r\n{node}"))
    };
    let script = move |other| {
        move |words: &[String]| match is_command(words, "CLUSTER") {
            true => slots(),
            false => MockAction::reply(format!("-MOVED 12182 {other}\r\n")),
        }
    };
    let answer =
        move |words: &[String]| if is_command(words, "CLUSTER") { slots() } else { MockAction::reply("$1\r\nv\r\n") };

    let main = MockNode::serve(main, answer);
    let a = MockNode::serve(a, script(b_addr));
    let b = MockNode::serve(b, script(a_addr));

    let client = main.client_builder().build().await.expect("a topology");
    assert_eq!(client.get::<String>("foo").await.expect("GET"), "v");
    assert_eq!((a.command_count() + b.command_count(), main.command_count()), (3, 1));
}

#[tokio::test]
async fn a_pushed_change_of_the_topology_is_learnt_without_a_redirection() {
    use std::sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    };

    let a = listen().await;
    let b = listen().await;
    let a_addr = a.local_addr().expect("a");
    let b_addr = b.local_addr().expect("b");

    let has_moved = Arc::new(AtomicBool::new(false));
    let seen = has_moved.clone();
    let moves = has_moved.clone();
    let a = MockNode::serve(a, move |words| match () {
        () if is_command(words, "CLUSTER") => {
            MockAction::reply(single_owner_slots_reply(if seen.load(Ordering::SeqCst) { b_addr } else { a_addr }))
        }
        () if is_command(words, "SET") => {
            moves.store(true, Ordering::SeqCst);
            MockAction::reply("+OK\r\n>2\r\n$8\r\ntopology\r\n:7\r\n")
        }
        () => MockAction::reply("$1\r\na\r\n"),
    });
    let b = MockNode::serve(b, move |words| match () {
        () if is_command(words, "CLUSTER") => MockAction::reply(single_owner_slots_reply(b_addr)),
        () => MockAction::reply("$1\r\nb\r\n"),
    });

    let client = a.client_builder().refresh_interval(NEVER).build().await.expect("a topology");
    client.set("k", "v").await.expect("SET");
    let learnt = async {
        while client.nodes() != [Arc::from(b_addr.to_string())] {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, learnt).await.expect("the new topology");

    assert_eq!(client.get::<String>("k").await.expect("GET"), "b");
    assert_eq!((a.command_count(), b.command_count()), (1, 1));
}

#[tokio::test]
async fn a_transaction_over_several_slots_is_refused_where_nodes_do_not_divide_it() {
    let listener = listen().await;
    let addr = listener.local_addr().expect("it listens");
    let node = MockNode::serve(listener, move |words| {
        if is_command(words, "CLUSTER") {
            MockAction::reply(single_owner_slots_reply(addr))
        } else {
            MockAction::reply("+OK\r\n")
        }
    });

    let client = node.client_builder().build().await.expect("a topology");
    let error = client.transaction((cmd::set("a", 1), cmd::set("b", 1))).await.expect_err("two slots");
    assert!(matches!(error, ClientError::Request(RequestError::CrossSlot(_))), "{error}");
    assert_eq!(node.command_count(), 0);
}
