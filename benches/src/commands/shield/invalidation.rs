//! Measures how much INVALIDATE delays other clients.

use std::time::{Duration, Instant};

use super::cache::CacheServers;
use super::server_error;
use crate::error::Result;
use crate::net::Client;
use crate::output::{Cell, Table, print_note};
use crate::proc::ServerSpec;

/// One key in this many has the prefix that INVALIDATE deletes.
const INVALIDATED_ONE_IN: u64 = 100;
const KEYS_PER_REQUEST: u64 = 1000;
const BASELINE_DURATION: Duration = Duration::from_secs(5);

/// Fills three nodes, and times GETs at one of them before, during and after an INVALIDATE at another.
pub(super) fn measure(spec: &ServerSpec, keys: u64) -> Result<Table> {
    let cache = CacheServers::start(spec, "")?;
    let mut client = cache.client()?;

    print_note(&format!("Storing {keys} keys"));
    for first in (0..keys).step_by(KEYS_PER_REQUEST as usize) {
        let pair = |id: u64| format!(" {}:{id} v", if id.is_multiple_of(INVALIDATED_ONE_IN) { "gone" } else { "kept" });
        let request = format!("MSET{}\r\n", String::from_iter((first..keys.min(first + KEYS_PER_REQUEST)).map(pair)));
        client.pipeline(request.as_bytes(), 1, |_| {})?;
    }

    let mut table =
        Table::new(format!("INVALIDATE among {keys} keys"), &["", "seconds", "deleted", "GET p50 µs", "p99 µs"]);
    for (phase, request) in [("before", None), ("during", Some(["INVALIDATE", "gone:"])), ("after", None)] {
        let mut other = Client::connect(([127, 0, 0, 1], cache.ports()[1]).into())?;
        let began = Instant::now();
        let invalidation = request.map(|request| std::thread::spawn(move || other.call_ok(&request)));

        let mut times_us = Vec::new();
        while invalidation.as_ref().map_or(began.elapsed() < BASELINE_DURATION, |thread| !thread.is_finished()) {
            let key = format!("kept:{}", fastrand::u64(..keys));
            let asked = Instant::now();
            client.call_ok(&["GET", &key])?;
            times_us.push(asked.elapsed().as_micros() as u64);
        }

        let reply = invalidation
            .map(|thread| thread.join().map_err(|_| server_error("the generator", "a thread has panicked"))?);
        let deleted = reply.transpose()?.map(|reply| reply.to_text()).unwrap_or_default();

        times_us.sort_unstable();
        let percentile = |percent: usize| times_us.get(times_us.len() * percent / 100).copied().unwrap_or(0).into();
        let seconds = Cell::Number(began.elapsed().as_secs_f64(), 1);
        table.push_row(vec![phase.into(), seconds, deleted.into(), percentile(50), percentile(99)]);
    }
    Ok(table)
}
