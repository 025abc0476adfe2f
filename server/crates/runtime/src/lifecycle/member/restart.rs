//! A node from its start until every slot has an owner. [`rondache_cluster::restart`] has the rules.
//!
//! A node that is stopped while it loads finishes first, and saves anew. Holding all nodes back until the last has
//! loaded would not avoid that: a node that has loaded cannot know whether another has begun to serve since.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use rondache_cluster::{
    absence::AddressSurvey,
    coordinator::FirstClaimKind,
    member::View,
    proof::{FreshnessEvidence, StalenessReason, Verdict, judge_freshness},
    restart::{NodeRun, Offer, RestartMessage, RestoreSources, SlotBits},
};
use rondache_node::{Node, report::logging};
use rondache_peers::{problems, thread::net::JoinedAs};
use rondache_protocol::bus::identity::{ClusterId, Identity};
use rondache_status::problems::DataLossKind;
use rondache_store::DATABASES;
use rondache_system::clock;
use tokio::sync::{Mutex, oneshot};

use super::coordination::{Coordination, Output};
use crate::lifecycle::snapshots::{
    files::{self, FoundSnapshot, LastRun, LastRunFiles, LoadScope},
    loading::{self, LoadError},
};

/// How often a restarting node announces to the members which slots its snapshot contains.
const SNAPSHOT_OFFER_INTERVAL: Duration = Duration::from_millis(200);

const REFUSED_SNAPSHOT_HINT: &str = "expect more loads, and check your queues. Its values may be outdated; if the file was kept as *.unused.rdb, 'rondache import' takes its keys";

/// The state of a node from its start until every slot has an owner, including the loading of its snapshot.
#[derive(Debug)]
pub(super) struct Restart {
    last_run_files: LastRunFiles,
    /// Whether this node has made a new cluster.
    is_founder: bool,
    /// What each live member, including this node, has announced about its snapshot and its last run.
    pub(super) offers: BTreeMap<Identity, Offer>,
    offered: Option<Instant>,
    /// When the most recent member was added to `offers`. The wait for missing members counts from here.
    pub(super) last_offer_at: Instant,
    /// Where former members may be running.
    pub(super) addresses: AddressSurvey,
    /// The slots that are being loaded, and the channel on which the loading thread reports success or failure.
    loading: Option<(SlotBits, oneshot::Receiver<bool>)>,
    /// Whether some slots have had no owner yet.
    is_vacant: bool,
    /// Whether this node has loaded the snapshot of a stop.
    has_loaded: bool,
    /// The present content of the `.run` file: the id of this run (one process lifetime), and whether the node lacked
    /// a quorum.
    recorded: Arc<Mutex<Option<(NodeRun, bool)>>>,
}

impl Restart {
    pub(super) fn new(node: &Node, last_run_files: LastRunFiles) -> Self {
        node.snapshots.begin_restart();
        node.snapshots.publish_is_loading(last_run_files.is_alone && last_run_files.snapshot.is_some());
        node.snapshots.state().run_at_start = LastRun::read_recorded_run(&node.settings.load());
        Self {
            last_run_files,
            is_founder: false,
            offers: BTreeMap::new(),
            offered: None,
            last_offer_at: clock::instant(),
            addresses: AddressSurvey::default(),
            loading: None,
            is_vacant: true,
            has_loaded: false,
            recorded: Arc::default(),
        }
    }

    pub(super) fn is_alone(&self) -> bool {
        self.last_run_files.is_alone
    }

    /// Whether a node that starts its cluster has to leave the slots unclaimed at first, because snapshots may restore
    /// them.
    pub(super) fn may_restore(&self) -> bool {
        self.last_run_files.snapshot.is_some()
            || !self.last_run_files.is_alone && self.last_run_files.offer.served.is_some()
    }

    /// The members of the stop from which this node comes back.
    pub(super) fn stopped_with(&self) -> &[NodeRun] {
        &self.last_run_files.stopped_with
    }

    pub(super) fn is_over(&self) -> bool {
        !self.is_vacant
    }
}

impl Coordination {
    /// Begins the restart, once the node has joined or started a cluster.
    pub(super) fn begin_restart(&mut self, cluster: ClusterId, role: JoinedAs, view: &View) {
        let restart = &mut self.restart;
        restart.is_founder = role == JoinedAs::Founder;
        restart.last_offer_at = clock::instant();
        if restart.last_run_files.cluster.is_some_and(|before| before != cluster) {
            restart.last_run_files.offer = Offer::default();
        }
        restart.last_run_files.cluster = Some(cluster);
        restart.offers.insert(self.node.cluster.identity, restart.last_run_files.offer.clone());
        self.discard_snapshot_if_outdated(true);
        if role != JoinedAs::Member && !self.restart.may_restore() && view.quorum_population() == 1 {
            self.claim_vacant_slots(&SlotBits::from_predicate(|slot| slot < self.coordinator.table().slots()), false);
        }
    }

