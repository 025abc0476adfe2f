//! Nodes and clients for tests.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use rondache_client::{Client, ClientBuilder};
use rondache_server::{LocalNode, Node, RunningNode, Settings};

/// A time limit that only a test that hangs exceeds.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(30);
/// A timeout that must not end a wait. Code that does wait for it exceeds [`TEST_TIMEOUT`].
pub(crate) const NEVER: Duration = Duration::from_secs(3600);

/// Port 0 lets the operating system choose a node's port.
pub(crate) const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// A builder whose client does not mistake a busy machine for a failed node. A test of a timeout shortens that one.
pub(crate) fn patient_builder() -> ClientBuilder {
    Client::builder()
        .deadline(TEST_TIMEOUT)
        .attempt_timeout(TEST_TIMEOUT)
        .connect_timeout(TEST_TIMEOUT)
        .silence_max(TEST_TIMEOUT)
}

/// A node in this process. Dropping it stops the node.
pub(crate) struct TestNode {
    node: Option<RunningNode>,
}

impl TestNode {
    pub(crate) fn start() -> Self {
        Self::start_with(|_| {})
    }

    /// Starts a node with a given main port. The ports at the usual distances from it may belong to other tests.
    pub(crate) fn start_at(address: SocketAddr) -> Self {
        Self::start_with(|settings| {
            settings.listen = vec![address];
            settings.cluster.redirect_listen = vec![ANY_PORT];
            settings.cluster.replica_listen = vec![ANY_PORT];
            settings.cluster.bus_listen = vec![ANY_PORT];
            settings.cluster.admin_listen = vec![ANY_PORT];
        })
    }

    pub(crate) fn start_with(change: impl FnOnce(&mut Settings)) -> Self {
        let mut settings = Settings { listen: vec![ANY_PORT], threads: 1, ..Settings::default() };
        change(&mut settings);
        Self { node: Some(Node::start(settings).expect("a free port")) }
    }

    /// Stops the node, and waits until it has ended.
    pub(crate) fn stop(mut self) {
        let node = self.node.take().expect("it runs");
        node.shutdown();
        node.wait();
    }

    pub(crate) fn address(&self) -> String {
        self.node.as_ref().expect("it runs").addr().to_string()
    }

    pub(crate) fn local(&self) -> LocalNode {
        self.node.as_ref().expect("it runs").local()
    }

    pub(crate) fn client_builder(&self) -> ClientBuilder {
        patient_builder().seed(self.address())
    }

    pub(crate) async fn client(&self) -> Client {
        self.client_builder().build().await.expect("the node accepts connections")
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        if let Some(node) = self.node.take() {
            node.shutdown();
        }
    }
}
