//! `rondache demo`: a whole cluster in one process, to try Rondache out. Each key of the keyboard plays one scene.

mod keyboard;
mod scenes;

use std::{
    fmt::Display,
    net::SocketAddr,
    sync::mpsc::{Receiver, SyncSender},
};

use rondache_cli::{DEMO_NODES_MAX, DEMO_PORT, DemoOptions, client::ClientError, output::print_sentences};
use rondache_config::settings::Settings;
use rondache_node::report::logging;
use rondache_runtime::lifecycle::start::{RunningNode, StartError};

use self::keyboard::Keyboard;

/// The key that ends the demo.
pub(crate) const QUIT_KEY: u8 = b'q';
/// How many key presses may wait while a scene plays.
pub(crate) const QUEUED_KEY_PRESSES_MAX: usize = 16;

/// The index of `nothing` in `LOG_LEVELS`. Logging is off, because the scenes cause faults on purpose.
const LOG_LEVEL_OFF: usize = 4;

const MENU: &str = "\n[a] an avalanche   [s] a stampede   [k] kill a node   [j] a node joins   [q] quit\n";

/// Why the demo or one of its scenes has ended early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DemoError {
    /// A node cannot start, most likely because another demo has its port.
    #[error("{0}; 'rondache demo --port' moves all ports of the demo")]
    Start(#[from] StartError),
    /// A node does not reply.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The scene is not possible with these nodes.
    #[error("{0}")]
    Impossible(&'static str),
}

/// Starts the nodes, and plays scenes until [`QUIT_KEY`] arrives. Keys of the standard input are sent to `keys`.
///
/// # Errors
/// The first nodes cannot start.
pub(crate) fn run(demo: DemoOptions, keys: SyncSender<u8>, pressed: &Receiver<u8>) -> Result<(), DemoError> {
    // Cannot fail, because the demo has no log file.
    let _ = logging::install(&Settings { log_level: LOG_LEVEL_OFF, ..Settings::default() }).map(std::thread::spawn);
    let mut stage = DemoCluster { first_port: demo.port, nodes: Vec::new() };
    (0..demo.nodes).try_for_each(|_| stage.add_node().map(drop))?;
    stage.wait_until_settled()?;

    let _keyboard = Keyboard::listen(keys);
    print_line(stage.welcome_text());
    print_line(MENU);

    for (take, key) in pressed.iter().map(|key| key.to_ascii_lowercase()).take_while(|key| *key != QUIT_KEY).enumerate()
    {
        stage.nodes.retain(|running| !running.node().shutdown.is_cancelled());
        let played = match key {
            b's' => stage.play_stampede_scene(take),
            b'k' => stage.play_kill_scene(),
            b'j' => stage.play_join_scene(),
            b'a' => stage.play_avalanche_scene(),
            _ => continue,
        };
        played.unwrap_or_else(print_line);
        print_line(MENU);
    }
    Ok(())
}

/// Prints a line. Ignores errors, so that the nodes keep running if stdout is closed.
fn print_line(text: impl Display) {
    let _ = print_sentences(&format!("{text}\n"));
}

/// The demo's running nodes. They stop when the process exits.
struct DemoCluster {
    first_port: u16,
    nodes: Vec<RunningNode>,
}

impl DemoCluster {
    fn ports(&self) -> Vec<u16> {
        self.nodes.iter().map(|node| node.addr().port()).collect()
    }

    /// Starts a node on the first port that no node of the demo uses, and returns that port.
    fn add_node(&mut self) -> Result<u16, DemoError> {
        let ports = self.ports();
        let port = (self.first_port..self.first_port + DEMO_NODES_MAX).find(|port| !ports.contains(port));
        let port = port.ok_or(DemoError::Impossible("The demo has no more ports."))?;
        let listen = vec![SocketAddr::from(([127, 0, 0, 1], port))];
        let mut settings = Settings { listen, threads: 1, log_level: LOG_LEVEL_OFF, ..Settings::default() };
        settings.cluster.node_name = format!("node-{}", port - self.first_port + 1);
        settings.cluster.join = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        self.nodes.push(RunningNode::start(settings)?);
        Ok(port)
    }

    fn welcome_text(&self) -> String {
        let ports = self.ports();
        let first = self.first_port;
        let last = ports.last().copied().unwrap_or(self.first_port);
        let node = if first == DEMO_PORT { String::new() } else { format!(" --node 127.0.0.1:{first}") };
        let lines = [
            (format!("redis-cli -p {first} SET greeting hello"), "write through one node"),
            (format!("redis-cli -p {last} GET greeting"), "read through another"),
            (format!("redis-cli -c -p {} GET greeting", first + 1000), "as a cluster client"),
            (format!("rondache status{node} --watch"), "members, shares, hit ratio"),
            (format!("http://127.0.0.1:{}/", first + 2000), "the console, for a browser"),
            (format!("curl http://127.0.0.1:{}/metrics", first + 2000), "what Prometheus reads"),
        ];

        let width = lines.iter().map(|(command, _)| command.len()).max().unwrap_or(0);
        let lines = lines.map(|(command, about)| format!("\n  {command:<width$}   # {about}")).concat();
        let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
        format!("{} nodes on ports {}. Each of them serves every key:\n{lines}", ports.len(), ports.join(", "))
    }
}
