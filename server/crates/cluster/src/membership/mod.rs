//! Which nodes are members, and whether each is alive, suspect or dead: SWIM gossip (by the foca crate) without I/O,
//! and what Rondache adds to it.
//!
//! [`Membership`] is a state machine. The caller passes in time, randomness and messages, and sends the datagrams and
//! control messages that come out. So a simulation can drive a thousand members. Three things are added to SWIM: each
//! member's [`MemberInfo`] travels with the gossip; members compare all that they know over the control links
//! (push-pull), which repairs what lost datagrams left out; a member whose address refuses connections is declared dead
//! at once.
//!
//! | module | holds |
//! |---|---|
//! | `directory` | what this node knows of the members: their infos and states, and how these spread |
//! | `deaths` | how a death is found and confirmed, and how a live member refutes it |
//! | [`exchange`] | push-pull: comparing what two members know |
//! | `gossip` | what foca needs: names and encoding of members, timers, settings |
//! | [`seal`] | encrypted datagrams |

mod deaths;
mod directory;
pub mod exchange;
mod gossip;
pub mod seal;
#[cfg(test)]
mod tests;

use std::{net::SocketAddr, sync::Arc};

use foca::{Foca, Member as FocaMember, OwnedNotification, State, Timer};
use rand::{SeedableRng, rngs::StdRng};
use rondache_protocol::{
    bus::{
        codec,
        identity::{Identity, NodeId},
    },
    time::ComponentTime,
};

pub use self::directory::GossipItem;
pub use self::gossip::GossipSettings;
use self::{
    directory::{Directory, MemberState, MemberStates, check_name_lengths},
    exchange::{Exchange, MemberRecord, digest},
    gossip::{FocaRuntime, GossipCodec, GossipId, without_scope},
};
use crate::member::{Health, Member, MemberInfo, Standing, View};

/// [`Membership::tick`] must be called at least this often (ms), if there are other members.
const TICK_MS: u64 = 100;
/// If `Membership` is not called for longer than this (ms), this node was frozen or starved of CPU. Its timers are then
/// postponed, so that it does not suspect other members.
const OWN_STALL_THRESHOLD_MS: u64 = 600;
/// How often old members are forgotten and missing infos are requested (ms).
const MAINTENANCE_INTERVAL_MS: u64 = 500;
/// How often a node compares what it knows with another member (ms). Up to half of this is added at random.
const PUSH_PULL_INTERVAL_MS: u64 = 4000;
/// A node forgets missing members only if it has had its quorum for this long (ms). If it is cut off in one direction,
/// it hears some of them again after `forget-after`, and takes them for alive until they have failed a probe.
/// A long `suspicion-timeout` extends this time.
const STEADY_QUORUM_MS: u64 = 10_000;
/// The largest number of members that this node contacts at once when it tries to rejoin the cluster.
const ANNOUNCE_FANOUT_MAX: usize = 16;
/// For how many ticks a node keeps gossiping its departure.
const DEPARTURE_GOSSIP_TICKS: u32 = 5;

/// The members, as one node knows them.
pub struct Membership {
    foca: Foca<GossipId, GossipCodec, StdRng, Directory>,
    directory: Directory,
    runtime: FocaRuntime,
    outputs: Vec<Output>,
    states: MemberStates,
    me: MemberInfo,
    view: Arc<View>,
    /// Whether something has changed since `view` was made.
    is_stale: bool,
    tuning: GossipSettings,
    configured_members: usize,
    rng: fastrand::Rng,
    exchange_due_at: ComponentTime,
    announce_due_at: ComponentTime,
    maintenance_due_at: ComponentTime,
    suspects_due_at: ComponentTime,
    keeps_missing_until: ComponentTime,
    refuted_deaths: u64,
    /// Ticks left in which this node gossips its departure. `None`: it has not left.
    departure_ticks: Option<u32>,
}

