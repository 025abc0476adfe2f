//! Runs one cluster with one set of consistency settings through several rounds. Each has one fault and its own keys:
//!
//! ```text
//! clients start    fault begins    repair    nodes agree    updates end    last reads
//!       |---- 1 s ----|-- seconds --|----------|---- 1 s ----|-- 3 leases --|
//! ```

use std::{
    collections::BTreeMap,
    fs, io,
    net::SocketAddr,
    ops::Range,
    path::{Path, PathBuf},
    process::Command,
    sync::Mutex,
    thread,
    time::{Duration, Instant, SystemTime},
};

use fastrand::Rng;
use rondache_test_kit::{
    lines,
    netns::Network,
    process::{NodeProcess, wait_until_slot_tables_agree},
    wire::{Wire, encode_request},
};
use tempfile::TempDir;

use crate::{
    probes::{self, FreezeProbes, UntouchedKeys},
    redirects,
    workload::{self, KEYS_PER_WORKLOAD, KeyHistory, LEASE, Phase, RoundContext, Workload},
};

/// Three machines for the members, and one for a node that joins.
pub(crate) const MACHINES: usize = 4;
const PORT: u16 = 6379;
const SECOND: Duration = Duration::from_secs(1);
const LOSS_PERCENT: u8 = 33;
/// Writes a key, and then computes for longer than a failover of a stalled node takes.
const BLOCKING_SCRIPT: &str = "redis.call('SET', KEYS[1], 1) local t = os.clock() while os.clock() < t + 13 do end";

#[derive(Clone, Copy, Debug)]
pub(crate) struct ConsistencyMode {
    pub(crate) write_acks: u8,
    pub(crate) policy: &'static str,
    pub(crate) read_from: &'static str,
    pub(crate) has_whole_databases: bool,
}

impl ConsistencyMode {
    pub(crate) const DEFAULT: Self =
        Self { write_acks: 0, policy: "available", read_from: "owner", has_whole_databases: false };
    pub(crate) const STRICT: Self = Self { write_acks: 1, policy: "majority", ..Self::DEFAULT };
    pub(crate) const ALL: [Self; 6] = [
        Self::DEFAULT,
        Self { write_acks: 1, ..Self::DEFAULT },
        Self { write_acks: 0, ..Self::STRICT },
        Self::STRICT,
        Self { read_from: "replica", ..Self::STRICT },
        Self { has_whole_databases: true, ..Self::STRICT },
    ];

    pub(crate) fn title(self) -> String {
        let reads = if self.read_from == "owner" { String::new() } else { format!(", read-from {}", self.read_from) };
        let databases = if self.has_whole_databases { ", whole databases" } else { "" };
        format!("write-acks {}, {}{reads}{databases}", self.write_acks, self.policy)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    Kill,
    Freeze,
    Script,
    Partition,
    Loss,
    Clock,
    Join,
    Leave,
    Upgrade,
    Reboot,
}

impl Fault {
    /// All faults in a random order. The leave follows the join, so that all other faults hit a cluster of three
    /// members.
    pub(crate) fn random_order(rng: &mut Rng) -> Vec<Self> {
        use Fault::*;
        let mut groups =
            [&[Kill][..], &[Freeze], &[Script], &[Partition], &[Loss], &[Clock], &[Join, Leave], &[Upgrade], &[Reboot]];
        rng.shuffle(&mut groups);
        groups.concat()
    }

    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// The timeline of one fault.
#[derive(Clone, Debug)]
pub(crate) struct FaultTimeline {
    pub(crate) fault: Fault,
    /// The machine that the fault hits, unless it hits all or none.
    pub(crate) victim: usize,
    /// The times just before and just after the fault was injected.
    pub(crate) onset: Range<Duration>,
    pub(crate) repair: Duration,
    /// When the nodes agreed on the slot table again after the repair.
    pub(crate) calm: Duration,
    /// The broken promises that the [`probes`] have found.
    pub(crate) breaches: Vec<String>,
}

/// The resources that all clusters share.
pub(crate) struct TestEnvironment {
    pub(crate) network: Network,
    pub(crate) program: PathBuf,
    pub(crate) upgrade_to: PathBuf,
    pub(crate) libfaketime: PathBuf,
}

pub(crate) struct Cluster<'a> {
    site: &'a TestEnvironment,
    mode: ConsistencyMode,
    /// The index of this cluster's first machine in the shared network.
    first_machine: usize,
    program: &'a Path,
    nodes: Vec<NodeProcess>,
    /// Has a file for each machine, with the offset of its clock.
    clocks: TempDir,
    began: Instant,
    /// The logs of nodes that have left.
    old_logs: BTreeMap<usize, String>,
}

impl<'a> Cluster<'a> {
    pub(crate) fn start(site: &'a TestEnvironment, mode: ConsistencyMode, first_machine: usize) -> io::Result<Self> {
        let program = site.program.as_path();
        let clocks = TempDir::new()?;
        let began = Instant::now();
        let mut cluster =
            Self { site, mode, first_machine, program, nodes: Vec::new(), clocks, began, old_logs: BTreeMap::new() };
        for _ in 1..MACHINES {
            cluster.add_node()?;
        }
        wait_until_slot_tables_agree(&mut cluster.nodes);
        cluster.began = Instant::now();
        Ok(cluster)
    }

