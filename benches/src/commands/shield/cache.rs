//! The cache under test: three Rondache nodes with a shield rule, or one process of another server.

use std::time::Duration;

use super::application::ApplicationPlan;
use crate::error::Result;
use crate::net::{Client, Value};
use crate::proc::deployment::{Conditions, Deployment, Topology};
use crate::proc::server::Dialect;
use crate::proc::{ServerSpec, guard};

const NODES: usize = 3;
/// The duration of a shield lease. The shield uses a longer one only if loads from the origin are slow.
pub(super) const LEASE: Duration = Duration::from_secs(3);

/// The servers. They end when the value is dropped.
pub(super) struct CacheServers {
    deployment: Deployment,
    /// The number of calls of [`CacheServers::stop_or_restart_last_node`].
    stop_or_restart_count: u32,
}

impl CacheServers {
    /// Starts the servers. Rondache gets a shield rule with these `options` for the prefix `page:`.
    pub(super) fn start(spec: &ServerSpec, options: &str) -> Result<Self> {
        if spec.dialect != Dialect::Rondache {
            let deployment = Deployment::start(spec, &Topology::Single, &Conditions::default())?;
            return Ok(Self { deployment, stop_or_restart_count: 0 });
        }

        let spec = spec.with_arguments(&["--shield-rules".to_owned(), format!("page: {options}")]);
        let deployment = Deployment::start(&spec, &Topology::Cluster(NODES), &Conditions::default())?;

        // The slots have just moved. For one `LEASE` after a move, the shield may treat a newly stored value as
        // outdated, and have it loaded again. Wait until that is over.
        std::thread::sleep(LEASE);
        Ok(Self { deployment, stop_or_restart_count: 0 })
    }

    pub(super) fn ports(&self) -> Vec<u16> {
        self.deployment.servers().map(|server| server.addr.port()).collect()
    }

    pub(super) fn client(&self) -> Result<Client> {
        Client::connect(self.deployment.entries()[0])
    }

    /// Stores version 0 of all pages at once.
    pub(super) fn fill(&self, plan: ApplicationPlan) -> Result<()> {
        let mut client = self.client()?;
        let requests: Vec<String> = (0..plan.keys).map(|id| format!("SET page:{id} 0 EX {}\r\n", plan.ttl_s)).collect();
        requests.chunks(1000).try_for_each(|some| client.pipeline(some.concat().as_bytes(), some.len(), |_| {}))
    }

    /// Counts the pages whose cached value differs from its line in `versions`.
    pub(super) fn count_stale_pages(&self, versions: &str) -> Result<u64> {
        let mut client = self.client()?;
        let mut wrong = 0;
        for (id, version) in versions.lines().enumerate() {
            // Use GETRANGE: near the end of a value's TTL, the shield may reply nil to GET to trigger a reload.
            let cached = client.call_ok(&["GETRANGE", &format!("page:{id}"), "0", "-1"])?;
            wrong += u64::from(matches!(cached, Value::Bulk(text) if !text.is_empty() && text != version.as_bytes()));
        }
        Ok(wrong)
    }

    /// Kills all servers, and starts them again at their addresses.
    pub(super) fn restart(&mut self) -> Result<()> {
        self.deployment.restart_empty()
    }

    /// Each call applies the next action of a cycle to the last node: kill, restart, SIGTERM, restart. Does nothing if
    /// there is only one server.
    pub(super) fn stop_or_restart_last_node(&mut self) -> Result<()> {
        let Some(pid) = self.deployment.servers().nth(NODES - 1).map(|last| last.pid) else { return Ok(()) };
        match self.stop_or_restart_count % 4 {
            0 => guard::kill(pid),
            2 => guard::send_sigterm(pid),
            _ => self.deployment.start_again(NODES - 1)?,
        }

        self.stop_or_restart_count += 1;
        Ok(())
    }
}
