//! One of three nodes is cut off under `partition-policy majority`. It refuses writes, and the other two continue.
//! After the cut all of them agree again.

use std::{
    io,
    time::{Duration, Instant},
};

use rondache_test_kit::{
    ports::REDIRECT_OFFSET,
    process::{NodeProcess, SETTLE_TIMEOUT, wait_agreed},
};

use super::isolation::{ask_from_within, start};
use crate::{
    netns::Network,
    wire::{Conn, WireError},
};

const KEYS: u64 = 200;
/// The machine that is cut off.
const CUT: usize = 2;

/// The result.
#[derive(Debug)]
pub struct Report {
    /// The isolated node's reply to a write to a slot that it owns.
    pub write_there: String,
    /// Its reply to a read of the same key, which was written before.
    pub read_there: String,
    /// Keys for which the majority refused a new value.
    pub refused_remotely: Vec<String>,
    /// Keys whose final value, read through the isolated node, differs from that of the majority.
    pub differences: Vec<String>,
    /// That node's reply to a write at the end.
    pub write_afterwards: String,
}

/// Runs the scenario.
///
/// # Errors
/// The namespaces cannot be created, or a node that should reply does not.
pub async fn run() -> Result<Report, WireError> {
    let network = Network::new(3)?;
    let mut nodes = tokio::task::block_in_place(|| start(&network, 3, &["--partition-policy", "majority"]));
    let mut conn = Conn::open(nodes[0].addr()).await?;
    for index in 0..KEYS {
        conn.call(&[b"SET", key(index).as_bytes(), b"before"]).await?;
    }
    let owned = a_key_of(&nodes[CUT]).await?;
    network.pull_cable(CUT)?;
    await_minority(&network)?;
    let write_there = ask(&network, &format!("SET {owned} there"))?;
    let read_there = ask(&network, &format!("GET {owned}"))?;
    let mut refused_remotely = Vec::new();
    for index in 0..KEYS {
        let key = key(index);
        if let Err(error) = conn.call(&[b"SET", key.as_bytes(), b"majority"]).await {
            refused_remotely.push(format!("{key}: {error}"));
        }
    }
    network.plug_cable(CUT)?;
    tokio::task::block_in_place(|| wait_agreed(&mut nodes));
    let mut conn = Conn::open(nodes[CUT].addr()).await?;
    let mut differences = Vec::new();
    for index in 0..KEYS {
        let reply = conn.call(&[b"GET", key(index).as_bytes()]).await?;
        if reply.as_bytes() != Some(b"majority") {
            differences.push(format!("{}: {reply:?}", key(index)));
        }
    }
    let write_afterwards = ask(&network, &format!("SET {owned} afterwards"))?;
    Ok(Report { write_there, read_there, refused_remotely, differences, write_afterwards })
}

pub(super) fn key(index: u64) -> String {
    format!("key:{index}")
}

/// A key that the node owns, because its redirect port accepts it.
pub(super) async fn a_key_of(node: &NodeProcess) -> Result<String, WireError> {
    let mut addr = node.addr();
    addr.set_port(addr.port() + REDIRECT_OFFSET);
    let mut conn = Conn::open(addr).await?;
    for key in (0..KEYS).map(key) {
        match conn.call(&[b"GET", key.as_bytes()]).await {
            Ok(_) => return Ok(key),
            Err(WireError::Refused(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Err(io::Error::other("the node owns none of the keys").into())
}

/// Waits until the isolated node has noticed that it has no quorum.
fn await_minority(network: &Network) -> io::Result<()> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    while !ask(network, "INFO cluster")?.contains("cluster_has_majority:0") {
        if Instant::now() > deadline {
            return Err(io::Error::other("the node that is cut off still sees a majority"));
        }
        std::thread::park_timeout(Duration::from_millis(50));
    }
    Ok(())
}

fn ask(network: &Network, command: &str) -> io::Result<String> {
    Ok(ask_from_within(network, CUT, &format!("{command}\n"))?.trim().to_owned())
}
