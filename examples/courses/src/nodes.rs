//! Runs three nodes as child processes. Dropping `Nodes` kills them.

use std::{
    path::PathBuf,
    process::Stdio,
    time::{Duration, Instant},
};

use rondache_client::{Client, Cmd};
use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::{Result, shop::SHIELD_RULE};

const NODES: u16 = 3;
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct Nodes {
    running: Vec<Child>,
    addrs: Vec<String>,
    program: PathBuf,
    dir: TempDir,
}

impl Nodes {
    /// Chooses the addresses and the data directory. The nodes run only after `start`.
    pub(crate) fn new(program: PathBuf, first_port: u16) -> Result<Self> {
        let addrs = (first_port..=u16::MAX).take(NODES.into()).map(|port| format!("127.0.0.1:{port}")).collect();
        Ok(Self { running: Vec::new(), addrs, program, dir: TempDir::new()? })
    }

    pub(crate) fn client(&self) -> Result<Client> {
        Ok(Client::builder().seeds(self.addrs.clone()).build_lazy()?)
    }

    /// Kills all but `survivors` nodes.
    pub(crate) async fn kill_all_but(&mut self, survivors: usize) -> Result<()> {
        for mut node in self.running.split_off(survivors.min(self.running.len())) {
            node.kill().await?;
        }
        Ok(())
    }

    /// Starts the nodes that are missing, and waits until all have their share of the slots.
    pub(crate) async fn start(&mut self) -> Result<()> {
        for addr in &self.addrs[self.running.len()..] {
            let mut command = Command::new(&self.program);
            command.args(["--listen", addr, "--threads", "1", "--shield-rules", SHIELD_RULE, "--loglevel", "warning"]);
            if !self.running.is_empty() {
                command.args(["--join", &self.addrs[0]]);
            }
            let node = command.arg("--dir").arg(self.dir.path()).stdout(Stdio::null()).kill_on_drop(true).spawn();
            self.running.push(node.map_err(|error| format!("{}: {error}", self.program.display()))?);
        }

        let client = self.client()?;
        let began = Instant::now();
        let wanted = [format!("cluster_members_alive:{NODES}"), "cluster_settled:1".to_owned()];
        let is_settled = |info: String| wanted.iter().all(|line| info.contains(line));
        while !client.query(Cmd::new("INFO").arg("cluster")).await.is_ok_and(is_settled) {
            let has_ended = |node: &mut Child| !matches!(node.try_wait(), Ok(None));
            if began.elapsed() > SETTLE_TIMEOUT || self.running.iter_mut().any(has_ended) {
                return Err("the nodes do not form a cluster: see their messages above".into());
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Ok(())
    }
}
