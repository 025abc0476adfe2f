//! Blocking commands.

use redis::Value;
use rondache_test_kit::{
    lines::{call, expect_error, receive, receive_as, send, send_and_wait_until_blocked, wait_until_blocked},
    process::NodeProcess,
    wire::Wire,
};

fn strings(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

#[test]
fn an_element_that_is_there_is_popped_at_once() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    call::<i64>(&mut client, "RPUSH b 1 2 3");
    assert_eq!(call::<Vec<String>>(&mut client, "BLPOP a b 0"), strings(&["b", "1"]));
    assert_eq!(call::<Vec<String>>(&mut client, "BRPOP a b 0"), strings(&["b", "3"]));
    assert_eq!(call::<String>(&mut client, "BLMOVE b c LEFT RIGHT 0"), "2");
    assert_eq!(call::<(String, Vec<String>)>(&mut client, "BLMPOP 0 2 b c LEFT"), ("c".to_owned(), strings(&["2"])));
}

#[test]
fn clients_are_served_in_order_of_arrival() {
    let node = NodeProcess::start_standalone(&[]);
    let mut waiting: Vec<_> = (0..3).map(|_| node.connect()).collect();
    for (already, client) in waiting.iter_mut().enumerate() {
        send_and_wait_until_blocked(&node, client, "BLPOP l 0", already);
    }
    let mut pusher = node.connect();
    assert_eq!(call::<i64>(&mut pusher, "RPUSH l 1 2"), 2);
    assert_eq!(receive_as::<Vec<String>>(&mut waiting[0]), strings(&["l", "1"]));
    assert_eq!(receive_as::<Vec<String>>(&mut waiting[1]), strings(&["l", "2"]));
    call::<i64>(&mut pusher, "RPUSH l 3");
    assert_eq!(receive_as::<Vec<String>>(&mut waiting[2]), strings(&["l", "3"]));
    assert_eq!(call::<i64>(&mut pusher, "EXISTS l"), 0);
}

#[test]
fn timeout_returns_null() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    assert_eq!(call::<Value>(&mut client, "BLPOP l 0.01"), Value::Nil);
    assert_eq!(call::<Value>(&mut client, "BLMOVE l m LEFT LEFT 0.01"), Value::Nil);
    assert_eq!(call::<Value>(&mut client, "BLMPOP 0.01 1 l LEFT"), Value::Nil);
    call::<i64>(&mut client, "RPUSH l later");
    assert_eq!(call::<i64>(&mut client, "LLEN l"), 1);
}

#[test]
fn requests_after_a_blocked_one_run_after_it() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    send(&mut client, "BLPOP l 0");
    send(&mut client, "RPUSH l mine");
    send_and_wait_until_blocked(&node, &mut client, "LLEN l", 0);
    call::<i64>(&mut node.connect(), "RPUSH l theirs");
    assert_eq!(receive_as::<Vec<String>>(&mut client), strings(&["l", "theirs"]));
    assert_eq!(receive_as::<i64>(&mut client), 1);
    assert_eq!(receive_as::<i64>(&mut client), 1);
}

#[test]
fn transaction_never_blocks_and_serves_waiting_clients_at_its_end() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    let mut waiting = node.connect();
    send_and_wait_until_blocked(&node, &mut waiting, "BLPOP l 0", 0);
    for line in ["MULTI", "RPUSH l a", "DEL l", "BLPOP l 0", "RPUSH l b"] {
        call::<Value>(&mut client, line);
    }
    let replies: Vec<Value> = call(&mut client, "EXEC");
    assert_eq!(replies, [Value::Int(1), Value::Int(1), Value::Nil, Value::Int(1)]);
    assert_eq!(receive_as::<Vec<String>>(&mut waiting), strings(&["l", "b"]));
}

