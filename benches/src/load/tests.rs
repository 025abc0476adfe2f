//! The engine against a small RESP server inside the test.

use std::io::{BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use crate::BenchError;
use crate::load::distribution::DistributionKind;
use crate::load::engine::{Engine, LoadPlan};
use crate::load::generator::{Generator, GeneratorConfig};
use crate::load::schedule::StopCondition;
use crate::load::values::{SizeRange, SizeSpread};
use crate::net::{Client, Value};

/// Replies to GET with a null, to SET with OK, to INCR with an error, and to PING by closing the connection.
fn serve_canned_replies(stream: TcpStream) -> std::io::Result<()> {
    let mut reader = BufReader::new(stream.try_clone()?);
    let mut writer = stream;
    loop {
        let Value::Array(arguments) = crate::net::read_value(&mut reader)? else {
            return Ok(());
        };
        let Some(Value::Bulk(command)) = arguments.first() else {
            return Ok(());
        };

        let reply: &[u8] = match &command[..] {
            b"GET" => b"$-1\r\n",
            b"SET" => b"+OK\r\n",
            b"HELLO" => b"%1\r\n$5\r\nproto\r\n:3\r\n",
            b"PING" => return Ok(()),
            _ => b"-OOM no room\r\n",
        };
        writer.write_all(reply)?;
    }
}

fn start_fake_server() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let addr = listener.local_addr().expect("bound");
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || serve_canned_replies(stream));
        }
    });
    addr
}

fn plan_with_fake_server(stop: StopCondition) -> LoadPlan {
    LoadPlan { addr: start_fake_server(), connections: 3, pipeline: 16, stop, resp3: false }
}

fn generator(mix: &str) -> Generator {
    Generator::new(&GeneratorConfig {
        keys: 1000,
        key_size: 16,
        value_size: SizeRange { min: 1, max: 5000 },
        value_spread: SizeSpread::Uniform,
        distribution: DistributionKind::Uniform,
        mix: mix.parse().expect("a known mix"),
        ttl: None,
        seed: 1,
    })
    .expect("a sound configuration")
}

#[test]
fn closed_loop_gets_exactly_one_reply_per_request() {
    let outcome = Engine::run(&plan_with_fake_server(StopCondition::Requests(1003)), &mut generator("set"), |_| ())
        .expect("a run");
    assert_eq!(outcome.requests, 1003);
    assert_eq!(outcome.error_count(), 0);
    assert!(outcome.latencies.max_us() > 0.0);
}

#[test]
fn nulls_and_error_replies_are_counted_by_kind() {
    let outcome = Engine::run(&plan_with_fake_server(StopCondition::Requests(500)), &mut generator("get,incr"), |_| ())
        .expect("a run");
    assert_eq!(outcome.nulls + outcome.error_count(), 500);
    assert_eq!(outcome.errors.keys().collect::<Vec<_>>(), ["OOM"]);
}

#[test]
fn hello_3_is_sent_before_the_load() {
    let mut plan = plan_with_fake_server(StopCondition::Requests(10));
    plan.resp3 = true;
    assert_eq!(Engine::run(&plan, &mut generator("get"), |_| ()).expect("a run").requests, 10);
}

#[test]
fn a_connection_that_the_server_closes_is_an_error() {
    let error = Engine::run(&plan_with_fake_server(StopCondition::Requests(10)), &mut generator("ping"), |_| ())
        .expect_err("closed");
    assert!(matches!(error, BenchError::ConnectionClosed { .. } | BenchError::Io { .. }), "{error}");
}

#[test]
fn error_of_a_housekeeping_command_includes_the_reply() {
    let mut client = Client::connect(start_fake_server()).expect("listening");
    let error = client.call_ok(&["INCR", "x"]).expect_err("refused");
    assert_eq!(error.to_string(), "INCR x was refused: OOM no room");
}
