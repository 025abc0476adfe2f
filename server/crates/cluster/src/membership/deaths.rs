//! How a death is found and confirmed, and how a live member refutes it.
//!
//! **Refused connections** show that a process has ended. Once two members found an address refusing, its member is
//! dead. That is faster than gossip.
//!
//! **Suspects** refute a suspicion that they receive. But gossip reaches them only by chance, and repeats each item
//! only a limited number of times. After a partition, in which every member suspected every other, some members would
//! stay suspects for a minute. So a node notifies its suspects directly.
//!
//! **Reported deaths.** Gossip cannot undo a death. But a node that was cut off considers all others dead, and reports
//! that to the first member that it reaches again. If the other members believed the report, they would declare each
//! other dead, fail over their slots, and confirm claims that the isolated node made meanwhile.
//!
//! So a reported death counts as a suspicion at first. It is believed once this node itself has suspected the member
//! for a while. A live member refutes the suspicion before that. When a member really dies, this node usually suspects
//! it before the report arrives, so the failover is not delayed.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use foca::{Member as FocaMember, State};
use rondache_protocol::{
    bus::identity::{Identity, NodeId},
    time::ComponentTime,
};

use super::{
    Membership, Output,
    directory::{GossipItem, MemberState},
    exchange::Exchange,
    gossip::GossipId,
};

/// How long a report of a refused connection stays valid (ms).
const REFUSAL_REPORT_LIFETIME_MS: u64 = 3000;
/// How many members on average try an address themselves when they learn that it refuses connections.
const REFUSAL_PROBERS_MEAN: f64 = 4.0;
/// The largest number of suspected members that are told about the suspicion in one round.
const NOTIFIED_SUSPECTS_MAX: usize = 16;

/// Recent reports of refused connections, keyed by refusing member and reporter. Bound: one entry per pair of members.
#[derive(Debug, Default)]
pub(super) struct RefusedConnectionReports {
    found_at: HashMap<(Identity, Identity), ComponentTime>,
}

impl RefusedConnectionReports {
    /// Records that `of` has refused a connection from `by`. Returns whether this report is new.
    pub(super) fn add(&mut self, of: Identity, by: Identity, now: ComponentTime) -> bool {
        self.found_at.retain(|_, time| now.ms_since(*time) < REFUSAL_REPORT_LIFETIME_MS);
        self.found_at.insert((of, by), now).is_none()
    }

    /// Whether `by` has reported that `of` refuses connections.
    fn has_report(&self, of: Identity, by: Identity) -> bool {
        self.found_at.contains_key(&(of, by))
    }

    /// Whether any member has recently reported that `of` refuses connections.
    pub(super) fn has_recent_report(&self, of: Identity, now: ComponentTime) -> bool {
        self.found_at.iter().any(|((found, _), time)| *found == of && now.ms_since(*time) < REFUSAL_REPORT_LIFETIME_MS)
    }

    /// Whether `of` is dead: it has refused connections from two members. If no other member can check, a refusal to
    /// this node (`me`) is enough. `live` lists the other live members. One that has itself refused a connection from
    /// `me` is probably dead too, so it is not counted.
    fn is_death_confirmed(&self, of: Identity, me: Identity, live: impl Iterator<Item = Identity>) -> bool {
        let mut witnesses = 1;
        let mut findings = usize::from(self.has_report(of, me));
        for by in live.filter(|by| !self.has_report(*by, me)) {
            witnesses += 1;
            findings += usize::from(self.has_report(of, by));
        }
        findings >= witnesses.min(2)
    }

    /// Drops the refusal reports about a member that has come back.
    pub(super) fn forget(&mut self, of: Identity) {
        self.found_at.retain(|(found, _), _| *found != of);
    }
}

impl Membership {
    /// Reports that a connection to `of` was refused, or that another node listens at its address.
    pub fn on_connection_refused(&mut self, now: ComponentTime, of: Identity) {
        self.advance_clock(now);
        let by = self.me.identity;
        if self.is_live(&of) {
            if self.directory.with(|known| known.refusals.add(of, by, now)) {
                self.broadcast(&GossipItem::Refuses { of, by });
                let _ = self.foca.gossip(&mut self.runtime);
            }
            self.declare_dead_if_confirmed(of);
        } else if self.me.is_leaving {
            self.directory.with(|known| known.refusals.add(of, by, now));
        }
        self.process_pending_events();
    }

    /// Handles another member's report that `of` refuses connections. Declares `of` dead if enough members agree.
    /// Otherwise this node may be chosen at random to probe the address.
    pub(super) fn on_reported_refusal(&mut self, of: Identity) {
        if !self.is_live(&of) {
            return;
        }
        self.declare_dead_if_confirmed(of);
        let by = self.me.identity;
        let has_tried = self.directory.with(|known| known.refusals.has_report(of, by));
        let chance = REFUSAL_PROBERS_MEAN / self.states.all().len().max(1) as f64;
        if self.is_live(&of) && !has_tried && self.rng.f64() < chance {
            self.outputs.push(Output::Probe(of));
        }
    }