    /// The log of each machine's node.
    pub(crate) fn logs(&self) -> BTreeMap<usize, String> {
        let running = self.nodes.iter().map(|node| (self.machine_of(node), node.log()));
        self.old_logs.clone().into_iter().chain(running).collect()
    }

    pub(crate) fn run_round(&mut self, fault: Fault, rng: &mut Rng) -> io::Result<(FaultTimeline, Vec<KeyHistory>)> {
        let stage = &RoundContext {
            began: self.began,
            addrs: (0..MACHINES).map(|machine| self.addr(machine)).collect(),
            has_whole_databases: self.mode.has_whole_databases,
            phase: Mutex::new(Phase::Busy),
        };
        thread::scope(|scope| {
            let mut keys = Vec::new();
            for (workload, number) in
                Workload::ALL.into_iter().flat_map(|one| (0..KEYS_PER_WORKLOAD).map(move |at| (one, at)))
            {
                let rng = rng.fork();
                keys.push(scope.spawn(move || workload::run(stage, &fault.name(), workload, number, rng)));
            }

            let cluster_client = matches!(fault, Fault::Join | Fault::Leave | Fault::Upgrade).then(|| {
                let seeds = Vec::from_iter(self.nodes.iter().map(NodeProcess::redirect_addr));
                let rng = rng.fork();
                scope.spawn(move || redirects::find_breach(stage, &seeds, rng))
            });

            let victim = rng.usize(..self.nodes.len());
            // Inject the fault in its own thread, so that the clients are stopped even if it panics.
            let event = scope.spawn(move || self.inject_and_repair_fault(stage, fault, victim, rng)).join();
            stage.enter(Phase::Over);

            let records = keys.into_iter().map(|key| key.join().expect("the last reads succeed")).collect();
            let mut event = event.expect("the cluster recovers")?;
            event.breaches.extend(cluster_client.and_then(|client| client.join().expect("the cluster client ends")));
            Ok((event, records))
        })
    }