    /// Whether a requested shutdown must wait until the restart is complete. This node's snapshot counts as outdated as
    /// soon as any member serves clients, so the next start could not use it. To keep the keys, the node must then
    /// finish loading them, and save a new snapshot.
    pub(super) fn must_finish_restart(&self) -> bool {
        let restart = &self.restart;
        let snapshots = &self.node.snapshots;
        let has_keys = restart.last_run_files.snapshot.is_some() || restart.loading.is_some() || restart.has_loaded;
        // Assume that another live member has begun to serve, unless the cluster still waits for missing members.
        let may_have_begun = self.view.live().count() > 1 && !snapshots.awaits_members() && !snapshots.lacks_nodes();
        restart.is_vacant && has_keys && may_have_begun && !self.stop.has_stopped_serving()
    }

    pub(super) fn on_snapshot_offer(&mut self, from: Identity, offer: Offer) {
        if self.restart.is_vacant && self.restart.offers.insert(from, offer).is_none() {
            self.restart.last_offer_at = clock::instant();
        }
    }

    pub(super) fn tick_restart(&mut self) {
        if !self.restart.is_vacant {
            return;
        }

        // A node that leaves before it has served keeps its snapshot, unless the wait for members ends meanwhile.
        if self.departure.is_some() && self.node.snapshots.is_restarting() {
            self.update_member_wait();
            if !self.must_finish_restart() {
                return;
            }
        }

        // An offer says that slots are vacant. It could overtake their rows, and make a joiner claim them again.
        if self.restart.loading.is_none() && self.coordinator.table().is_complete() {
            return self.complete_restart();
        }

        let restart = &mut self.restart;
        // Send no `Offer` until a standalone `dump.rdb` is loaded. That file provides all slots, which an `Offer`
        // cannot express. A joining node waits for the missing offer, and so claims none of the slots meanwhile.
        let has_all = restart.last_run_files.has_standalone_dump_to_load()
            || restart.last_run_files.is_alone && restart.loading.is_some();
        if !has_all && restart.offered.is_none_or(|at| clock::since(at) >= SNAPSHOT_OFFER_INTERVAL) {
            restart.offered = Some(clock::instant());
            self.broadcast(RestartMessage::Offer(Box::new(self.restart.last_run_files.offer.clone())));
        }

        let restart = &mut self.restart;
        if let Some((slots, mut outcome)) = restart.loading.take() {
            match outcome.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => restart.loading = Some((slots, outcome)),
                is_loaded => self.end_loading(&slots, is_loaded.unwrap_or(false)),
            }
            return;
        }

