//! The cache under test: three Rondache nodes with a shield rule, or one process of another server.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::application::ApplicationPlan;
use super::server_error;
use crate::error::Result;
use crate::net::{Client, Value};
use crate::proc::affinity::CorePlacement;
use crate::proc::server::{Dialect, free_address};
use crate::proc::{Server, ServerSpec, guard};

const NODES: usize = 3;
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The duration of a shield lease. The shield uses a longer one only if loads from the origin are slow.
pub(super) const LEASE: Duration = Duration::from_secs(3);

/// The servers. They end when the value is dropped.
pub(super) struct CacheServers {
    servers: Vec<Server>,
    /// The number of calls of [`CacheServers::stop_or_restart_last_node`].
    stop_or_restart_count: u32,
}

impl CacheServers {
    /// Starts the servers. Rondache gets a shield rule with these `options` for the prefix `page:`.
    pub(super) fn start(spec: &ServerSpec, options: &str) -> Result<Self> {
        let mut cache = Self { servers: Vec::new(), stop_or_restart_count: 0 };
        if spec.dialect != Dialect::Rondache {
            cache.servers.push(Server::start(spec, &CorePlacement::unpinned())?);
            return Ok(cache);
        }
        let spec = spec.with_arguments(&["--shield-rules".to_owned(), format!("page: {options}")]);
        let bus = free_address()?;
        let first = spec.with_arguments(&[format!("--bus-listen={bus}"), "--new-cluster".to_owned()]);
        cache.servers.push(Server::start(&first, &CorePlacement::unpinned())?);
        let joining = spec.with_arguments(&[format!("--join={}@{}", cache.servers[0].addr, bus.port())]);
        for _ in 1..NODES {
            cache.servers.push(Server::start(&joining, &CorePlacement::unpinned())?);
        }
        let began = Instant::now();
        while !cache.is_settled()? {
            if began.elapsed() > SETTLE_TIMEOUT {
                return Err(server_error(&spec.name, "the nodes do not form a cluster"));
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        // The slots have just moved. For one `LEASE` after a move, the shield may treat a newly stored value as
        // outdated, and have it loaded again. Wait until that is over.
        std::thread::sleep(LEASE);
        Ok(cache)
    }

    fn is_settled(&self) -> Result<bool> {
        for server in &self.servers {
            let number = |field| server.client()?.info_number("cluster", field);
            if number("cluster_members_alive")? != NODES as u64 || number("cluster_settled")? != 1 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(super) fn ports(&self) -> Vec<u16> {
        self.servers.iter().map(|server| server.addr.port()).collect()
    }

    pub(super) fn client(&self) -> Result<Client> {
        self.servers[0].client()
    }

    /// Stores version 0 of all pages at once.
    pub(super) fn fill(&self, plan: ApplicationPlan) -> Result<()> {
        let mut client = self.client()?;
        let requests: Vec<String> = (0..plan.keys).map(|id| format!("SET page:{id} 0 EX {}\r\n", plan.ttl_s)).collect();
        requests.chunks(1000).try_for_each(|some| client.pipeline(some.concat().as_bytes(), some.len(), |_| {}))
    }

    /// Counts the pages whose cached value differs from its line in `versions`.
    pub(super) fn count_stale_pages(&self, versions: &str) -> Result<u64> {
        let (mut client, mut wrong) = (self.client()?, 0);
        for (id, version) in versions.lines().enumerate() {
            // Use GETRANGE: near the end of a value's TTL, the shield may reply nil to GET to trigger a reload.
            let cached = client.call_ok(&["GETRANGE", &format!("page:{id}"), "0", "-1"])?;
            wrong += u64::from(matches!(cached, Value::Bulk(text) if !text.is_empty() && text != version.as_bytes()));
        }
        Ok(wrong)
    }

    /// Kills all servers, and starts them again at their addresses.
    pub(super) fn restart(&mut self) -> Result<()> {
        let ended: Vec<(ServerSpec, SocketAddr)> =
            self.servers.drain(..).map(|server| (server.spec.clone(), server.addr)).collect();
        for (spec, addr) in ended {
            self.servers.push(Server::start_at(&spec, &CorePlacement::unpinned(), addr)?);
        }
        Ok(())
    }

    /// Each call applies the next action of a cycle to the last node: kill, restart, SIGTERM, restart. Does nothing if
    /// there is only one server.
    pub(super) fn stop_or_restart_last_node(&mut self) -> Result<()> {
        let [_, .., last] = self.servers.as_mut_slice() else { return Ok(()) };
        match self.stop_or_restart_count % 4 {
            0 => guard::kill(last.pid),
            2 => guard::send_sigterm(last.pid),
            _ => {
                guard::kill(last.pid);
                *last = Server::start_at(&last.spec, &CorePlacement::unpinned(), last.addr)?;
            }
        }
        self.stop_or_restart_count += 1;
        Ok(())
    }
}