    /// Injects a fault at node `at` and repairs it. Meanwhile it advances the `Phase` that controls the clients.
    fn inject_and_repair_fault(
        &mut self,
        stage: &RoundContext,
        fault: Fault,
        at: usize,
        rng: &mut Rng,
    ) -> io::Result<FaultTimeline> {
        let victim = self.machine_of(&self.nodes[at]);
        let untouched = UntouchedKeys::write(self.nodes[at].addr(), fault);
        thread::sleep(SECOND);
        let healthy = self.nodes[(at + 1) % self.nodes.len()].addr();
        let mut probes = (fault == Fault::Freeze).then(|| FreezeProbes::prepare(self.nodes[at].addr(), healthy));

        let start = self.began.elapsed();
        match fault {
            Fault::Kill => self.nodes[at].kill(),
            Fault::Freeze => self.nodes[at].freeze(),
            Fault::Partition => self.change_links_to_other_machines(victim, Network::cut_link)?,
            Fault::Script => self.start_blocking_script(at),
            Fault::Loss => self.change_links_to_other_machines(victim, |network, from, to| {
                network.lose_packets(from, to, LOSS_PERCENT)
            })?,
            Fault::Reboot => self.reboot(rng),
            Fault::Clock => self.step_clock(at, 3600)?,
            Fault::Join => self.add_node()?,
            Fault::Leave => self.remove(at),
            Fault::Upgrade => self.upgrade(),
        }
        let onset = start..self.began.elapsed();
        probes.iter_mut().for_each(FreezeProbes::give_up_and_renew);
        thread::sleep(match fault {
            Fault::Kill | Fault::Clock => 2 * SECOND,
            Fault::Freeze => (onset.end + probes::TTL + SECOND).saturating_sub(self.began.elapsed()),
            Fault::Script => 13 * SECOND,
            Fault::Loss => 20 * SECOND,
            Fault::Partition => 7 * SECOND,
            Fault::Join | Fault::Leave | Fault::Upgrade | Fault::Reboot => Duration::ZERO,
        });

        stage.enter(Phase::Repair);
        let repair = self.began.elapsed();
        match fault {
            Fault::Kill => self.restart(at),
            Fault::Freeze => self.nodes[at].thaw(),
            Fault::Partition => self.change_links_to_other_machines(victim, Network::restore_link)?,
            Fault::Clock => self.step_clock(at, 0)?,
            Fault::Loss => {
                self.change_links_to_other_machines(victim, |network, _, to| network.accept_all_packets(to))?
            }
            Fault::Script | Fault::Join | Fault::Leave | Fault::Upgrade | Fault::Reboot => {}
        }
        wait_until_slot_tables_agree(&mut self.nodes);
        let calm = self.began.elapsed();
        thread::sleep(SECOND);
        stage.enter(Phase::Quiet);
        // The shield may need three leases to drop a stale value. The extra half second is for the last `DEL`.
        thread::sleep(3 * LEASE + SECOND / 2);

        let mut breaches = probes.map(FreezeProbes::find_breaches).unwrap_or_default();
        breaches.extend(untouched.find_breach(healthy));
        Ok(FaultTimeline { fault, victim, onset, repair, calm, breaches })
    }

    fn start_blocking_script(&self, at: usize) {
        let mut wire = Wire::connect(self.nodes[at].redirect_addr());
        let mut keys = (0..1_000).map(|number| format!("script:{number}"));
        let key = keys.find(|key| wire.query_text(&format!("DEL {key}")) == "0").expect("the node owns slots");
        wire.send_bytes(&encode_request(&["EVAL", BLOCKING_SCRIPT, "1", &key]));
    }

    /// Stops all nodes together, and starts them in any order, up to three seconds apart.
    fn reboot(&mut self, rng: &mut Rng) {
        self.nodes.iter().for_each(NodeProcess::terminate);
        self.nodes.iter_mut().for_each(|node| assert!(node.wait().success(), "{}", node.log_tail()));

        let mut order = Vec::from_iter(0..self.nodes.len());
        rng.shuffle(&mut order);
        for at in order {
            thread::sleep(SECOND.mul_f64(3.0 * rng.f64()));
            self.restart(at);
        }
    }

    fn add_node(&mut self) -> io::Result<()> {
        let machine = self.nodes.len();
        fs::write(self.clock_offset_file(machine), "+0")?;
        let mut node =
            NodeProcess::start_with(self.node_command(machine), self.addr(machine), &self.arguments(machine));
        node.wait_ready();
        self.nodes.push(node);
        Ok(())
    }