        restart.offers.retain(|node, _| self.view.is_alive(node) || *node == self.node.cluster.identity);
        let is_member_wait_over = self.update_member_wait();
        if is_member_wait_over {
            self.restart.last_run_files.check_age_again(&self.node.settings.load());
        }
        self.discard_snapshot_if_outdated(!is_member_wait_over);
        if is_member_wait_over {
            self.load_or_claim_own_slots();
        }
    }

    /// Begins to load the unowned slots that this node's snapshot provides. If there are none, claims this node's share
    /// of the slots that are in no snapshot.
    fn load_or_claim_own_slots(&mut self) {
        let me = self.node.cluster.identity;
        let table = self.coordinator.table();
        let sources = RestoreSources::of(&self.restart.offers);
        let last_run_files = &mut self.restart.last_run_files;
        let has_all = last_run_files.has_standalone_dump_to_load();

        let share = |has_keys: bool| {
            let is_mine = |slot| if has_all { has_keys } else { sources.claimant(slot) == Some((me, has_keys)) };
            SlotBits::from_predicate(|slot| slot < table.slots() && table.owner(slot).is_none() && is_mine(slot))
        };
        let filled = share(true);
        let empty = share(false);

        let Some(found) = last_run_files.snapshot.take_if(|_| filled.iter().next().is_some()) else {
            return self.claim_vacant_slots(
                &SlotBits::from_predicate(|slot| filled.contains(slot) || empty.contains(slot)),
                false,
            );
        };

        self.restart.has_loaded = found.load_scope() == LoadScope::Once;
        self.node.snapshots.publish_is_loading(true);

        let node = self.node.clone();
        let slots = filled.clone();
        let (done, outcome) = oneshot::channel();
        self.outputs
            .push(Output::Job(Box::new(move || _ = done.send(load_slots_from_snapshot(&node, &found, &slots)))));
        self.restart.loading = Some((filled, outcome));
    }

    fn end_loading(&mut self, slots: &SlotBits, is_loaded: bool) {
        if self.node.shutdown.is_cancelled() {
            return;
        }
        let is_dropped = |slot: &u16| !is_loaded || self.coordinator.table().owner(*slot).is_some();
        slots
            .iter()
            .filter(is_dropped)
            .for_each(|slot| self.node.store.with_slot_control(slot, |control| control.drop_unused_snapshot_keys()));
        self.restart.has_loaded &= is_loaded;
        self.claim_vacant_slots(slots, is_loaded);
        self.node.snapshots.publish_is_loading(self.restart.is_alone());
    }

    /// Makes this node the owner of each slot in `slots` that has no owner, and begins to serve. Reports unusable
    /// snapshots and slots that start empty as data loss. `has_keys`: the slots were loaded from a snapshot.
    fn claim_vacant_slots(&mut self, slots: &SlotBits, has_keys: bool) {
        let count = slots.iter().count() as u64;
        let last_run_files = &mut self.restart.last_run_files;
        let problems = self.node.cluster.problems.clone();
        for refusal in last_run_files.refusals.drain(..) {
            problems.raise_loss(DataLossKind::RefusedSnapshots, 1, &refusal, REFUSED_SNAPSHOT_HINT);
        }

        let was_keeping_keys = !self.restart.is_founder
            && (!last_run_files.is_alone || files::stop_snapshot_path(&self.node.settings.load()).is_some());
        if count > 0 {
            self.begin_serving();
        }
        if count == 0 || self.node.snapshots.is_restarting() {
            return;
        }

        if was_keeping_keys && !has_keys {
            self.report_empty_slots(slots);
        }

        let founding = match has_keys {
            _ if self.restart.is_founder => FirstClaimKind::First,
            true => FirstClaimKind::Restored,
            false => FirstClaimKind::Again,
        };
        self.with_coordinator(|coordinator, io| coordinator.claim_vacant(io, slots.iter(), founding));
    }

    /// Reports slots that begin without a snapshot, unless they had no keys, or may still get them back.
    fn report_empty_slots(&mut self, slots: &SlotBits) {
        let restart = &self.restart;
        let emptied = slots.iter().filter(|slot| !restart.last_run_files.keyless_slots.contains(*slot));

        // So many silent members may be a side of a partition that has every holder of these slots.
        let absent = RestoreSources::of(&restart.offers).absent_members(&self.view);
        let silent = absent.into_iter().filter(|member| !restart.addresses.has_ended(member));
        if silent.count() > self.node.settings.load().cluster.replicas {
            return self.coordinator.follow_empty_slots(emptied);
        }

        let count = emptied.count() as u64;
        self.node.cluster.problems.raise_loss(
            DataLossKind::EmptySlots,
            count,
            &format!("{count} of 16384 slots began empty at a restart, because no usable snapshot had them"),
            "expect more loads; keys outlast a planned stop if all nodes have a 'dir', and are back in time",
        );
    }

    /// Completes the restart and begins to serve. Called once every slot has an owner.
    fn complete_restart(&mut self) {
        self.restart.is_vacant = false;
        self.restart.offers.clear();
        self.node.snapshots.publish_awaits_members(false);
        self.node.snapshots.publish_lacks_nodes(false);
        self.discard_snapshot_if_outdated(false);

        // Report an unusable snapshot as a problem, not as data loss. Every slot has an owner by now, so other members
        // have the snapshot's keys, or have already reported their loss.
        for refusal in self.restart.last_run_files.refusals.drain(..) {
            self.node.cluster.problems.raise(problems::ONE_TIME_PROBLEM_TTL, refusal, REFUSED_SNAPSHOT_HINT);
        }

        self.begin_serving();
        if self.node.snapshots.end_loading() {
            logging::log_ready(&self.node.settings.load());
        }
    }

    /// Lets another thread write the `.run` file, if the node serves and the file is not up to date.
    pub(super) fn schedule_run_file_update(&mut self) {
        let job = self.run_file_update_job();
        self.outputs.extend(job.map(|job| Output::Job(Box::new(job))));
    }

    /// Returns a job that records in the `.run` file that this node serves. `None` if the file is up to date, the node
    /// does not serve, or an earlier job still runs (a disk may hang).
    fn run_file_update_job(&mut self) -> Option<impl FnOnce() + Send + use<>> {
        let node = self.node.clone();
        let is_cut_off = !self.view.has_quorum();
        let (cluster, Some(run), _) = node.cluster.control.membership()? else { return None };
        let mut recorded = self.restart.recorded.clone().try_lock_owned().ok()?;

        let serves = !node.snapshots.is_restarting() && !self.stop.has_stopped_serving();
        (serves && *recorded != Some((run, is_cut_off))).then_some(move || {
            let _alone = node.snapshots.lock_run_file();
            // After shutdown, `saving::save_at_shutdown` writes the final content, which this job must not overwrite.
            if node.shutdown.is_cancelled() {
                return;
            }

            match (LastRun { cluster, run, is_cut_off, ended: None }).write(&node.settings.load()) {
                Ok(()) => *recorded = Some((run, is_cut_off)),
                Err(failure) => node.cluster.problems.raise(
                    problems::ONGOING_PROBLEM_TTL,
                    failure,
                    "a restart of all nodes may use outdated keys: make room in 'dir', or let this node write there",
                ),
            }
        })
    }

    /// Lets the node serve. First invalidates the snapshot of the last stop, because serving makes it outdated. If the
    /// snapshot cannot be invalidated, the node shuts down without serving, so that the snapshot stays correct.
    fn begin_serving(&mut self) {
        if !self.node.snapshots.end_restart() {
            return;
        }

        // Write the `.run` file synchronously before serving. Later updates run in the background.
        self.run_file_update_job().into_iter().for_each(|job| job());

        let node = self.node.clone();
        let remove = move || {
            let _no_save = node.snapshots.lock_snapshot_file();
            files::remove_stop_snapshot(&node.settings.load())
                .map_err(|error| format!("cannot delete the snapshot of the last stop: {error}"))
        };

        if self.restart.recorded.try_lock().is_ok_and(|recorded| recorded.is_some()) {
            // Delete in the background, which takes a moment for a large file. The `.run` file already marks the
            // snapshot as outdated.
            self.outputs
                .push(Output::Job(Box::new(move || remove().unwrap_or_else(|failure| tracing::warn!("{failure}")))));
        } else if let Err(failure) = remove() {
            self.node.snapshots.begin_restart();
            self.node.cluster.control.record_loss(format!("{failure}; let this node write in its 'dir'"));
            self.node.shutdown.cancel();
        }
    }

    /// Gives up loading the snapshot if the members' offers show that it may be outdated, or if every slot already has
    /// an owner.
    fn discard_snapshot_if_outdated(&mut self, awaits_members: bool) {
        let Restart { last_run_files, offers, is_vacant, .. } = &mut self.restart;
        let Some(found) = last_run_files.snapshot.take() else { return };
        let offers = &Vec::from_iter(offers.values());
        let is_vacant = *is_vacant;
        match judge_freshness(FreshnessEvidence::Saved {
            file: &found.file,
            cluster: last_run_files.cluster,
            offers,
            is_vacant,
            awaits_members,
        }) {
            Verdict::Serve(_) | Verdict::Wait => last_run_files.snapshot = Some(found),
            Verdict::Flush(StalenessReason::NotVacant) => {
                last_run_files.refuse_late(&self.node.settings.load(), &found, &self.view)
            }
            Verdict::Flush(doubt) => last_run_files.refuse(&self.node.settings.load(), &found.path, &doubt),
        }
    }
}

