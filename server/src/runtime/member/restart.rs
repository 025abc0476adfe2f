//! A node from its start until every slot has an owner. [`rondache_node::peers::restart`] has the rules.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use rondache_cluster::{
    coordinator::Founding,
    member::{MemberInfo, Standing},
};
use rondache_node::{
    Node,
    peers::{
        bus::control::Outdated,
        catalog::Catalog,
        problems,
        restart::{Header, Offer, RestartMessage, Run, SlotBits, Sources},
        thread::net::JoinedAs,
    },
    report::logging,
};
use rondache_protocol::{
    bus::{
        changes::{ALL_DATABASES, Change, Kind},
        identity::{ClusterId, Identity},
    },
    slot::SLOTS,
};
use tokio::sync::oneshot;

use super::{coordination::Coordination, merge};
use crate::runtime::snapshots::{
    files,
    files::{Found, LastRun, Remains, Usage},
    loading,
    loading::LoadError,
};

/// The time between two offers.
const OFFER_EVERY: Duration = Duration::from_millis(200);
/// How long a node waits for former members if it knows of no snapshot. They may have started at the same time.
const GLANCE: Duration = Duration::from_secs(1);

/// How long a slot may be on its way to this node, after it has left another before that could delete its outdated keys.
const MOVING_MAX: Duration = Duration::from_secs(10);

/// The state of a restart.
#[derive(Debug)]
pub(super) struct Restart {
    remains: Remains,
    /// Whether this node has made a new cluster.
    is_first: bool,
    /// Those of the live members, this one included.
    offers: BTreeMap<Identity, Offer>,
    offered: Option<Instant>,
    /// When the last new offer came.
    arrived: Instant,
    /// The slots that are being loaded, and whether that has succeeded.
    loading: Option<(SlotBits, oneshot::Receiver<bool>)>,
    phase: Phase,
    /// The snapshot of a stop that this node has loaded.
    loaded: Option<Header>,
    /// The generations of all members since the start. Bound: as the peers of the routes.
    generations: BTreeSet<u64>,
    /// The run in the `.run` file, and whether that says it is cut off.
    recorded: Option<(Run, bool)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// There are vacant slots.
    Vacant,
    /// There are none since this time. The links to the other members may not be there yet.
    Opened(Instant),
    Over,
}

impl Restart {
    pub(super) fn new(node: &Node, remains: Remains) -> Self {
        node.snapshots.is_restarting.store(true, Relaxed);
        node.snapshots.is_loading.store(remains.is_alone && remains.snapshot.is_some(), Relaxed);
        for refusal in &remains.refusals {
            node.cluster.problems.raise(
                problems::RECENT,
                refusal.clone(),
                "'rondache import' takes the keys of any file",
            );
            files::set_stop_aside(&node.settings.load());
        }
        Self {
            remains,
            is_first: false,
            offers: BTreeMap::new(),
            offered: None,
            arrived: Instant::now(),
            loading: None,
            phase: Phase::Vacant,
            loaded: None,
            generations: BTreeSet::new(),
            recorded: None,
        }
    }

    pub(super) fn is_alone(&self) -> bool {
        self.remains.is_alone
    }

    /// Whether a node that starts its cluster has to leave the slots vacant at first.
    pub(super) fn may_restore(&self) -> bool {
        self.remains.snapshot.is_some() || !self.remains.is_alone && self.remains.offer.served.is_some()
    }
}

impl Coordination {
    /// The node has joined or started a cluster.
    pub(super) fn begin_restart(&mut self, cluster: ClusterId, role: JoinedAs) {
        let restart = &mut self.restart;
        (restart.is_first, restart.arrived) = (role == JoinedAs::Founder, Instant::now());
        if restart.remains.cluster.is_some_and(|before| before != cluster) {
            restart.remains.offer = Offer::default();
            if let Some(Found { path, .. }) = restart.remains.snapshot.take() {
                tracing::warn!(
                    "{} is not loaded: it belongs to another cluster than this node has joined; \
                     'rondache import' takes its keys",
                    path.display()
                );
                files::set_stop_aside(&self.node.settings.load());
            }
        }
        restart.offers.insert(self.node.cluster.identity, restart.remains.offer.clone());
        if role != JoinedAs::Member && !restart.may_restore() {
            self.claim(&SlotBits::of(|_| true), false);
        }
    }

