//! A cluster that clients can reach in every mode, whichever of its nodes are running.

use std::{
    io::Write,
    net::{Ipv4Addr, SocketAddr},
    process::{Child, Command},
};

use rondache_test_kit::{
    ports::{self, ADMIN_OFFSET, REDIRECT_OFFSET},
    process::{NodeProcess, wait_until_slot_tables_agree},
    wire::Wire,
};
use tempfile::NamedTempFile;

use super::driver::Mode;

// These offsets from a client port avoid the ranges that the test kit assigns.
const SENTINEL_OFFSET: u16 = 500;
const BALANCER_OFFSET: u16 = 1500;

/// For tests that share the cores with others: a slow node must not count as dead.
pub(super) const PATIENCE: &str = "--suspicion-timeout=4s";

#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    Join,
    Leave(Target),
    Kill(Target),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Target {
    /// The node that the sentinel ports name. Their clients must reconnect.
    Master,
    /// The oldest other node. Those clients keep their connections, and so their local copies.
    Other,
}

/// Up to four nodes at fixed addresses, with sentinel ports and a load balancer.
pub(super) struct Cluster {
    ports: [u16; 4],
    settings: &'static [&'static str],
    running: Vec<NodeProcess>,
    balancer: LoadBalancer,
}

impl Cluster {
    /// Starts three nodes.
    pub(super) fn start(settings: &'static [&'static str]) -> Self {
        let ports = [(); 4].map(|()| ports::find_free());
        let mut cluster = Self { ports, settings, running: Vec::new(), balancer: LoadBalancer::start(&ports) };

        (0..3).for_each(|_| cluster.start_node());
        wait_until_slot_tables_agree(&mut cluster.running);
        cluster
    }

    /// The addresses that a client in this mode is given.
    pub(super) fn addrs(&self, mode: Mode) -> Vec<SocketAddr> {
        match mode {
            Mode::Plain | Mode::PlainWithDefaults => vec![self.balancer.addr],
            Mode::Cluster => self.ports.map(|port| local_addr(port + REDIRECT_OFFSET)).to_vec(),
            Mode::Sentinel => self.ports.map(|port| local_addr(port + SENTINEL_OFFSET)).to_vec(),
        }
    }

    /// Returns when the cluster has settled again.
    pub(super) fn apply(&mut self, change: Change) {
        match change {
            Change::Join => self.start_node(),
            Change::Leave(target) => {
                let mut node = self.take_node(target);
                node.terminate();
                node.wait();
            }
            Change::Kill(target) => self.take_node(target).kill(),
        }
        wait_until_slot_tables_agree(&mut self.running);
    }

    /// The number of reads so far that found their key at a node.
    pub(super) fn hits(&self) -> usize {
        let hits_at = |node: &NodeProcess| {
            let info = Wire::connect(node.redirect_addr()).query_text("INFO stats");
            info.lines().find_map(|line| line.strip_prefix("keyspace_hits:")?.parse::<usize>().ok()).expect("a count")
        };
        self.running.iter().map(hits_at).sum()
    }

    fn start_node(&mut self) {
        let is_vacant = |port: &u16| self.running.iter().all(|node| node.port() != *port);
        let port = self.ports.into_iter().find(is_vacant).expect("fewer than four nodes");

        // Without `write-acks` a failover may lose a lock.
        let mut arguments = vec!["--write-acks=1".to_owned(), format!("--sentinel-port={}", port + SENTINEL_OFFSET)];
        arguments.extend(self.settings.iter().map(ToString::to_string));
        arguments.extend(self.running.first().map(|seed| format!("--join={}", seed.addr())));
        self.running.push(NodeProcess::start_on(port, &arguments));
    }

    fn take_node(&mut self, target: Target) -> NodeProcess {
        let mut sentinel = Wire::connect(local_addr(self.running[0].port() + SENTINEL_OFFSET));
        let master = sentinel.query_text("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");

        let is_master = |node: &NodeProcess| master.contains(&node.port().to_string());
        let at = match target {
            Target::Master => self.running.iter().position(is_master),
            Target::Other => self.running.iter().position(|node| !is_master(node)),
        };
        self.running.remove(at.expect("the target is running"))
    }
}

/// HAProxy, which gives each connection to the next node that is ready.
struct LoadBalancer {
    process: Child,
    addr: SocketAddr,
    _config: NamedTempFile,
}

impl LoadBalancer {
    fn start(ports: &[u16]) -> Self {
        let addr = local_addr(ports[0] + BALANCER_OFFSET);
        let server = |port| format!("server {port} 127.0.0.1:{port} check port {} inter 1s", port + ADMIN_OFFSET);
        let servers = Vec::from_iter(ports.iter().copied().map(server)).join("\n");

        let mut config = NamedTempFile::new().expect("a file");
        writeln!(
            config,
            "global
                 maxconn 400
             listen cache
                 bind {addr}
                 balance roundrobin
                 option redispatch 1
                 option httpchk GET /readyz
                 timeout connect 5s
                 timeout check 10s
                 {servers}"
        )
        .expect("a writable file");

        let process = Command::new("haproxy").args(["-q", "-db", "-f"]).arg(config.path()).spawn().expect("haproxy");
        Self { process, addr, _config: config }
    }
}

impl Drop for LoadBalancer {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn local_addr(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}