impl std::fmt::Debug for Membership {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Membership").field("me", &self.me).field("states", &self.states).finish_non_exhaustive()
    }
}

impl Membership {
    /// A cluster of this node alone. `seed` determines all random choices.
    pub fn new(me: MemberInfo, tuning: GossipSettings, seed: u64, now: ComponentTime) -> Self {
        let gossip_id = GossipId { identity: me.identity, renewal: 0, bus: without_scope(me.addrs.bus) };
        let directory = Directory::new(me.identity.id);
        let config = gossip::foca_config(1, &tuning);
        let rng = StdRng::seed_from_u64(seed);
        let codec = GossipCodec { directory: directory.clone() };
        let foca = Foca::with_custom_broadcast(gossip_id, config, rng, codec, directory.clone());

        let mut this = Self {
            foca,
            directory,
            runtime: FocaRuntime::new(now),
            outputs: Vec::new(),
            states: MemberStates::default(),
            me,
            view: Arc::default(),
            is_stale: true,
            tuning,
            configured_members: 1,
            rng: fastrand::Rng::with_seed(seed),
            exchange_due_at: now + PUSH_PULL_INTERVAL_MS,
            announce_due_at: now,
            maintenance_due_at: now,
            suspects_due_at: now,
            keeps_missing_until: now,
            refuted_deaths: 0,
            departure_ticks: None,
        };
        this.broadcast(&GossipItem::Info(this.me.clone()));
        this
    }

    /// This node's own info.
    pub fn me(&self) -> &MemberInfo {
        &self.me
    }

    /// How many times the other members declared this running node dead, and it came back.
    pub fn refuted_deaths(&self) -> u64 {
        self.refuted_deaths
    }

    /// Merges the `members` that a seed has sent, when this node joins or asks its seeds again.
    pub fn on_seed_member_list(&mut self, now: ComponentTime, members: Vec<MemberRecord>) {
        self.advance_clock(now);
        // Do not gossip the first list: the other members know it already, and it would fill this node's datagrams for
        // many seconds.
        let is_new = self.states.all().len() > 0;
        members.into_iter().for_each(|entry| self.merge_member_record(entry, is_new));
        self.gossip_now();
        self.process_pending_events();
    }

    /// Adds a node that joins the cluster through this node, and gossips its info. Returns `false` if this node has
    /// left, or its cluster has begun to stop. The new member would get no keys then, and keep the others from saving
    /// theirs.
    pub fn on_joiner(&mut self, now: ComponentTime, info: MemberInfo) -> bool {
        if self.departure_ticks.is_some() || self.me.is_leaving && self.view().has_begun_to_stop() {
            return false;
        }
        self.advance_clock(now);
        if check_name_lengths(&info).is_ok() {
            self.broadcast(&GossipItem::Info(info.clone()));
            self.merge_member_record(MemberRecord { info, renewal: 0, dead_for_ms: None }, true);
            self.gossip_now();
        }
        self.process_pending_events();
        true
    }

    /// Handles the payload of a gossip datagram that [`seal`] has decrypted.
    ///
    /// # Errors
    /// The payload is invalid.
    pub fn on_gossip_payload(&mut self, now: ComponentTime, payload: &[u8]) -> Result<(), InvalidGossip> {
        if self.departure_ticks.is_some() {
            return Ok(());
        }
        self.advance_clock(now);
        let handled = self.foca.handle_data(payload, &mut self.runtime);
        self.process_pending_events();
        handled.map_err(|error| InvalidGossip::new(&error))
    }