    /// Whether a stop has to wait for the end of the restart. A member that serves outdates all files, so the keys
    /// must be loaded and saved anew.
    pub(super) fn must_finish_restart(&self) -> bool {
        let (restart, snapshots) = (&self.restart, &self.node.snapshots);
        let has_keys = restart.remains.snapshot.is_some() || restart.loading.is_some() || restart.loaded.is_some();
        // Another member may have begun before this one learns of it. None begins while a member is awaited.
        let may_have_begun = self.view.live().count() > 1 && !snapshots.awaits_members.load(Relaxed);
        restart.phase == Phase::Vacant && has_keys && may_have_begun
    }

    pub(super) fn on_offer(&mut self, from: Identity, offer: Offer) {
        self.check_late_run(&offer);
        if self.restart.phase == Phase::Vacant && self.restart.offers.insert(from, offer).is_none() {
            self.restart.arrived = Instant::now();
        }
    }

    pub(super) fn on_opened(&mut self, from: Identity, offer: &Offer) {
        self.check_late_run(offer);
        self.restart.offers.remove(&from);
    }

    /// A node that was not there in time may have served on its own since the stop.
    fn check_late_run(&mut self, offer: &Offer) {
        let was_here = offer.served.is_some_and(|run| self.restart.generations.contains(&run.generation));
        if self.restart.loaded.take_if(|header| !was_here && header.is_outdated_by(offer)).is_some() {
            self.broadcast(RestartMessage::Outdated);
            self.on_outdated();
        }
    }

    pub(super) fn on_outdated(&mut self) {
        self.restart.loaded = None;
        tracing::warn!(
            "a node that has just joined served clients after the snapshots that this cluster has loaded; all strings and \
             hashes outside of whole databases are deleted, because they may be outdated"
        );
        tokio::spawn(delete_outdated(self.node.clone()));
    }

