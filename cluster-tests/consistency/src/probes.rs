//! Keys beside the workloads, with promises that hold in every mode.
//!
//! | keys | their clients | afterwards |
//! |---|---|---|
//! | untouched | write them once, before the fault | all exist |
//! | abandoned | write them at a frozen node, give up, repeat that at another node, and delete them | none exists |
//! | renewed | renew their TTLs during a freeze | no subscriber has got `expired` |

use std::{net::SocketAddr, time::Duration};

use rondache_test_kit::wire::Wire;

use crate::cluster::Fault;

const UNTOUCHED_KEYS: usize = 1_000;
const ABANDONED_KEYS: usize = 20;
const RENEWED_KEYS: usize = 100;
/// The first TTL of the renewed keys. It outlasts a failover, but not the freeze.
pub(crate) const TTL: Duration = Duration::from_secs(6);

fn keys(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}:{number}")).collect()
}

fn count_existing(addr: SocketAddr, keys: &[String]) -> usize {
    let reply = Wire::connect(addr).query_text(&format!("EXISTS {}", keys.join(" ")));
    reply.parse().unwrap_or_else(|_| panic!("{reply} in a calm cluster"))
}

/// Runs a command for each key `K`, and returns the keys for which the reply was `wanted`.
fn run_for_each(wire: &mut Wire, keys: &[String], line: &str, wanted: &str) -> Vec<String> {
    keys.iter().for_each(|key| wire.send(&line.replace('K', key)));
    keys.iter().filter(|_| wire.read_line() == wanted).cloned().collect()
}

pub(crate) struct UntouchedKeys(Vec<String>);

impl UntouchedKeys {
    pub(crate) fn write(addr: SocketAddr, fault: Fault) -> Self {
        let keys = keys(&format!("untouched:{}", fault.name()), UNTOUCHED_KEYS);
        Wire::connect(addr).assert_reply(&format!("MSET {} old|WAIT 1 0", keys.join(" old ")), "+OK|:1|");
        Self(keys)
    }

    pub(crate) fn find_breach(&self, addr: SocketAddr) -> Option<String> {
        let lost = self.0.len() - count_existing(addr, &self.0);
        (lost > 0).then(|| format!("{lost} of {UNTOUCHED_KEYS} untouched keys are lost"))
    }
}

/// The clients of the abandoned and the renewed keys.
pub(crate) struct FreezeProbes {
    healthy: SocketAddr,
    subscriber: Wire,
    at_victim: Vec<Wire>,
    abandoned: Vec<String>,
    renewed: Vec<String>,
}

impl FreezeProbes {
    /// Call it just before the freeze.
    pub(crate) fn prepare(victim: SocketAddr, healthy: SocketAddr) -> Self {
        let at_victim = (0..ABANDONED_KEYS).map(|_| Wire::connect(victim)).collect();
        let mut subscriber = Wire::connect(healthy);
        subscriber.query_text("SUBSCRIBE __keyevent@0__:expired");

        let mut wire = Wire::connect(healthy);
        let line = format!("SET K alive EX {}", TTL.as_secs());
        let renewed = run_for_each(&mut wire, &keys("renewed", RENEWED_KEYS), &line, "+OK");
        wire.assert_reply("WAIT 1 0", ":1|");

        Self { healthy, subscriber, at_victim, abandoned: keys("abandoned", ABANDONED_KEYS), renewed }
    }

    /// Call it during the freeze. Half of the clients close their connections. Keys whose commands fail are left out.
    pub(crate) fn give_up_and_renew(&mut self) {
        self.at_victim.iter_mut().zip(&self.abandoned).for_each(|(wire, key)| wire.send(&format!("SET {key} old")));
        self.at_victim.truncate(ABANDONED_KEYS / 2);

        let mut wire = Wire::connect(self.healthy);
        self.renewed = run_for_each(&mut wire, &self.renewed, "EXPIRE K 600", ":1");
        let repeated = run_for_each(&mut wire, &self.abandoned, "SET K old", "+OK");
        self.abandoned = run_for_each(&mut wire, &repeated, "DEL K", ":1");
    }

    pub(crate) fn find_breaches(mut self) -> Vec<String> {
        self.subscriber.send("PING end");
        let events = self.subscriber.read_until("|end|");
        let expired = self.renewed.iter().filter(|key| events.contains(&format!("|{key}|"))).count();
        let revived = count_existing(self.healthy, &self.abandoned);

        let counts = [(expired, "living keys were reported as expired"), (revived, "deleted keys are back")];
        counts.into_iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}")).collect()
    }
}