    /// Runs the timers that are due. To be called at [`Membership::next_due`].
    pub fn tick(&mut self, now: ComponentTime) {
        self.advance_clock(now);
        if let Some(departure_ticks) = &mut self.departure_ticks {
            if *departure_ticks > 0 {
                *departure_ticks -= 1;
                let _ = self.foca.gossip(&mut self.runtime);
            }
            return self.process_pending_events();
        }

        while let Some(timer) = self.runtime.pop_due_timer() {
            if self.is_timer_of_refuted_suspicion(&timer) {
                continue;
            }
            if let Err(error) = self.foca.handle_timer(timer, &mut self.runtime) {
                tracing::debug!(%error, "gossip: a timer failed");
            }
        }

        if now >= self.suspects_due_at {
            self.states.mark_suspects(self.foca.iter_membership_state(), now);
            // Looking at every member takes time, so it is done less often in a large cluster.
            self.suspects_due_at = now + TICK_MS.max(self.states.all().len() as u64);
            let confirmed = self.directory.with(|known| known.reported_deaths.take_confirmed(now));
            confirmed.into_iter().for_each(|gossip_id| self.declare_dead(gossip_id));
        }

        if now >= self.maintenance_due_at {
            self.maintenance_due_at = now + MAINTENANCE_INTERVAL_MS;
            self.maintain();
        }

        self.process_pending_events();
    }

    /// When [`Membership::tick`] is to be called next.
    pub fn next_due(&self) -> ComponentTime {
        // A node that has announced its departure runs no timers, so they would stay due for ever.
        if self.departure_ticks == Some(0) {
            return self.runtime.now + TICK_MS;
        }
        let is_alone = self.states.all().len() == 0 && self.departure_ticks.is_none();
        let tick_at = self.runtime.now + if is_alone { MAINTENANCE_INTERVAL_MS } else { TICK_MS };
        self.runtime.next_due().map_or(tick_at, |due_at| due_at.min(tick_at))
    }

    /// Changes this node's own info and gossips it. The identity cannot change.
    pub fn update_own_info(&mut self, now: ComponentTime, change: impl FnOnce(&mut MemberInfo)) {
        self.advance_clock(now);
        let before = self.me.clone();
        change(&mut self.me);
        self.me.identity = before.identity;

        if self.me != before {
            self.me.version = before.version.saturating_add(1);
            self.broadcast(&GossipItem::Info(self.me.clone()));
            if self.me.addrs.bus != before.addrs.bus {
                let moved = GossipId { bus: without_scope(self.me.addrs.bus), ..self.foca.identity().renewed() };
                let changed = self.foca.change_identity(moved, &mut self.runtime);
                self.rejoin_after_id_change(changed);
            }
            self.is_stale = true;
            self.gossip_now();
        }

        self.process_pending_events();
    }

    /// Leaves the cluster, after the node has handed over its slots. From now on it ignores what it receives. The
    /// caller keeps calling [`Membership::tick`] for a second, so that the other members learn of the departure.
    pub fn depart(&mut self, now: ComponentTime) {
        self.advance_clock(now);
        if let Err(error) = self.foca.leave_cluster(&mut self.runtime) {
            tracing::debug!(%error, "gossip: the departure could not be sent");
        }
        self.departure_ticks = Some(DEPARTURE_GOSSIP_TICKS);
        self.process_pending_events();
    }

    /// Marks a dead member as having left, so that it no longer counts for the quorum size, and gossips that. Returns
    /// `false` if the member is not dead.
    pub fn forget(&mut self, now: ComponentTime, id: NodeId) -> bool {
        self.advance_clock(now);
        let is_dead = self.states.get(id).is_some_and(|state| !state.is_live());
        let info = self.directory.with(|known| known.infos.get(&id).cloned()).filter(|_| is_dead);
        if let Some(info) = info.as_ref().filter(|info| !info.is_leaving) {
            let left = MemberInfo { is_leaving: true, version: info.version.saturating_add(1), ..info.clone() };
            self.directory.with(|known| known.insert_if_newer(&left));
            self.broadcast(&GossipItem::Info(left));
            self.gossip_now();
        }
        self.process_pending_events();
        info.is_some()
    }