    pub(super) fn tick_restart(&mut self) {
        let restart = &mut self.restart;
        restart.generations.extend(self.view.live().map(|member| member.info.identity.generation));
        // A node that ends before it has served keeps its snapshot.
        if self.departure.is_some() && self.node.snapshots.is_restarting.load(Relaxed) {
            return;
        }
        // A node that is alone loads all slots, and no offer can stand for its dump.rdb. So one that joins it has to wait.
        let has_all = restart.remains.has_dump() || restart.remains.is_alone && restart.loading.is_some();
        let may_offer = restart.phase == Phase::Vacant && !has_all;
        if may_offer && restart.offered.is_none_or(|at| at.elapsed() >= OFFER_EVERY) {
            restart.offered = Some(Instant::now());
            self.broadcast(RestartMessage::Offer(Box::new(self.restart.remains.offer.clone())));
        }
        let restart = &mut self.restart;
        if let Some((slots, mut outcome)) = restart.loading.take() {
            match outcome.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => restart.loading = Some((slots, outcome)),
                is_loaded => self.end_loading(&slots, is_loaded.unwrap_or(false)),
            }
            return;
        }
        match restart.phase {
            Phase::Vacant if self.coordinator.table().is_complete() => self.open(),
            Phase::Vacant => {
                restart.offers.retain(|node, _| self.view.is_alive(node) || *node == self.node.cluster.identity);
                if self.has_waited() {
                    self.claim_share();
                }
            }
            Phase::Opened(at) if at.elapsed() >= GLANCE => {
                restart.phase = Phase::Over;
                self.broadcast(RestartMessage::Opened(Box::new(self.restart.remains.offer.clone())));
            }
            Phase::Opened(_) | Phase::Over => {}
        }
    }

    /// Whether all members that may know of snapshots are there, or have had their time.
    fn has_waited(&self) -> bool {
        let (restart, node) = (&self.restart, &self.node);
        let has_all_offers = self.view.live().all(|member| restart.offers.contains_key(&member.info.identity));
        if !has_all_offers || self.view.members.is_empty() || !node.cluster.catalog.read(Catalog::is_known) {
            return false;
        }
        let mut awaited = Sources::of(&restart.offers).awaited();
        // Former members may have swapped their addresses. A member is known by its `dir`.
        let has_served =
            |info: &MemberInfo| restart.offers.get(&info.identity).is_some_and(|offer| offer.served.is_some());
        let is_of_former_member =
            |bus| self.view.live().any(|live| live.info.addrs.bus == bus && has_served(&live.info));
        for (member, standing) in self.view.standings() {
            let is_meant = |run: &Run| match standing {
                Standing::Alive => member.info.dir_id == Some(run.dir_id),
                _ if is_of_former_member(member.info.addrs.bus) => false,
                // It was forgotten, or replaced by a node with a new `dir`.
                _ => standing == Standing::Gone && Run::of(&member.info) == Some(*run),
            };
            awaited.retain(|run| !is_meant(run));
        }
        let patience = match (self.view.counted() == self.view.live().count(), awaited.is_empty()) {
            (true, true) => Duration::ZERO,
            (_, true) => GLANCE,
            (_, false) => Duration::from_millis(node.settings.load().snapshots.restore_wait_ms),
        };
        let waited = restart.arrived.elapsed();
        let awaits_members = waited < patience && !awaited.is_empty();
        node.snapshots.awaits_members.store(awaits_members, Relaxed);
        if awaits_members && waited >= GLANCE {
            node.cluster.problems.raise(
                OFFER_EVERY,
                format!("requests wait for {} more nodes, which may have keys from before the restart", awaited.len()),
                "start these nodes; the cluster goes on without them after restore-wait, or after 'rondache forget --force'",
            );
        }
        waited >= patience
    }

    /// Claims the vacant slots that no snapshot has, and begins to load those of this node's.
    fn claim_share(&mut self) {
        let (me, table, sources) =
            (self.node.cluster.identity, self.coordinator.table(), Sources::of(&self.restart.offers));
        let remains = &mut self.restart.remains;
        let has_all = remains.has_dump();
        if let Some(Found { path, .. }) = remains.snapshot.take_if(|_| !has_all && !sources.uses(me)) {
            tracing::warn!("{} is not loaded: a node has served clients since it was saved", path.display());
        }
        let share = |has_keys: bool| {
            let is_mine = |slot| if has_all { has_keys } else { sources.claimant(slot) == Some((me, has_keys)) };
            SlotBits::of(|slot| table.owner(slot).is_none() && is_mine(slot))
        };
        let (filled, empty) = (share(true), share(false));
        let Some(found) = remains.snapshot.take_if(|_| filled.iter().next().is_some()) else {
            return self.claim(&SlotBits::of(|slot| filled.contains(slot) || empty.contains(slot)), false);
        };
        self.restart.loaded = found.header.clone().filter(|header| header.is_of_stop);
        self.node.snapshots.is_loading.store(true, Relaxed);
        let (node, slots, (done, outcome)) = (self.node.clone(), filled.clone(), oneshot::channel());
        tokio::task::spawn_blocking(move || done.send(load(&node, &found, &slots)));
        self.restart.loading = Some((filled, outcome));
    }

    fn end_loading(&mut self, slots: &SlotBits, is_loaded: bool) {
        if self.node.shutdown.is_cancelled() {
            return;
        }
        let is_dropped = |slot: &u16| !is_loaded || self.coordinator.table().owner(*slot).is_some();
        slots.iter().filter(is_dropped).for_each(|slot| self.node.store.control(slot, |control| control.unload()));
        self.restart.loaded.take_if(|_| !is_loaded);
        self.claim(slots, is_loaded);
        self.node.snapshots.is_loading.store(self.restart.is_alone(), Relaxed);
    }

    /// Becomes the owner of those of the slots that are vacant.
    fn claim(&mut self, slots: &SlotBits, has_keys: bool) {
        if slots.iter().next().is_none() {
            return;
        }
        self.begin_serving();
        let founding = match has_keys {
            _ if self.restart.is_first => Founding::First,
            true => Founding::Restored,
            false => Founding::Again,
        };
        self.drive(|coordinator, io| coordinator.found_vacant(io, slots.iter(), founding));
    }

    /// Every slot has an owner.
    fn open(&mut self) {
        self.restart.phase = Phase::Opened(Instant::now());
        self.restart.offers.clear();
        self.node.snapshots.awaits_members.store(false, Relaxed);
        if let Some(Found { path, .. }) = self.restart.remains.snapshot.take() {
            tracing::info!("{} is not loaded: other nodes have the cluster's keys", path.display());
        }
        self.begin_serving();
        if self.node.snapshots.is_loading.swap(false, Relaxed) {
            logging::say_ready(&self.node.settings.load());
        }
    }

    /// Writes the `.run` file, if the node serves and its content has changed.
    pub(super) fn record_run(&mut self) {
        let is_cut_off = !self.view.has_quorum();
        if let Some((cluster, Some(run), _)) = self.node.cluster.control.membership()
            && !self.node.snapshots.is_restarting.load(Relaxed)
            && !self.stop.is_final()
            && self.restart.recorded.replace((run, is_cut_off)) != Some((run, is_cut_off))
        {
            LastRun { cluster, run, is_cut_off, ended: None }.write(&self.node.settings.load());
        }
    }

    /// Records on disk that snapshots from before this run are outdated.
    fn begin_serving(&mut self) {
        if !self.node.snapshots.is_restarting.swap(false, Relaxed) {
            return;
        }
        let settings = self.node.settings.load();
        self.record_run();
        // It takes a moment for a large file. Until then the record above keeps later starts from using it.
        let node = self.node.clone();
        let removing = self.node.memory.spawn("remove", move || {
            let _no_save = node.snapshots.saving.lock();
            if let Err(error) = files::remove_stop(&settings) {
                tracing::warn!("cannot delete the snapshot of the last stop: {error}");
            }
        });
        drop(removing);
    }
}