#[test]
fn value_of_another_type_does_not_end_the_wait() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    let mut waiting = node.connect();
    send_and_wait_until_blocked(&node, &mut waiting, "BLPOP l 0", 0);
    for line in ["SET l text", "DEL l", "ZADD l 1 m", "DEL l", "SADD l m", "DEL l"] {
        call::<Value>(&mut client, line);
    }
    wait_until_blocked(&mut client, 1);
    call::<i64>(&mut client, "RPUSH l x");
    assert_eq!(receive_as::<Vec<String>>(&mut waiting), strings(&["l", "x"]));
}

#[test]
fn a_destination_of_another_type_is_an_error_that_keeps_the_element() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    let mut waiting = node.connect();
    call::<()>(&mut client, "SET s text");
    send_and_wait_until_blocked(&node, &mut waiting, "BRPOPLPUSH l s 0", 0);
    call::<i64>(&mut client, "RPUSH l x");
    assert!(receive(&mut waiting).expect_err("a wrong type").to_string().contains("WRONGTYPE"));
    assert_eq!(call::<Vec<String>>(&mut client, "LRANGE l 0 -1"), strings(&["x"]));
}

#[test]
fn element_passes_through_a_chain_of_blocked_moves() {
    let node = NodeProcess::start_standalone(&[]);
    let mut first = node.connect();
    let mut second = node.connect();
    let mut last = node.connect();
    send_and_wait_until_blocked(&node, &mut last, "BLPOP c 0", 0);
    send_and_wait_until_blocked(&node, &mut second, "BLMOVE b c LEFT LEFT 0", 1);
    send_and_wait_until_blocked(&node, &mut first, "BRPOPLPUSH a b 0", 2);
    call::<i64>(&mut node.connect(), "RPUSH a x");
    assert_eq!(receive_as::<String>(&mut first), "x");
    assert_eq!(receive_as::<String>(&mut second), "x");
    assert_eq!(receive_as::<Vec<String>>(&mut last), strings(&["c", "x"]));
}

#[test]
fn rename_and_swapdb_serve_waiting_clients() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    let mut waiting = node.connect();

    send_and_wait_until_blocked(&node, &mut waiting, "BLPOP l 0", 0);
    call::<i64>(&mut client, "RPUSH other x");
    call::<()>(&mut client, "RENAME other l");
    assert_eq!(receive_as::<Vec<String>>(&mut waiting), strings(&["l", "x"]));

    send_and_wait_until_blocked(&node, &mut waiting, "BLPOP l 0", 0);
    call::<()>(&mut client, "SELECT 1");
    call::<i64>(&mut client, "RPUSH l y");
    wait_until_blocked(&mut client, 1);
    call::<()>(&mut client, "SWAPDB 0 1");
    assert_eq!(receive_as::<Vec<String>>(&mut waiting), strings(&["l", "y"]));
}

#[test]
fn disconnected_client_gets_no_element() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    let mut leaving = node.connect();
    send_and_wait_until_blocked(&node, &mut leaving, "BLPOP l 0", 0);
    drop(leaving);
    wait_until_blocked(&mut client, 0);
    call::<i64>(&mut client, "RPUSH l x");
    assert_eq!(call::<i64>(&mut client, "LLEN l"), 1);
}

#[test]
fn client_unblock_ends_a_wait_as_a_timeout_or_an_error() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    let mut waiting = node.connect();
    let id: i64 = call(&mut waiting, "CLIENT ID");
    send_and_wait_until_blocked(&node, &mut waiting, "BLPOP l 0", 0);
    assert_eq!(call::<i64>(&mut client, &format!("CLIENT UNBLOCK {id}")), 1);
    assert_eq!(receive(&mut waiting), Ok(Value::Nil));
    send_and_wait_until_blocked(&node, &mut waiting, "BLPOP l 0", 0);
    assert_eq!(call::<i64>(&mut client, &format!("CLIENT UNBLOCK {id} ERROR")), 1);
    assert!(receive(&mut waiting).expect_err("an error").to_string().contains("UNBLOCKED"));
    assert_eq!(call::<i64>(&mut client, &format!("CLIENT UNBLOCK {id}")), 0);
}