    /// The members as this node sees them.
    pub fn view(&mut self) -> Arc<View> {
        if std::mem::take(&mut self.is_stale) {
            let mut members = self.directory.with(|known| {
                let member = |state: &MemberState| {
                    let info = known.infos.get(&state.gossip_id.identity.id)?;
                    let is_same_run = info.identity == state.gossip_id.identity;
                    is_same_run.then(|| (info.identity.id, Member { info: info.clone(), health: state.health() }))
                };
                self.states.all().filter_map(member).collect::<std::collections::BTreeMap<_, _>>()
            });

            members.insert(self.me.identity.id, Member { info: self.me.clone(), health: Health::Alive });
            if members != self.view.members {
                self.view = Arc::new(View { version: self.view.version + 1, members });
            }
        }

        self.view.clone()
    }

    /// Takes the outputs that the caller has to carry out.
    pub fn take_outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }

    /// Sets the time, before any input is handled. If this node itself was frozen, postpones all timers, so that it
    /// does not suspect members whose replies it could not read.
    fn advance_clock(&mut self, now: ComponentTime) {
        let gap_ms = now.ms_since(self.runtime.now);
        if gap_ms > OWN_STALL_THRESHOLD_MS {
            self.runtime.postpone_timers(gap_ms - TICK_MS);
        }
        self.runtime.now = now.max(self.runtime.now);
        self.directory.with(|known| known.now = now);
    }

    /// Runs after each input: handles the reported refusals and member changes, and moves queued datagrams to
    /// `outputs`.
    fn process_pending_events(&mut self) {
        loop {
            let refusing = self.directory.with(|known| {
                self.is_stale |= std::mem::take(&mut known.has_changed);
                std::mem::take(&mut known.refusing)
            });
            refusing.into_iter().for_each(|of| self.on_reported_refusal(of));

            if self.runtime.notifications.is_empty() {
                break;
            }
            for notification in std::mem::take(&mut self.runtime.notifications) {
                self.on_notification(notification);
            }
        }

        // A member that forgets this node just as it returns marks it as having left, under a higher version.
        if let Some((generation, version)) = self.directory.with(|known| known.own_version_heard.take())
            && generation == self.me.identity.generation
            && version > self.me.version
        {
            self.me.version = version.saturating_add(1);
            self.is_stale = true;
            self.broadcast(&GossipItem::Info(self.me.clone()));
        }

        if self.states.take_changed() {
            self.is_stale = true;
            let suspicion_min = gossip::suspicion_timeout(&self.tuning, self.states.live().count() + 1) / 2;
            self.directory.with(|known| known.reported_deaths.refresh(self.states.live(), suspicion_min));
        }

        let datagrams = self.runtime.datagrams.drain(..);
        self.outputs.extend(datagrams.map(|(to, payload)| Output::Datagram { to, payload }));
    }

    /// Whether this is the timeout of a suspicion that was already refuted. Such timers are skipped: foca 2.0 would
    /// tell the live member that it is dead, and the member would rejoin needlessly.
    fn is_timer_of_refuted_suspicion(&self, timer: &Timer<GossipId>) -> bool {
        let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = timer else { return false };
        let is_meant = |member: &FocaMember<GossipId>| member.id() == member_id && member.incarnation() == *incarnation;
        !self.foca.iter_membership_state().any(|member| is_meant(member) && member.state() == State::Suspect)
    }

    fn on_notification(&mut self, notification: OwnedNotification<GossipId>) {
        match notification {
            OwnedNotification::MemberUp(gossip_id) => {
                self.directory.with(|known| known.refusals.forget(gossip_id.identity));
                self.states.mark_alive(gossip_id);
            }
            OwnedNotification::MemberDown(gossip_id) => self.states.mark_dead(gossip_id, self.runtime.now),
            OwnedNotification::Rename(_, gossip_id) => self.states.update_gossip_id(gossip_id),
            OwnedNotification::Rejoin(_) => {
                self.refuted_deaths += 1;
                // Raise the info's version by 2, not 1. Another member's `forget` may have used the next version to
                // mark this node as having left.
                self.me.version = self.me.version.saturating_add(2);
                self.broadcast(&GossipItem::Info(self.me.clone()));
                self.is_stale = true;
                self.rejoin_after_id_change(Ok(()));
            }
            OwnedNotification::Active | OwnedNotification::Idle | OwnedNotification::Defunct => {}
        }
    }

    /// Resumes gossip after this node's gossip id has changed. Applying an empty member list makes foca probe members
    /// again, without waiting for a message.
    ///
    /// This node also announces itself, in case another member's id has changed at the same time. This node then sends
    /// to that member's old id, and foca drops every message to an old id except an announcement. Without announcements
    /// the two nodes would take each other for dead.
    fn rejoin_after_id_change(&mut self, changed: Result<(), foca::Error>) {
        let connected = changed.and_then(|()| self.foca.apply_many(std::iter::empty(), false, &mut self.runtime));
        if let Err(error) = connected {
            tracing::debug!(%error, "gossip: cannot rejoin");
        }
        self.announce_to_random_members();
    }

    /// Announces this node to some members, dead or alive.
    fn announce_to_random_members(&mut self) {
        let known: Vec<GossipId> = self.states.all().map(|state| state.gossip_id).collect();
        for gossip_id in self.rng.choose_multiple(known, ANNOUNCE_FANOUT_MAX) {
            if let Err(error) = self.foca.announce(gossip_id, &mut self.runtime) {
                tracing::debug!(%error, member = ?gossip_id.identity, "gossip: cannot send an announcement");
            }
        }
    }

    fn declare_dead(&mut self, gossip_id: GossipId) {
        let applied = self.foca.apply_many(std::iter::once(FocaMember::down(gossip_id)), true, &mut self.runtime);
        if applied.and_then(|()| self.foca.gossip(&mut self.runtime)).is_err() {
            tracing::debug!(member = ?gossip_id.identity, "gossip: a death could not be sent");
        }
    }

    fn is_live(&self, identity: &Identity) -> bool {
        self.states.get(identity.id).is_some_and(|state| state.is_live() && state.gossip_id.identity == *identity)
    }

    /// Sends the item along with the gossip from now on.
    fn broadcast(&mut self, item: &GossipItem) {
        let encoded = codec::encode(item).map_err(|error| error.to_string());
        if let Err(error) = encoded.and_then(|item| self.foca.add_broadcast(&item).map_err(|error| error.to_string())) {
            tracing::error!(%error, "gossip: an item could not be queued");
        }
    }

    /// Gossips now, without waiting for the next period.
    fn gossip_now(&mut self) {
        if let Err(error) = self.foca.gossip(&mut self.runtime) {
            tracing::debug!(%error, "gossip: nothing could be sent");
        }
    }

    /// Does the periodic work: forgets members that died long ago, adapts foca's settings to the cluster's size,
    /// requests missing infos, contacts suspect and dead members, and starts a push-pull if one is due.
    fn maintain(&mut self) {
        let now = self.runtime.now;
        // Without a quorum, keep the missing members. A cut-off node that forgot them would form a quorum of its own.
        let view = self.view();
        let is_missing = |(_, standing): &(&Member, Standing)| matches!(standing, Standing::Missing | Standing::Ended);
        let missing = view.standings().filter(is_missing).map(|(member, _)| member.info.identity.id);
        if !view.has_quorum() {
            let suspicion_ms = gossip::suspicion_timeout(&self.tuning, view.members.len()).as_millis() as u64;
            self.keeps_missing_until = now + STEADY_QUORUM_MS.max(3 * suspicion_ms);
        }
        let staying: Vec<NodeId> = missing.filter(|_| now < self.keeps_missing_until).collect();

        if self.me.is_leaving {
            // Try to connect to the dead members, to learn whether their processes have ended. The last node to leave
            // saves its keys only in that case: a member that is merely cut off may still be serving.
            let missing = view.standings().filter(|(_, standing)| *standing == Standing::Missing);
            self.outputs.extend(missing.map(|(member, _)| Output::Probe(member.info.identity)));
        }

        self.directory.with(|known| {
            self.states.record_refused_connections(|member| known.refusals.has_recent_report(member, now));
            let forgotten =
                self.states.forget_long_dead(&known.infos, self.tuning.forget_after, now, |id| staying.contains(id));
            forgotten.iter().for_each(|id| drop(known.infos.remove(id)));
        });

        let live = self.states.live().count() + 1;
        if live != self.configured_members {
            self.configured_members = live;
            // Cannot fail: foca rejects only changes of settings that are constant here.
            let _ = self.foca.set_config(gossip::foca_config(live, &self.tuning));
        }

        self.request_missing_infos();
        self.notify_suspects();
        self.announce_if_isolated();

        if now >= self.exchange_due_at {
            self.exchange_due_at = now + PUSH_PULL_INTERVAL_MS + self.rng.u64(..PUSH_PULL_INTERVAL_MS / 2);
            if let Some(to) = self.random_live_member() {
                let message = Exchange::Digest(digest(self.summaries().iter()));
                self.outputs.push(Output::Control { to, message });
            }
        }
    }

    /// Announces this node to some members while it is alone or has no quorum, so that it finds them after a partition.
    /// Foca's own announcements to dead members are not enough: they stop when foca knows no live member, and after
    /// `forget-after`.
    fn announce_if_isolated(&mut self) {
        let now = self.runtime.now;
        if now < self.announce_due_at || self.view.has_quorum() && self.states.live().next().is_some() {
            return;
        }
        self.announce_due_at = now + gossip::ANNOUNCE_TO_DEAD_PERIOD.as_millis() as u64;
        self.announce_to_random_members();
    }

    /// Asks a random member for the infos of live members that gossip has not delivered.
    fn request_missing_infos(&mut self) {
        let wanted: Vec<_> = self.directory.with(|known| {
            let ids = self.states.live().map(|state| state.gossip_id.identity);
            let is_missing =
                |identity: &Identity| known.infos.get(&identity.id).is_none_or(|i| i.identity != *identity);
            ids.filter(is_missing).map(|identity| identity.id).collect()
        });
        if let (false, Some(to)) = (wanted.is_empty(), self.random_live_member()) {
            let message = Exchange::Entries { entries: Vec::new(), wanted };
            self.outputs.push(Output::Control { to, message });
        }
    }

    /// A random live member whose address is known.
    fn random_live_member(&mut self) -> Option<Identity> {
        let candidates: Vec<Identity> = self.directory.with(|known| {
            let is_known = |identity: &Identity| known.infos.get(&identity.id).is_some_and(|i| i.identity == *identity);
            self.states.live().map(|state| state.gossip_id.identity).filter(is_known).collect()
        });
        self.rng.choice(candidates)
    }
}

/// An action for the caller.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Encrypt the payload and send it as a datagram.
    Datagram {
        /// The receiver's bus address.
        to: SocketAddr,
        /// The payload.
        payload: Vec<u8>,
    },
    /// Send a control message.
    Control {
        /// The receiver.
        to: Identity,
        /// The message.
        message: Exchange,
    },
    /// Try to connect to that member. If its address refuses the connection, call
    /// [`Membership::on_connection_refused`].
    Probe(Identity),
}

/// A datagram from a member that is not valid gossip.
#[derive(Debug, thiserror::Error)]
#[error("a sealed datagram makes no sense: {0}")]
pub struct InvalidGossip(String);

impl InvalidGossip {
    fn new(error: &foca::Error) -> Self {
        Self(error.to_string())
    }
}
