//! All nodes that the client knows.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;

use super::NodeLink;
use crate::{
    config::{Config, LinkConfig, seed::HostPort},
    conn::Conn,
    runtime::TaskSpawner,
};

/// The limit on known nodes. When it is reached, the nodes that no topology and no running call uses are removed.
const KNOWN_NODES_SOFT_LIMIT: usize = 1024;

/// The known nodes by address. Old nodes are kept, so that the client can reconnect through them if all seeds and all
/// nodes of the topology are lost.
pub(crate) struct NodeRegistry {
    links: Mutex<HashMap<HostPort, Arc<NodeLink>>>,
    link_config: Arc<LinkConfig>,
    /// The settings of each node's extra connection for large requests and invalidations: `link_config` without
    /// observers.
    side_link_config: Arc<LinkConfig>,
    connections: usize,
    hedge_quantile: f64,
    runtime: Arc<TaskSpawner>,
}

impl NodeRegistry {
    pub(crate) fn new(config: &Config, runtime: Arc<TaskSpawner>) -> Self {
        Self {
            links: Mutex::default(),
            link_config: Arc::new(config.link.clone()),
            side_link_config: Arc::new(LinkConfig { observers: Vec::new(), ..config.link.clone() }),
            connections: config.connections_per_node,
            hedge_quantile: config.hedge.unwrap_or_default().quantile,
            runtime,
        }
    }

    /// Returns the node with this address. Does not connect to it.
    pub(crate) fn link(&self, addr: &HostPort) -> Arc<NodeLink> {
        let mut links = self.links.lock();
        if let Some(link) = links.get(addr) {
            return link.clone();
        }

        if links.len() >= KNOWN_NODES_SOFT_LIMIT {
            links.retain(|_, link| Arc::strong_count(link) > 1);
        }

        let conn = |config: &Arc<LinkConfig>| Conn::new(addr.clone(), config.clone(), self.runtime.clone());
        let conns = (0..self.connections).map(|_| conn(&self.link_config)).collect();
        let side_conn = conn(&self.side_link_config);
        let link = Arc::new(NodeLink::new(addr.clone(), conns, side_conn, self.hedge_quantile));
        links.insert(addr.clone(), link.clone());
        link
    }

    /// Forgets all nodes. A node's connections close once no topology and no running call uses it any more.
    pub(crate) fn clear(&self) {
        self.links.lock().clear();
    }

    pub(crate) fn all(&self) -> Vec<Arc<NodeLink>> {
        self.links.lock().values().cloned().collect()
    }
}