#[test]
fn client_unblock_works_inside_a_transaction_on_the_same_key() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    let mut waiting = node.connect();
    let id: i64 = call(&mut waiting, "CLIENT ID");
    send_and_wait_until_blocked(&node, &mut waiting, "BLPOP l 0", 0);
    for line in ["MULTI", "LLEN l", &format!("CLIENT UNBLOCK {id}")] {
        call::<Value>(&mut client, line);
    }
    assert_eq!(call::<Vec<i64>>(&mut client, "EXEC"), [0, 1]);
    assert_eq!(receive(&mut waiting), Ok(Value::Nil));
}

#[test]
fn every_element_is_served_once_with_many_threads() {
    const PUSHER_POPPER_PAIRS: usize = 4;
    const ELEMENTS_PER_PUSHER: usize = 200;

    let node = NodeProcess::start_standalone(&[]);
    let popped: Vec<String> = std::thread::scope(|scope| {
        let poppers: Vec<_> = (0..PUSHER_POPPER_PAIRS)
            .map(|_| {
                let mut client = node.connect();
                scope.spawn(move || {
                    let pop = |_| call::<(String, String)>(&mut client, "BLPOP a b 0").1;
                    (0..ELEMENTS_PER_PUSHER).map(pop).collect::<Vec<_>>()
                })
            })
            .collect();

        for pusher in 0..PUSHER_POPPER_PAIRS {
            let mut client = node.connect();
            scope.spawn(move || {
                for element in 0..ELEMENTS_PER_PUSHER {
                    let key = if element % 2 == 0 { "a" } else { "b" };
                    call::<i64>(&mut client, &format!("RPUSH {key} {pusher}-{element}"));
                }
            });
        }
        poppers.into_iter().flat_map(|popper| popper.join().expect("a thread that ends")).collect()
    });

    let distinct: std::collections::HashSet<&String> = popped.iter().collect();
    assert_eq!(
        (popped.len(), distinct.len()),
        (PUSHER_POPPER_PAIRS * ELEMENTS_PER_PUSHER, PUSHER_POPPER_PAIRS * ELEMENTS_PER_PUSHER)
    );
}

#[test]
fn invalid_timeouts_are_refused() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    assert!(expect_error(&mut client, "BLPOP l -1").contains("timeout is negative"));
    assert!(expect_error(&mut client, "BLMPOP x 1 l LEFT").contains("timeout is not a float or out of range"));
    assert!(expect_error(&mut client, "BLMOVE a b LEFT LEFT 9223372036854775808").contains("timeout is out of range"));
}

/// Returns a client that is blocked in BLPOP, and whose next request, `ECHO 1`, is already in the node's input buffer.
/// A large unread reply delays the BLPOP until the node has received the ECHO.
fn blocked_client_with_buffered_echo(node: &mut NodeProcess) -> Wire {
    let mut wire = node.connect_raw();
    let mut other = node.connect_raw();
    other.query(&["SET", "big", &"v".repeat(16 << 20)]);
    wire.send("GET big|BLPOP jobs 0");
    wire.transport().peek(&mut [0]).expect("the start of the reply");
    wire.send("ECHO 1");
    // The three requests have 75 bytes.
    node.wait_until("reads ahead", |_| other.query_text("CLIENT LIST").contains(" tot-net-in=75 "));
    wire.reply().expect("the value");
    wait_until_blocked(&mut node.connect(), 1);
    wire
}

#[test]
fn client_that_ends_after_the_node_has_read_ahead_pops_nothing() {
    let mut node = NodeProcess::start_standalone(&[]);
    drop(blocked_client_with_buffered_echo(&mut node));
    wait_until_blocked(&mut node.connect(), 0);
    node.connect_raw().assert_reply("RPUSH jobs a|LLEN jobs", ":1|:1|");
}

#[test]
fn input_of_a_blocked_client_follows_what_was_read_ahead() {
    let mut node = NodeProcess::start_standalone(&[]);
    let mut wire = blocked_client_with_buffered_echo(&mut node);
    wire.send("ECHO 2");
    node.connect_raw().assert_reply("RPUSH jobs a", ":1|");
    wire.expect("*2|$4|jobs|$1|a|$1|1|$1|2|");
}
