//! Sends commands through redis-rs. Each command is given as one line of text, such as `SET key value`.

use std::time::Instant;

use redis::{Cmd, Connection, FromRedisValue, RedisResult, Value};

use crate::{TEST_TIMEOUT, process::NodeProcess};

fn parse(line: &str) -> Cmd {
    let mut words = line.split(' ');
    let mut command = redis::cmd(words.next().unwrap_or_default());
    words.for_each(|word| {
        command.arg(word);
    });
    command
}

/// Runs a command whose words are separated by spaces.
pub fn call<T: FromRedisValue>(connection: &mut Connection, line: &str) -> T {
    parse(line).query(connection).unwrap_or_else(|error| panic!("{line}: {error}"))
}

/// As [`call`], for a command that may fail.
///
/// # Errors
/// The reply is an error, or cannot be converted to `T`.
pub fn try_call<T: FromRedisValue>(connection: &mut Connection, line: &str) -> RedisResult<T> {
    parse(line).query(connection)
}

/// The error that a command returns.
pub fn expect_error(connection: &mut Connection, line: &str) -> String {
    parse(line).query::<Value>(connection).expect_err(line).to_string()
}

/// Sends a command without waiting for its reply.
pub fn send(connection: &mut Connection, line: &str) {
    connection.send_packed_command(&parse(line).get_packed_command()).expect(line);
}

/// The next reply.
pub fn receive(connection: &mut Connection) -> RedisResult<Value> {
    connection.recv_response().and_then(Value::extract_error)
}

/// The next reply, read as `T`.
pub fn receive_as<T: FromRedisValue>(connection: &mut Connection) -> T {
    let value = receive(connection).expect("a reply that is no error");
    T::from_redis_value(value).expect("a reply of the expected type")
}

/// Sends a blocking command, and returns when it is blocked. `already` is the number of clients that were blocked
/// before.
pub fn send_and_wait_until_blocked(node: &NodeProcess, connection: &mut Connection, line: &str, already: usize) {
    send(connection, line);
    wait_until_blocked(&mut node.connect(), already + 1);
}

/// Returns when `count` clients are blocked.
pub fn wait_until_blocked(connection: &mut Connection, count: usize) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let clients: String = call(connection, "CLIENT LIST");
        if clients.matches("flags=b").count() == count {
            return;
        }
        assert!(Instant::now() < deadline, "not {count} clients are blocked: {clients}");
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
}
