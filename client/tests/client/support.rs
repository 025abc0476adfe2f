//! Starts nodes for tests.

use std::net::{Ipv4Addr, SocketAddr};

use rondache_client::{Client, ClientBuilder};
use rondache_server::{LocalNode, Node, RunningNode, Settings};

/// A node in this process. Dropping it stops the node.
pub(crate) struct TestNode {
    node: Option<RunningNode>,
}

impl TestNode {
    pub(crate) fn start() -> Self {
        Self::start_with(|_| {})
    }

    pub(crate) fn start_with(change: impl FnOnce(&mut Settings)) -> Self {
        // The operating system chooses all ports.
        let listen = vec![SocketAddr::from((Ipv4Addr::LOCALHOST, 0))];
        let mut settings = Settings { listen, threads: 1, ..Settings::default() };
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
        Client::builder().seed(self.address())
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
