//! A cluster client that gives up after three redirections, as go-redis does. It keeps no map of the slots, so each
//! request begins at any node.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    io::{self, Write},
    net::{SocketAddr, TcpStream},
    thread,
    time::Duration,
};

use fastrand::Rng;
use rondache_test_kit::{
    TEST_TIMEOUT,
    wire::{self, Wire},
};

use crate::workload::{Phase, RoundContext};

const REDIRECTIONS_MAX: usize = 3;
/// Nodes disagree about a slot only for a moment, so many keys are read at once.
const KEYS_PER_PIPELINE: usize = 100;
const PAUSE: Duration = Duration::from_millis(20);

/// Reads random keys until the cluster has settled. `seeds` are the nodes' redirect ports.
pub(crate) fn find_breach(stage: &RoundContext, seeds: &[SocketAddr], mut rng: Rng) -> Option<String> {
    let mut client = ClusterClient::default();
    let mut given_up = 0;

    while stage.phase() < Phase::Quiet {
        let keys = (0..KEYS_PER_PIPELINE).map(|_| format!("redirected:{}", rng.u32(..))).collect();
        match client.read(seeds[rng.usize(..seeds.len())], keys) {
            Ok(unanswered) => given_up += unanswered,
            // A node has ended.
            Err(_) => client.connections.clear(),
        }
        thread::sleep(PAUSE);
    }

    (given_up > 0).then(|| format!("{given_up} reads were redirected more than {REDIRECTIONS_MAX} times"))
}

#[derive(Default)]
struct ClusterClient {
    connections: BTreeMap<SocketAddr, Wire>,
}

impl ClusterClient {
    /// Returns for how many keys the client has given up.
    fn read(&mut self, first_node: SocketAddr, keys: Vec<String>) -> io::Result<usize> {
        let mut keys_by_node = BTreeMap::from([(first_node, keys)]);

        for _ in 0..=REDIRECTIONS_MAX {
            for (node, keys) in std::mem::take(&mut keys_by_node) {
                let connection = self.connection_to(node)?;
                let pipeline = Vec::from_iter(keys.iter().flat_map(|key| wire::encode_request(&["GET", key])));
                connection.transport().write_all(&pipeline)?;

                for key in keys {
                    if let Some(owner) = redirection_in(&wire::text_of(&connection.receive()?)) {
                        keys_by_node.entry(owner).or_default().push(key);
                    }
                }
            }
        }

        Ok(keys_by_node.values().map(Vec::len).sum())
    }

    fn connection_to(&mut self, node: SocketAddr) -> io::Result<&mut Wire> {
        match self.connections.entry(node) {
            Entry::Occupied(open) => Ok(open.into_mut()),
            Entry::Vacant(missing) => {
                let stream = TcpStream::connect_timeout(&node, TEST_TIMEOUT)?;
                stream.set_read_timeout(Some(TEST_TIMEOUT))?;
                Ok(missing.insert(Wire::new(stream)))
            }
        }
    }
}

fn redirection_in(reply: &str) -> Option<SocketAddr> {
    let (_slot, owner) = reply.strip_prefix("MOVED ")?.split_once(' ')?;
    Some(owner.parse().expect("MOVED names an address"))
}
