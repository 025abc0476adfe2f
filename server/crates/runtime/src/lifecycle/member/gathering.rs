//! Which former members a restart waits for, and for how long.
//!
//! 1. No slot is claimed until `expect-nodes` nodes have met. A node that is alone cannot tell whether its cluster has
//!    stopped, or runs behind a network that is not up yet.
//! 2. The nodes wait for `restore-wait` for members that may have snapshots.
//! 3. They serve, and forget the members of their last stop that were not started again.
//!
//! A waiting node is in its cluster already. So new nodes can join it, and the operator's tools work.

use std::time::Duration;

use rondache_cluster::{
    absence::AddressSurvey,
    member::{MemberInfo, Standing},
    restart::{NodeRun, RestoreSources},
};
use rondache_config::cluster::PartitionPolicy;
use rondache_peers::{catalog::Catalog, problems::ONGOING_PROBLEM_TTL};
use rondache_system::clock;

use super::coordination::{Coordination, Output};

/// How many nodes must meet, unless `expect-nodes` is configured.
const NODES_EXPECTED_DEFAULT: usize = 2;
/// The wait for former members that have no newer keys, but may be starting, too. A longer wait is reported.
const BRIEF_MEMBER_WAIT: Duration = Duration::from_secs(1);
/// The wait for several ended members of the same machine, which a script may be starting one by one. It is shorter
/// than the default `request-deadline`, so that no request fails.
const SAME_MACHINE_WAIT: Duration = Duration::from_secs(4);
/// How long the wait for snapshots is still shown after its end.
const WAIT_PROBLEM_TTL: Duration = Duration::from_millis(200);

const START_ALONE_HINT: &str = "start them, or repair the network. Only if none of them runs, go on with this node's keys: \
    paste the 'rondache forget' that 'rondache status' prints";

impl Coordination {
    /// Takes the result of a poll of the seeds and the former members.
    pub fn on_address_survey(&mut self, survey: AddressSurvey) {
        self.restart.addresses = survey;
        self.forget_rest_of_stop();
    }

    /// Publishes what the restart waits for, and reports a long wait as a problem. Returns whether the wait is over.
    pub(super) fn update_member_wait(&self) -> bool {
        let node = &self.node;
        let restart = &self.restart;
        let sources = RestoreSources::of(&restart.offers);
        let absent = sources.absent_members(&self.view);
        let waited = clock::since(restart.last_offer_at);

        let lacks_nodes = self.lacks_expected_nodes(&absent);
        node.snapshots.publish_lacks_nodes(lacks_nodes);
        if lacks_nodes {
            node.snapshots.publish_awaits_members(false);
            // The first poll of the addresses may still end this wait.
            if waited >= 2 * BRIEF_MEMBER_WAIT {
                let what =
                    "this node serves no keys until it meets former members, which may be serving or have newer keys";
                node.cluster.problems.raise(ONGOING_PROBLEM_TTL, what.to_owned(), START_ALONE_HINT);
            }
            return false;
        }

        let has_all_offers = self.view.live().all(|member| restart.offers.contains_key(&member.info.identity));
        if !has_all_offers || self.view.members.is_empty() || !node.cluster.catalog.read(Catalog::is_initialized) {
            return false;
        }

        let (awaited, patience) = self.awaited_count_and_patience(&sources, &absent);
        let awaits_members = waited < patience && awaited > 0;
        node.snapshots.publish_awaits_members(awaits_members);
        if awaits_members && waited >= BRIEF_MEMBER_WAIT {
            node.cluster.problems.raise(
                WAIT_PROBLEM_TTL,
                format!("requests wait for {awaited} more nodes, which may have keys from before the restart"),
                "start these nodes; the cluster goes on without them after restore-wait, or when they are forgotten",
            );
        }

        waited >= patience
    }

    fn configured_nodes_expected(&self) -> Option<usize> {
        let cluster = &self.node.settings.load().cluster;
        cluster.configured.contains(&"expect-nodes").then_some(cluster.nodes_expected)
    }

    fn have_ended_on_this_machine(&self, members: &[&MemberInfo]) -> bool {
        let Some(me) = self.view.get(&self.node.cluster.identity) else { return false };
        members.iter().all(|member| self.restart.addresses.has_ended_beside(member, &me.info))
    }

    /// Whether too few nodes have met. A cluster that has shrunk below `expect-nodes` needs only its own members.
    fn lacks_expected_nodes(&self, absent: &[&MemberInfo]) -> bool {
        let default = if self.have_ended_on_this_machine(absent) { 1 } else { NODES_EXPECTED_DEFAULT };
        let expected = self.configured_nodes_expected().unwrap_or(default);
        // Under `majority` a minority would load its snapshots only to outdate the others', and to serve stale reads.
        let are_enough = self.view.live().count() >= expected && self.coordinator.may_write();
        let has_begun_to_serve = self.coordinator.table().nodes().iter().any(|node| self.view.is_alive(node));

        !absent.is_empty() && !are_enough && !has_begun_to_serve
    }

    /// How many members may bring snapshots, and how long the restart waits after the latest arrival.
    fn awaited_count_and_patience(&self, sources: &RestoreSources<'_>, absent: &[&MemberInfo]) -> (usize, Duration) {
        let restore_wait = Duration::from_millis(self.node.settings.load().snapshots.restore_wait_ms);
        let named_in_files = sources.missing_members(&self.view).len();
        if named_in_files > 0 {
            return (named_in_files, restore_wait);
        }
        if absent.is_empty() {
            return (0, Duration::ZERO);
        }

        let awaits_unknown_stop = sources.may_have_missed_stop() && self.configured_nodes_expected() != Some(1);
        match self.have_ended_on_this_machine(absent) {
            false if awaits_unknown_stop => (absent.len(), restore_wait),
            true if awaits_unknown_stop && absent.len() > 1 => (absent.len(), restore_wait.min(SAME_MACHINE_WAIT)),
            _ => (0, BRIEF_MEMBER_WAIT),
        }
    }

    /// Forgets the members that stopped together with this node, and were not started again. Otherwise a cluster that
    /// comes back with half of its nodes would never have a quorum.
    fn forget_rest_of_stop(&mut self) {
        let is_available = self.node.settings.load().cluster.partition_policy == PartitionPolicy::Available;
        if !self.restart.is_over() || !is_available {
            return;
        }

        let dead = self.view.standings().filter(|(_, it)| matches!(it, Standing::Missing | Standing::Ended));
        let dead = Vec::from_iter(dead.map(|(member, _)| &member.info));
        if !self.restart.addresses.rules_out_partition(&dead, &self.view) {
            return;
        }

        // A later run has died after the stop, and is an ordinary dead member.
        let took_part =
            |run: NodeRun| self.restart.stopped_with().iter().any(|it| it.dir_id == run.dir_id && run <= *it);
        for member in dead.into_iter().filter(|member| NodeRun::of(member).is_some_and(took_part)) {
            tracing::warn!(
                            member = member.name,
            address = %member.addrs.client,
                            "a member has not come back from the cluster's stop, and is forgotten"
                        );
            self.outputs.push(Output::Forget(member.identity.id));
        }
    }
}
