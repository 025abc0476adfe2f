//! Notifies clients that have asked for it (`CLIENT CAPA topology`) when slots get other owners, so that they can
//! update their slot table before they are redirected.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use rondache_connections::client::TOPOLOGY_CAPABILITY;
use rondache_node::Node;

/// Changes within this time cause only one message, because hundreds of slots may move at once.
const DEBOUNCE: Duration = Duration::from_millis(250);

/// Sends a push message after each burst of route changes. Runs until the node ends.
pub(crate) async fn run(node: Arc<Node>) {
    let routing = &node.cluster.routing;
    let mut seen = routing.change_count();
    loop {
        routing.wait_for_change(seen).await;
        tokio::time::sleep(DEBOUNCE).await;
        // Changes from here on are part of the next message.
        seen = routing.change_count();
        push_to_clients(&node, seen);
    }
}

/// Sends a push message to the RESP3 clients that have asked for it. The message contains the capability's name, and
/// `version`, which grows with every route change on this node.
fn push_to_clients(node: &Node, version: u64) {
    let message =
        Bytes::from(format!(">2\r\n${}\r\n{TOPOLOGY_CAPABILITY}\r\n:{version}\r\n", TOPOLOGY_CAPABILITY.len()));
    let settings = node.settings.load();
    for client in node.clients.all() {
        // RESP2 clients cannot distinguish messages from replies.
        if client.takes_topology_pushes() {
            client.mailbox.push(message.clone(), client.output_limit(&settings.output_limits));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use rondache_config::settings::Settings;
    use rondache_connections::client::Client;
    use rondache_protocol::time::UnixTime;

    use super::*;

    fn client(node: &Node, wants: bool, is_resp3: bool) -> Arc<Client> {
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        let client = node.clients.register(addr, addr, -1, UnixTime::ZERO);
        if wants {
            client.subscribe_to_topology();
        }
        client.publish_is_resp3(is_resp3);
        client
    }

    #[test]
    fn only_resp3_clients_with_the_capability_are_notified() {
        let node = Node::new(Settings::default());
        let told = client(&node, true, true);
        let others = [client(&node, false, true), client(&node, true, false), client(&node, false, false)];
        push_to_clients(&node, 7);
        let mut message = Vec::new();
        assert!(told.mailbox.take(&mut message).is_none());
        assert_eq!(message, b">2\r\n$8\r\ntopology\r\n:7\r\n");
        assert!(others.iter().all(|client| client.mailbox.is_empty()));
    }
}
