//! Three nodes that form a cluster.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use rondache_client::{Client, ClientBuilder};

use super::client_error;
use crate::error::Result;
use crate::proc::affinity::CorePlacement;
use crate::proc::server::free_address;
use crate::proc::{Server, ServerSpec, guard, usage};

const NODES: usize = 3;
/// How long the nodes may take to form a cluster.
const CLUSTER_FORM_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_CHECKS_MAX: u32 = 60;

/// Nodes on this machine. They end when the value is dropped.
pub(super) struct Cluster {
    servers: Vec<Server>,
}

impl Cluster {
    /// Starts the nodes. Waits until every node owns slots and is idle.
    pub(super) fn start(program: &Path) -> Result<Self> {
        let mut cluster = Self { servers: Vec::new() };
        let first_bus = free_address()?;
        for number in 0..NODES {
            // The first node's bus address is fixed, so that the others can join it.
            let bus = if number == 0 { first_bus } else { SocketAddr::from(([127, 0, 0, 1], 0)) };
            let mut arguments = vec!["--bus-listen".to_owned(), bus.to_string()];
            if let Some(first) = cluster.servers.first() {
                arguments.extend(["--join".to_owned(), format!("{}@{}", first.addr, first_bus.port())]);
            }
            let spec = ServerSpec::new(&format!("node {number}"), program.to_owned(), arguments);
            cluster.servers.push(Server::start(&spec, &CorePlacement::unpinned())?);
        }
        super::block_on(1, cluster.wait_until_formed())?;
        for server in &cluster.servers {
            usage::wait_until_idle(server.pid, IDLE_CHECKS_MAX)?;
        }
        Ok(cluster)
    }

    async fn wait_until_formed(&self) -> Result<()> {
        let began = Instant::now();
        let builder = self.client_builder().refresh_interval(POLL_INTERVAL);
        let client = builder.build().await.map_err(|error| client_error("cluster", error))?;
        while client.nodes().len() < NODES {
            if began.elapsed() > CLUSTER_FORM_TIMEOUT {
                return Err(client_error(
                    "cluster",
                    format!("after {CLUSTER_FORM_TIMEOUT:?} only {:?} own slots", client.nodes()),
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        client.close().await;
        Ok(())
    }

    /// The addresses that clients connect to first.
    pub(super) fn seeds(&self) -> Vec<String> {
        self.servers.iter().map(|server| server.addr.to_string()).collect()
    }

    /// A builder of this project's client for the cluster.
    pub(super) fn client_builder(&self) -> ClientBuilder {
        Client::builder().seeds(self.seeds())
    }

    /// Kills the first of the seed nodes.
    pub(super) fn kill_first(&self) {
        if let Some(server) = self.servers.first() {
            guard::kill(server.pid);
        }
    }
}