    fn stop(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.terminate();
        assert!(node.wait().success(), "a node could not leave; its log ends so:\n{}", node.log_tail());
    }

    fn remove(&mut self, at: usize) {
        self.stop(at);
        let node = self.nodes.remove(at);
        self.old_logs.insert(self.machine_of(&node), node.log());
    }

    fn restart(&mut self, at: usize) {
        let machine = self.machine_of(&self.nodes[at]);
        let command = self.node_command(machine);
        let arguments = self.arguments(machine);
        self.nodes[at].start_again_with(command, &arguments);
    }

    fn upgrade(&mut self) {
        self.program = &self.site.upgrade_to;
        for at in 0..self.nodes.len() {
            self.stop(at);
            self.restart(at);
            wait_until_slot_tables_agree(&mut self.nodes);
        }
    }

    /// Sets the offset of a node's clock, and waits until `TIME` shows it.
    fn step_clock(&mut self, at: usize, offset_s: u64) -> io::Result<()> {
        // Write a temporary file and rename it, so that the node never reads a half-written offset.
        let next = self.clocks.path().join("next");
        fs::write(&next, format!("+{offset_s}"))?;
        fs::rename(next, self.clock_offset_file(self.machine_of(&self.nodes[at])))?;
        let mut connection = self.nodes[at].connect();
        self.nodes[at].wait_until("follows libfaketime", |_| {
            let (its_s, _): (u64, u64) = lines::call(&mut connection, "TIME");
            SystemTime::UNIX_EPOCH.elapsed().is_ok_and(|own| its_s.abs_diff(own.as_secs() + offset_s) < 60)
        });
        Ok(())
    }

    fn change_links_to_other_machines(
        &self,
        victim: usize,
        change: fn(&Network, usize, usize) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut others = self.nodes.iter().map(|node| self.machine_of(node)).filter(|other| *other != victim);
        others.try_for_each(|other| change(&self.site.network, self.first_machine + victim, self.first_machine + other))
    }

    fn node_command(&self, machine: usize) -> Command {
        let mut command = self.site.network.command(self.first_machine + machine, Path::new("env"));
        command.arg(format!("LD_PRELOAD={}", self.site.libfaketime.display()));
        command.arg(format!("FAKETIME_TIMESTAMP_FILE={}", self.clock_offset_file(machine).display()));
        command.args(["FAKETIME_CACHE_DURATION=1", "FAKETIME_DONT_FAKE_MONOTONIC=1"]).arg(self.program);
        command
    }

    fn arguments(&self, machine: usize) -> Vec<String> {
        let ConsistencyMode { write_acks, policy, read_from, .. } = self.mode;
        let line = format!(
            "--write-acks {write_acks} --partition-policy {policy} --read-from {read_from} --threads 2 \
             --notify-keyspace-events Ex --protected-mode no --cluster-secret only-for-the-consistency-report-{}",
            self.first_machine
        );
        let mut arguments: Vec<_> = line.split(' ').map(str::to_owned).collect();
        arguments.extend(["--shield-rules".to_owned(), format!("{:?}: LEASE {LEASE:?}", Workload::Shielded)]);

        let others = self.nodes.iter().map(NodeProcess::addr).filter(|addr| *addr != self.addr(machine));
        let seeds: Vec<_> = others.map(|addr| addr.to_string()).collect();
        if !seeds.is_empty() {
            arguments.extend(["--join".to_owned(), seeds.join(",")]);
        }
        arguments
    }

    fn addr(&self, machine: usize) -> SocketAddr {
        SocketAddr::new(self.site.network.addr(self.first_machine + machine), PORT)
    }

    fn machine_of(&self, node: &NodeProcess) -> usize {
        (0..MACHINES).find(|machine| self.addr(*machine) == node.addr()).expect("a node runs on a machine")
    }

    fn clock_offset_file(&self, machine: usize) -> PathBuf {
        self.clocks.path().join(machine.to_string())
    }
}