/// Deletes the strings and hashes of each slot when this node owns it. The late node's join makes slots move.
async fn delete_outdated(node: Arc<Node>) {
    let flush = Change { hash: 0, seq: 0, age_ms: 0, db: ALL_DATABASES, kind: Kind::Flush };
    let (mut pending, mut began) = (BTreeSet::from_iter(0..SLOTS), Instant::now());
    while began.elapsed() < MOVING_MAX {
        let own = pending.iter().filter(|slot| node.cluster.routing.is_mine(**slot));
        let (outdated, deleting) =
            (Outdated { hash_seed: 0, slots: own.map(|slot| (*slot, vec![flush])).collect() }, node.clone());
        let Ok(done) = tokio::task::spawn_blocking(move || merge::delete(&deleting, &outdated)).await else { return };
        done.iter().for_each(|slot| _ = pending.remove(slot));
        if node.snapshots.is_loading() {
            began = Instant::now();
        }
        let _ =
            tokio::time::timeout(OFFER_EVERY, node.cluster.routing.wait_beyond(node.cluster.routing.changes())).await;
    }
}

/// Returns whether the slots have their keys now. A node that is alone ends if its `dump.rdb` cannot be loaded, or
/// if it would have to drop keys that its policy keeps.
fn load(node: &Arc<Node>, found: &Found, slots: &SlotBits) -> bool {
    let Err(error) = loading::load(node, found, slots) else { return true };
    let failure = format!("cannot load {}: {error}", found.path.display());
    if node.shutdown.is_cancelled() {
        tracing::info!("{} stays for the next start", found.path.display());
    } else if found.usage == Usage::Alone || matches!(error, LoadError::Memory(_)) {
        node.cluster.control.loss.get_or_init(|| failure);
        node.shutdown.cancel();
    } else {
        node.cluster.problems.raise(problems::RECENT, failure, "its slots begin empty; check the disk");
        files::set_stop_aside(&node.settings.load());
    }
    false
}