    /// Declares `of` dead if it has refused connections from enough members.
    fn declare_dead_if_confirmed(&mut self, of: Identity) {
        let me = self.me.identity;
        let others = self.states.live().map(|state| state.gossip_id.identity).filter(|identity| *identity != of);
        if !self.directory.with(|known| known.refusals.is_death_confirmed(of, me, others)) {
            return;
        }
        let Some(gossip_id) = self.states.get(of.id).map(|state| state.gossip_id) else { return };
        tracing::info!(member = ?of, "a member's address refuses connections, so it is dead");
        self.declare_dead(gossip_id);
    }

    /// Notifies up to `NOTIFIED_SUSPECTS_MAX` suspects that they are suspected. A live one refutes that at once.
    pub(super) fn notify_suspects(&mut self) {
        let suspects = self.foca.iter_membership_state().filter(|member| member.state() == State::Suspect);
        let messages = suspects.take(NOTIFIED_SUSPECTS_MAX).map(|member| {
            let message = Exchange::Suspected { renewal: member.id().renewal, incarnation: member.incarnation() };
            Output::Control { to: member.id().identity, message }
        });
        self.outputs.extend(messages);
    }

    /// Refutes the suspicion that the member `by` has of this node.
    pub(super) fn refute_suspicion(&mut self, by: Identity, renewal: u32, incarnation: u16) {
        let me = *self.foca.identity();
        if me.renewal == renewal {
            let suspicion = std::iter::once(FocaMember::new(me, incarnation, State::Suspect));
            if let Err(error) = self.foca.apply_many(suspicion, false, &mut self.runtime) {
                tracing::debug!(%error, "gossip: a suspicion could not be refuted");
            }
        }

        // Any message from this node contains its current incarnation, which refutes the suspicion.
        if let Some(gossip_id) = self.states.get(by.id).map(|state| state.gossip_id)
            && let Err(error) = self.foca.announce(gossip_id, &mut self.runtime)
        {
            tracing::debug!(%error, member = ?by, "gossip: cannot send an announcement");
        }
    }
}

/// A live member.
#[derive(Clone, Copy, Debug)]
struct LiveMember {
    gossip_id: GossipId,
    suspect_since: Option<ComponentTime>,
}

/// Reports of deaths that this node does not believe yet. At most one entry per member.
#[derive(Debug, Default)]
pub(super) struct ReportedDeaths {
    living: BTreeMap<NodeId, LiveMember>,
    /// For each member: the `GossipId::freshness` of the id that was reported dead, and the time of the first report.
    reported: BTreeMap<NodeId, ((u64, u32), ComponentTime)>,
    /// For how long this node must have suspected a member before it believes the report (ms).
    suspicion_ms_min: u64,
}