/// Loads `slots` from the snapshot, and returns whether that succeeded. A standalone node exits if its `dump.rdb`
/// cannot be loaded, or if the keys do not fit into memory and `maxmemory-policy` forbids dropping them.
fn load_slots_from_snapshot(node: &Arc<Node>, found: &FoundSnapshot, slots: &SlotBits) -> bool {
    let Err(error) = loading::load(node, found, slots) else {
        if found.load_scope() == LoadScope::InPart {
            let whole = (0..DATABASES).filter_map(|db| node.store.database(db).whole_slot());
            let whole = whole.filter(|slot| slots.contains(*slot)).count();
            let all = slots.iter().count();
            let what = format!(
                "{all} of 16384 slots began with only their whole databases and restore-prefixes, from {}, which may be old",
                found.path.display()
            );
            for (loss, count) in [(DataLossKind::EmptySlots, all), (DataLossKind::OldDatabases, whole)] {
                node.cluster.problems.raise_loss(loss, count as u64, &what, "expect more loads, and check your queues");
            }
        }
        return true;
    };

    let failure = format!("cannot load {}: {error}", found.path.display());
    if node.shutdown.is_cancelled() {
        tracing::info!("{} stays for the next start", found.path.display());
    } else if found.load_scope() == LoadScope::Alone || matches!(error, LoadError::Memory(_)) {
        node.cluster.control.record_loss(failure);
        node.shutdown.cancel();
    } else {
        node.cluster.problems.raise_loss(
            DataLossKind::RefusedSnapshots,
            1,
            &failure,
            "its slots begin empty; check the disk",
        );
        files::set_stop_snapshot_aside(&node.settings.load());
    }
    false
}
