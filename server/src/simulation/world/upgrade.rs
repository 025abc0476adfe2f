//! An operator who upgrades the nodes, rolls back, upgrades them again, and lets the cluster version rise.

use std::sync::atomic::Ordering::Relaxed;

use rondache_protocol::bus::hello::VERSIONS;

use super::{Situation, World};
use crate::simulation::scenarios::SETTLE_MS;

const OLD: (u16, u16) = VERSIONS;
const NEW: (u16, u16) = (VERSIONS.0, VERSIONS.1 + 1);

impl World {
    /// Upgrades, rolls back, upgrades again, raises the cluster version, and checks that the old program cannot join.
    /// `fault` causes one fault, and lets the cluster recover.
    pub(in crate::simulation) fn upgrade(&mut self, fault: fn(&mut Self)) {
        for program in [NEW, OLD, NEW] {
            self.roll(program, fault);
            if self.versions().any(|version| version != OLD.1) {
                self.fail("the version has risen before its time");
            }
            self.end_round();
        }
        let host = self.some_host();
        self.switch_to_host(host);
        self.hosts[host].node.iter().for_each(|node| drop(node.run_alone("CONFIG SET upgrade-delay 1s")));
        self.run(500);
        fault(self);
        self.run_while(SETTLE_MS, |world| world.versions().any(|version| version != NEW.1));
        if self.versions().any(|version| version != NEW.1) {
            self.fail("the version has not risen");
        }
        self.reached.insert(Situation::VersionRaised);
        self.replace(host, OLD);
        self.run(3_000);
        if self.staying().contains(&host) {
            self.fail("a program that is too old has joined");
        }
        self.end(host);
        self.options.versions = NEW;
        self.restart(host);
        self.settle(SETTLE_MS);
    }

    fn versions(&self) -> impl Iterator<Item = u16> {
        self.nodes().map(|(_, node)| node.node.settings.load().cluster.version)
    }

    fn roll(&mut self, program: (u16, u16), fault: fn(&mut Self)) {
        self.options.versions = program;
        for host in 0..self.hosts.len() {
            self.replace(host, program);
            self.settle(SETTLE_MS);
            if self.random.u8(..4) == 0 {
                fault(self);
            }
        }
    }

    /// Ends a node by a leave or a crash, and starts a program on its host.
    fn replace(&mut self, host: usize, program: (u16, u16)) {
        if self.nodes().any(|(_, node)| node.replication.stats.diverged.load(Relaxed) > 0) {
            self.fail("a replica has not understood an effect");
        }
        if self.staying().len() > 3 && self.random.bool() {
            self.leave(host);
            self.run_while(SETTLE_MS, |world| world.hosts[host].node.is_some());
        } else {
            self.kill(host);
        }
        self.options.versions = program;
        self.restart(host);
    }
}
