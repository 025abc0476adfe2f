//! `rondache demo`: a whole cluster in one process, to try Rondache out.

use std::{collections::BTreeMap, fmt::Write as _, net::SocketAddr};

use rondache_protocol::resp::value::Value;

use super::{
    Target,
    client::{Client, ClientError},
};
use crate::{
    config::settings::{LogFormat, Settings},
    node::Node,
    runtime::start::{RunningNode, StartError},
};

/// The default number of nodes.
pub const NODES_DEFAULT: u16 = 3;
/// The largest number of nodes.
pub const NODES_MAX: u16 = 32;
/// The default port of the first node.
pub const PORT_DEFAULT: u16 = 7001;
/// The highest port of the first node. The bus port of the last node is 10,000 above its port.
pub const PORT_MAX: u16 = u16::MAX - 10_000 - NODES_MAX;

/// The index of `warning` in `LOG_LEVELS`: the demo prints its own text, so it logs only warnings.
pub const LOG_LEVEL: usize = 3;

/// The number of values that show TTL jitter, their length in bytes, and their TTL in seconds.
const PAGES: usize = 1000;
const PAGE_LEN: usize = 1024;
const PAGE_TTL_S: i64 = 600;

/// The width of a bar of their chart, in seconds.
const BAR_S: i64 = 10;

/// Options of the demo.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Demo {
    /// The number of nodes.
    pub nodes: u16,
    /// The first node's main port. The other nodes have the next ports.
    pub port: u16,
}

impl Demo {
    /// Starts the nodes.
    ///
    /// # Errors
    /// A port is in use, most likely by another demo.
    pub fn start(&self) -> Result<Vec<RunningNode>, StartError> {
        let mut running: Vec<RunningNode> = Vec::new();
        for index in 0..self.nodes {
            match Node::start(self.settings(index)) {
                Ok(node) => running.push(node),
                Err(error) => {
                    running.iter().for_each(RunningNode::shutdown);
                    running.into_iter().for_each(RunningNode::wait);
                    return Err(error);
                }
            }
        }
        Ok(running)
    }

    fn settings(&self, index: u16) -> Settings {
        let addr = |index| SocketAddr::from(([127, 0, 0, 1], self.port + index));
        let mut settings = Settings {
            listen: vec![addr(index)],
            threads: 1,
            log_format: LogFormat::Text,
            log_level: LOG_LEVEL,
            ..Settings::default()
        };
        settings.cluster.node_name = format!("node-{}", index + 1);
        if index > 0 {
            settings.cluster.join = vec![addr(0).to_string()];
        }
        settings
    }

    /// Stores values with one TTL, and returns a chart of the TTLs that they got.
    ///
    /// # Errors
    /// The first node does not reply.
    pub fn show_jitter(&self) -> Result<String, ClientError> {
        let target = Target { node: format!("127.0.0.1:{}", self.port), user: None, password: None, tls: None };
        let mut client = Client::connect(&target)?;
        let (page, ttl) = ("x".repeat(PAGE_LEN), PAGE_TTL_S.to_string());
        let mut bars = BTreeMap::<i64, usize>::new();
        for key in (0..PAGES).map(|number| format!("page:{number}")) {
            client.ask(&["SET", &key, &page, "EX", &ttl])?;
            if let Value::Integer(ttl_ms) = client.ask(&["PTTL", &key])? {
                // A slow PTTL must not add a bar below the shortest TTL.
                let ttl_s = ((ttl_ms - 1) / 1000).max(PAGE_TTL_S / 10 * 9);
                *bars.entry(ttl_s / BAR_S * BAR_S).or_default() += 1;
            }
        }
        let mut text = format!("{PAGES} values of {PAGE_LEN} bytes were just SET with EX {ttl}. They expire in:\n\n");
        for (from_s, count) in bars {
            // Writing to a String cannot fail.
            let _ = writeln!(text, "  {from_s} to {} s  {} {count}", from_s + BAR_S, "█".repeat(count / 8));
        }
        Ok(text + "\nValues below 512 bytes, locks, EXPIRE and scripts get no jitter, but exactly their TTL.\n\n")
    }

    /// The text that explains what to try, for the terminal.
    #[must_use]
    pub fn welcome(&self) -> String {
        let last = self.port + self.nodes - 1;
        let ports: Vec<String> = (self.port..=last).map(|port| port.to_string()).collect();
        let mut text =
            format!("{} nodes on ports {}. Each of them serves every key:\n\n", self.nodes, ports.join(", "));
        let lines = [
            (format!("redis-cli -p {} SET greeting hello", self.port), "write through one node"),
            (format!("redis-cli -p {last} GET greeting"), "read through another"),
            (format!("redis-cli -p {last} MGET greeting a b c"), "keys of several nodes in one command"),
            (format!("redis-cli -c -p {} GET greeting", self.port + 1000), "as a cluster client, at the redirect port"),
            (format!("rondache status --node 127.0.0.1:{} --watch", self.port), "members, shares, what moves"),
            (format!("rondache --listen 127.0.0.1:{} --join 127.0.0.1:{}", last + 1, self.port), "one more node joins"),
            (format!("redis-cli -p {last} SHUTDOWN NOSAVE"), "one node ends: nothing is lost"),
            (format!("curl http://127.0.0.1:{}/metrics", self.port + 2000), "what Prometheus reads"),
        ];
        let width = lines.iter().map(|(command, _)| command.len()).max().unwrap_or(0);
        for (command, about) in lines {
            // Writing to a String cannot fail.
            let _ = writeln!(text, "  {command:<width$}   # {about}");
        }
        text.push_str("\nCtrl-C ends all.\n");
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_nodes_join_the_first_node() {
        let demo = Demo { nodes: 3, port: 7001 };
        let joins: Vec<_> = (0..3).map(|index| demo.settings(index).cluster.join).collect();
        assert_eq!(joins, [vec![], vec!["127.0.0.1:7001".to_owned()], vec!["127.0.0.1:7001".to_owned()]]);
        assert_eq!(demo.settings(2).listen, ["127.0.0.1:7003".parse().unwrap()]);
    }

    #[test]
    fn welcome_text_names_existing_ports() {
        let text = Demo { nodes: 3, port: 7001 }.welcome();
        assert!(text.starts_with("3 nodes on ports 7001, 7002, 7003."), "{text}");
        assert!(text.contains("--listen 127.0.0.1:7004 --join 127.0.0.1:7001"), "{text}");
    }
}
