//! Scenarios such as a node's death or a rolling restart. Each returns a report, which the caller checks or prints.

pub mod blackout;
pub mod change;
pub mod death;
pub mod machines;
pub mod parted;
pub mod registers;
pub mod renumbering;
pub mod restart;
pub mod saturation;
pub mod seed_name;
pub mod stall;
pub mod survivor;
pub mod waiters;

use std::{io, time::Duration};

use rondache_test_kit::process::NodeProcess;

use crate::wire::{Conn, WireError};

/// Sleeps. Use it only where the duration itself matters, such as the length of a partition, not to wait for an event.
async fn let_time_pass(time: Duration) {
    tokio::time::sleep(time).await;
}

fn key(index: u64) -> String {
    format!("key:{index}")
}

/// Finds a key that the node owns, by trying keys at its redirect port.
async fn find_key_owned_by(node: &NodeProcess) -> Result<String, WireError> {
    let mut conn = Conn::open(node.redirect_addr()).await?;
    for key in (0..200).map(key) {
        match conn.call(&[b"GET", key.as_bytes()]).await {
            Ok(_) => return Ok(key),
            Err(WireError::Refused(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Err(io::Error::other("the node owns none of the keys").into())
}
