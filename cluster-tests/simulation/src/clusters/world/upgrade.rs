//! An operator who upgrades the nodes, rolls back, upgrades them again, and lets the cluster version rise.

use rondache_peers::status::ReplicationCount;
use rondache_protocol::bus::hello::VERSIONS;

use super::{CoveragePoint, World};
use crate::clusters::scenarios::SETTLE_TIMEOUT_MS;

const OLD_PROGRAM_VERSIONS: (u16, u16) = VERSIONS;
const NEW_PROGRAM_VERSIONS: (u16, u16) = (VERSIONS.0, VERSIONS.1 + 1);

impl World {
    /// Upgrades, rolls back, upgrades again, raises the cluster version, and checks that the old binary cannot join.
    /// `fault` causes one fault, and lets the cluster recover.
    pub(in crate::clusters) fn play_upgrade_and_rollback(&mut self, fault: fn(&mut Self)) {
        for program in [NEW_PROGRAM_VERSIONS, OLD_PROGRAM_VERSIONS, NEW_PROGRAM_VERSIONS] {
            self.rolling_restart(program, fault);
            if self.cluster_versions().any(|version| version != OLD_PROGRAM_VERSIONS.1) {
                self.fail("the version has risen before its time");
            }
            self.end_round();
        }

        let host = self.random_active_host();
        self.switch_to_host(host);
        self.hosts[host].node.iter().for_each(|node| drop(node.run_in_new_session("CONFIG SET upgrade-delay 1s")));
        self.run(500);
        fault(self);

        self.run_while(SETTLE_TIMEOUT_MS, |world| {
            world.cluster_versions().any(|version| version != NEW_PROGRAM_VERSIONS.1)
        });
        if self.cluster_versions().any(|version| version != NEW_PROGRAM_VERSIONS.1) {
            self.fail("the version has not risen");
        }
        self.reached.insert(CoveragePoint::VersionRaised);

        self.restart_with_program(host, OLD_PROGRAM_VERSIONS);
        self.run(3_000);
        if self.active_hosts().contains(&host) {
            self.fail("a binary that is too old has joined");
        }

        self.end_node_process(host);
        self.options.versions = NEW_PROGRAM_VERSIONS;
        self.restart(host);
        self.settle(SETTLE_TIMEOUT_MS);
    }

    fn cluster_versions(&self) -> impl Iterator<Item = u16> {
        self.nodes().map(|(_, node)| node.node.settings.load().cluster.version)
    }

    fn rolling_restart(&mut self, program: (u16, u16), fault: fn(&mut Self)) {
        self.options.versions = program;
        for host in 0..self.hosts.len() {
            self.restart_with_program(host, program);
            self.settle(SETTLE_TIMEOUT_MS);
            if self.random.u8(..4) == 0 {
                fault(self);
            }
        }
    }

    /// Ends a node by a leave or a crash, and restarts it as a release that supports the cluster versions `program`.
    fn restart_with_program(&mut self, host: usize, program: (u16, u16)) {
        if self.nodes().any(|(_, node)| node.replication.stats.get(ReplicationCount::Diverged) > 0) {
            self.fail("a replica has not understood an effect");
        }
        if self.active_hosts().len() > 3 && self.random.bool() {
            self.terminate_if_enough_remain(host);
            self.run_while(SETTLE_TIMEOUT_MS, |world| world.hosts[host].node.is_some());
        } else {
            self.kill(host);
        }
        self.options.versions = program;
        self.restart(host);
    }
}