impl ReportedDeaths {
    /// Replaces the list of live members, and sets how long one must be suspected before its reported death is
    /// believed.
    pub(super) fn refresh<'a>(&mut self, living: impl Iterator<Item = &'a MemberState>, suspicion_min: Duration) {
        self.suspicion_ms_min = suspicion_min.as_millis() as u64;
        let living = living.map(|state| {
            let MemberState { gossip_id, suspect_since, .. } = *state;
            (gossip_id.identity.id, LiveMember { gossip_id, suspect_since })
        });
        self.living = living.collect();
    }

    /// Returns whether a reported death counts only as a suspicion. If so, remembers the report for `take_confirmed`.
    pub(super) fn downgrade_to_suspicion(&mut self, dead: GossipId, now: ComponentTime) -> bool {
        let suspicion_ms_min = self.suspicion_ms_min;
        let Some(living) = self.living.get(&dead.identity.id) else { return false };
        let is_outdated = dead.freshness() < living.gossip_id.freshness();
        let is_suspect = living.suspect_since.is_some_and(|since| now.ms_since(since) >= suspicion_ms_min);
        if is_outdated || (is_suspect && dead.freshness() == living.gossip_id.freshness()) {
            return false;
        }

        let reported = self.reported.entry(dead.identity.id).or_insert((dead.freshness(), now));
        if reported.0 != dead.freshness() {
            *reported = (dead.freshness(), now);
        }
        true
    }

    /// Takes the members that were reported dead and have been suspect for long enough: they are dead.
    pub(super) fn take_confirmed(&mut self, now: ComponentTime) -> Vec<GossipId> {
        let suspicion_ms_min = self.suspicion_ms_min;
        let mut confirmed = Vec::new();
        self.reported.retain(|id, (freshness, reported_at)| {
            let Some(living) = self.living.get(id).filter(|living| living.gossip_id.freshness() <= *freshness) else {
                return false;
            };

            let is_young = now.ms_since(*reported_at) < suspicion_ms_min;
            let is_same = living.gossip_id.freshness() == *freshness;
            match living.suspect_since.filter(|_| is_same) {
                Some(since) if now.ms_since(since) >= suspicion_ms_min => confirmed.push(living.gossip_id),
                Some(_) => return true,
                // Keep a recent report: this node may soon suspect the member itself.
                None => return is_young,
            }
            false
        });
        confirmed
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    const fn at_ms(ms: u64) -> ComponentTime {
        ComponentTime::from_ms(ms)
    }

    fn node(id: u128) -> Identity {
        Identity { generation: 1, id: NodeId(id) }
    }

    #[test]
    fn one_finding_is_enough_if_no_other_member_can_check() {
        let mut refusals = RefusedConnectionReports::default();
        refusals.add(node(2), node(1), ComponentTime::ZERO);
        assert!(refusals.is_death_confirmed(node(2), node(1), [].into_iter()));
        assert!(!refusals.is_death_confirmed(node(2), node(1), [node(3)].into_iter()));
    }

    #[test]
    fn two_findings_are_needed_if_there_are_more_members() {
        let mut refusals = RefusedConnectionReports::default();
        refusals.add(node(2), node(1), ComponentTime::ZERO);
        refusals.add(node(2), node(4), at_ms(10));
        assert!(refusals.is_death_confirmed(node(2), node(1), [node(3), node(4)].into_iter()));
    }

    #[test]
    fn finding_of_a_member_that_refuses_itself_is_not_needed() {
        let mut refusals = RefusedConnectionReports::default();
        refusals.add(node(2), node(1), ComponentTime::ZERO);
        refusals.add(node(3), node(1), ComponentTime::ZERO);
        assert!(refusals.is_death_confirmed(node(2), node(1), [node(3)].into_iter()));
    }

    #[test]
    fn old_findings_do_not_count() {
        let mut refusals = RefusedConnectionReports::default();
        refusals.add(node(2), node(1), ComponentTime::ZERO);
        refusals.add(node(2), node(4), at_ms(REFUSAL_REPORT_LIFETIME_MS));
        assert!(!refusals.is_death_confirmed(node(2), node(1), [node(3), node(4)].into_iter()));
    }

    fn state(renewal: u32, suspect_since: Option<ComponentTime>) -> MemberState {
        let identity = Identity { generation: 1, id: NodeId(2) };
        let bus = SocketAddr::from(([127, 0, 0, 1], 1));
        MemberState {
            gossip_id: GossipId { identity, renewal, bus },
            suspect_since,
            dead_since: None,
            has_refused: false,
        }
    }

    fn reported_deaths(state: &MemberState) -> ReportedDeaths {
        let mut reported_deaths = ReportedDeaths::default();
        reported_deaths.refresh([state].into_iter(), Duration::from_millis(600));
        reported_deaths
    }

    #[test]
    fn reported_death_is_dropped_if_the_member_stays_healthy() {
        let member = state(0, None);
        let mut reported_deaths = reported_deaths(&member);
        assert!(reported_deaths.downgrade_to_suspicion(member.gossip_id, at_ms(1_000)));
        assert!(reported_deaths.take_confirmed(at_ms(1_500)).is_empty());
        assert!(reported_deaths.take_confirmed(at_ms(2_000)).is_empty());
        assert!(reported_deaths.reported.is_empty());
    }

    #[test]
    fn reported_death_of_a_suspect_is_believed_after_a_while() {
        let member = state(0, Some(at_ms(900)));
        let mut reported_deaths = reported_deaths(&member);
        assert!(reported_deaths.downgrade_to_suspicion(member.gossip_id, at_ms(1_000)));
        assert!(reported_deaths.take_confirmed(at_ms(1_400)).is_empty());
        assert!(!reported_deaths.downgrade_to_suspicion(member.gossip_id, at_ms(1_500)));
        assert_eq!(reported_deaths.take_confirmed(at_ms(1_500)), [member.gossip_id]);
    }

    #[test]
    fn death_of_an_earlier_renewal_is_ignored() {
        let mut reported_deaths = reported_deaths(&state(1, Some(ComponentTime::ZERO)));
        assert!(
            !reported_deaths.downgrade_to_suspicion(state(0, None).gossip_id, at_ms(5_000)),
            "gossip drops it by itself"
        );
        assert!(
            reported_deaths.downgrade_to_suspicion(state(2, None).gossip_id, at_ms(5_000)),
            "its suspicion was of an earlier one"
        );
    }
}
