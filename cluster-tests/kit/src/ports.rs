//! Finds free ports. A node needs five: for clients, redirects, admin, replicas and the bus, at fixed distances.

use std::{
    net::{Ipv4Addr, TcpListener, UdpSocket},
    sync::atomic::{AtomicU16, Ordering},
};

/// The offset from the client port to the redirect port.
pub const REDIRECT_OFFSET: u16 = 1000;
/// The offset from the client port to the admin port.
pub const ADMIN_OFFSET: u16 = 2000;
/// The offset from the client port to the replica port.
pub const REPLICA_OFFSET: u16 = 3000;
/// The offset from the client port to the bus port.
pub const BUS_OFFSET: u16 = 10_000;

/// The first client port to try. All ports of a node are below the system's ephemeral ports.
const FIRST_CLIENT_PORT: u16 = 20_500;
/// The number of client ports to try. It must not exceed `REDIRECT_OFFSET`, or one node's client port could be
/// another's redirect port.
const CANDIDATE_PORTS: u16 = 480;

/// Returns a free client port for which the redirect, admin, replica and bus ports are free, too. The ports are not
/// reserved: if another process takes one first, the node reports an error.
///
/// # Panics
/// If no port is free.
pub fn find_free() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);

    // Simultaneous test processes start at different ports.
    let offset = (std::process::id() * 37 % u32::from(CANDIDATE_PORTS)) as u16;
    for _ in 0..CANDIDATE_PORTS {
        let port = FIRST_CLIENT_PORT + (offset + NEXT.fetch_add(1, Ordering::Relaxed)) % CANDIDATE_PORTS;
        let is_free = |offset| TcpListener::bind((Ipv4Addr::LOCALHOST, port + offset)).is_ok();
        if [0, REDIRECT_OFFSET, ADMIN_OFFSET, REPLICA_OFFSET, BUS_OFFSET].into_iter().all(is_free)
            && UdpSocket::bind((Ipv4Addr::LOCALHOST, port + BUS_OFFSET)).is_ok()
        {
            return port;
        }
    }

    panic!("no free ports from {FIRST_CLIENT_PORT} on")
}
