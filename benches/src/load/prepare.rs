//! Brings a server into the state that a load expects.

use crate::error::{BenchError, Result};
use crate::load::engine::{Engine, LoadPlan};
use crate::load::generator::{Generator, GeneratorConfig, push_xadd};
use crate::load::operation::Mix;
use crate::load::operation::Operation;
use crate::load::outcome::Outcome;
use crate::load::schedule::StopCondition;
use crate::net::Client;
use crate::net::encode::push_request;

/// Elements in the list that LRANGE reads.
pub const LIST_ELEMENTS: usize = 10_000;
/// Unread entries in the stream that consumers read. Its ids count from 1.
pub const UNREAD_STREAM_ENTRIES: u64 = 200_000;
/// Stream entries that are read but not acknowledged before the run. The XACKs then lag this far behind the reads, so
/// none names an entry whose XREADGROUP is still in flight on another connection.
const PENDING_ENTRIES: u64 = 10_000;
const RATE_LIMITER_SCRIPT: &str = "local n = redis.call('INCR', KEYS[1]) redis.call('EXPIRE', KEYS[1], ARGV[1], 'NX') \
    return {n, redis.call('PTTL', KEYS[1])}";
pub(super) const RATE_LIMITER_SHA: &[u8] = b"98e5a2fe5f91cb789bc8ed12358439f0308b8aa7";
const COLLECTION_KEYS: [&str; 6] = ["mylist", "myhash", "myset", "myzset", "mystream", "myqueue"];

/// Bytes of values that a fill has in flight on a connection.
const FILL_IN_FLIGHT_BYTES_MAX: u64 = 256 << 10;

/// SETs every key of the keyspace once.
///
/// # Errors
/// The load fails, or the server returns an error reply: a partly filled server would skew every figure.
pub fn fill(plan: &LoadPlan, config: &GeneratorConfig, on_progress: impl FnMut(u64)) -> Result<Outcome> {
    let pipeline = (FILL_IN_FLIGHT_BYTES_MAX / config.value_size.max.max(1) as u64).clamp(1, plan.pipeline.max(64));
    let plan = LoadPlan { pipeline, stop: StopCondition::Requests(config.keys), ..plan.clone() };
    let outcome = Engine::run(&plan, &mut Generator::for_filling(config)?, on_progress)?;
    if outcome.error_count() > 0 {
        return Err(BenchError::Refused { command: "SET while filling".to_owned(), reply: outcome.errors_text() });
    }
    Ok(outcome)
}

/// Deletes the collections of earlier loads and creates the list, stream and script that `mix` needs.
///
/// # Errors
/// [`BenchError::Refused`] when the server refuses a command, or the connection's error.
pub fn reset_collections(client: &mut Client, mix: &Mix, config: &GeneratorConfig) -> Result<()> {
    for name in COLLECTION_KEYS {
        client.call_ok(&["DEL", name])?;
    }

    if mix.operations().any(|operation| matches!(operation, Operation::Lrange(_))) {
        let value = "x".repeat(config.value_size.max);
        let mut request = Vec::new();
        const BATCH: usize = 100;
        for _ in 0..LIST_ELEMENTS / BATCH {
            let mut arguments: Vec<&[u8]> = vec![b"RPUSH", b"mylist"];
            arguments.resize(2 + BATCH, value.as_bytes());
            request.clear();
            push_request(&mut request, &arguments);
            client.pipeline(&request, 1, |_| ())?;
        }
    }

    if mix.operations().any(|operation| matches!(operation, Operation::Xrange(_) | Operation::Consume)) {
        fill_consumer_stream(client)?;
    }
    if mix.operations().any(|operation| operation == Operation::Limiter) {
        client.call_ok(&["SCRIPT", "LOAD", RATE_LIMITER_SCRIPT])?;
    }
    Ok(())
}

fn fill_consumer_stream(client: &mut Client) -> Result<()> {
    const BATCH: usize = 1000;
    for first in (1..=PENDING_ENTRIES + UNREAD_STREAM_ENTRIES).step_by(BATCH) {
        let mut requests = Vec::new();
        (first..).take(BATCH).for_each(|id| push_xadd(&mut requests, b"myqueue", id.to_string().as_bytes()));
        client.pipeline(&requests, BATCH, |_| ())?;
    }
    client.call_ok(&["XGROUP", "CREATE", "myqueue", "g", "0"])?;
    let count = PENDING_ENTRIES.to_string();
    client.call_ok(&["XREADGROUP", "GROUP", "g", "c", "COUNT", &count, "STREAMS", "myqueue", ">"])?;
    Ok(())
}
