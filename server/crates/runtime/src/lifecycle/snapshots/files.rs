//! The files in `dir` that outlast a run, and which of them a start uses.
//!
//! | file | written | used |
//! |---|---|---|
//! | `dump.rdb` | by SAVE, BGSAVE and `save` | at every start of a node that is alone; in a cluster only in part |
//! | `rondache-PORT.rdb` | at a planned stop | once |
//! | `rondache-PORT.unused.rdb` | by renaming the latest snapshot that was refused or came too late | by `rondache import` |
//! | `rondache-PORT.run` | before the node serves, and when it has left | to detect outdated snapshots |

use std::{
    fmt::Display,
    fs::{self, File},
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use rondache_cluster::{
    member::View,
    proof::{self, FreshnessEvidence, FreshnessProof, Verdict, judge_freshness},
    restart::{NodeRun, Offer, SlotBits, SnapshotHeader},
};
use rondache_config::settings::Settings;
use rondache_peers::saved::{self, ClusterFile, SavedCluster, SavedMember};
use rondache_protocol::{
    bus::identity::{ClusterId, Identity},
    time::UnixTime,
};
use rondache_system::{clock, disk};
use serde::{Deserialize, Serialize};

use super::loading;

/// The extensions of a node's files, `rondache-PORT.*`, in the order in which they are renamed when the port changes.
/// `cluster` must be last, because it shows that the renaming is complete.
const NODE_FILE_EXTENSIONS: [&str; 4] = ["rdb", "run", "catalog", "cluster"];

/// The extension of a snapshot that was refused.
const REFUSED_SNAPSHOT_EXTENSION: &str = "unused.rdb";

/// The number of attempts to take the shared lock on `dir` at startup, and the pause between them.
const LOCK_ATTEMPTS: usize = 20;
const LOCK_PAUSE: Duration = Duration::from_millis(10);

/// The content of the `.run` file, which records the node's latest run so that outdated snapshots are recognised.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LastRun {
    pub(crate) cluster: ClusterId,
    pub(crate) run: NodeRun,
    /// Whether the node had no quorum when it wrote the file.
    pub(crate) is_cut_off: bool,
    /// When the run ended gracefully, and the members that stayed.
    pub(crate) ended: Option<(UnixTime, Vec<NodeRun>)>,
}

impl LastRun {
    fn read(path: &Path) -> Option<Self> {
        serde_json::from_str(&disk::read_text(path).ok()?).ok()
    }

    /// Reads the run that the `.run` file records.
    pub(crate) fn read_recorded_run(settings: &Settings) -> Option<NodeRun> {
        Some(Self::read(&node_file_path(settings, "run")?)?.run)
    }

    /// Writes the `.run` file. Does nothing if the node keeps no files.
    pub(crate) fn write(&self, settings: &Settings) -> Result<(), String> {
        let Some(path) = node_file_path(settings, "run") else { return Ok(()) };
        let text = serde_json::to_string(self).map_err(io::Error::from);
        let written = text.and_then(|text| disk::replace_text_even_if_full(&path, &text));
        written.map_err(|error| format!("cannot write {}: {error}", path.display()))
    }
}

/// The path of the snapshot that SAVE and the setting `save` write.
pub(crate) fn dump_path(settings: &Settings) -> PathBuf {
    Path::new(&settings.dir).join(&settings.snapshots.file_name)
}

fn cluster_file_path(settings: &Settings) -> PathBuf {
    let port = settings.bus_addrs().first().map_or(0, SocketAddr::port);
    Path::new(&settings.dir).join(saved::file_name(port))
}

/// The path of `rondache-PORT.extension`, or `None` if the node keeps no such files. A node with its own process keeps
/// them if `dir` is configured, or if an earlier start has left a `.run` file. In the second case, the files of that
/// start must stay up to date.
fn node_file_path(settings: &Settings, extension: &str) -> Option<PathBuf> {
    let path = cluster_file_path(settings);
    let has_dir = || settings.cluster.configured.contains(&"dir") || path.with_extension("run").exists();
    (settings.cluster.has_own_process && has_dir()).then(|| path.with_extension(extension))
}

/// The path for the snapshot of a planned stop. `None`: the node writes none.
pub(crate) fn stop_snapshot_path(settings: &Settings) -> Option<PathBuf> {
    let is_refused = settings.snapshots.points.is_empty() && settings.cluster.configured.contains(&"save");
    node_file_path(settings, "rdb").filter(|_| settings.snapshots.restore_age_ms_max > 0 && !is_refused)
}

/// Takes a shared lock on `dir`, which the caller holds while the node runs. If no other node runs there, first takes
/// over the files that a node with another port has left. `None`: the node keeps no files, or got no lock.
pub(crate) fn lock_and_adopt_dir(settings: &Settings) -> Option<File> {
    settings.bus_addrs().first().filter(|addr| addr.port() != 0)?;
    let own = node_file_path(settings, "cluster")?;
    let dir = File::open(&settings.dir).ok()?;

    if !own.exists()
        && dir.try_lock().is_ok()
        && let Err(error) = adopt_previous_nodes_files(settings, &own)
    {
        tracing::warn!("cannot take over the files of the node that had this dir: {error}");
    }

    for path in snapshots_of_other_ports(settings) {
        tracing::warn!("{} is not loaded: it is for a node with another port", path.display());
    }

    // Retry, because another starting node may hold the exclusive lock for a moment. Give up soon, because another
    // program may hold it forever.
    let is_locked = |_| dir.try_lock_shared().inspect_err(|_| std::thread::sleep(LOCK_PAUSE)).is_ok();
    (0..LOCK_ATTEMPTS).any(is_locked).then_some(dir)
}

/// The shutdown snapshots in `dir`, if it has no `.run` file for this node's port. The node may have written one of
/// them before its port changed.
fn snapshots_of_other_ports(settings: &Settings) -> Vec<PathBuf> {
    let is_new = node_file_path(settings, "run").is_some_and(|path| !disk::exists(&path));
    if is_new { node_files_with_extension(settings, "rdb") } else { Vec::new() }
}

/// The files `rondache-PORT.extension` in `dir`.
fn node_files_with_extension(settings: &Settings, extension: &str) -> Vec<PathBuf> {
    let port = |path: &Path| path.file_stem()?.to_str()?.rsplit('-').next()?.parse().ok();
    let is_meant = |path: &PathBuf| {
        port(path).is_some_and(|port| path.ends_with(saved::file_name(port).with_extension(extension)))
    };
    fs::read_dir(&settings.dir).into_iter().flatten().flatten().map(|entry| entry.path()).filter(is_meant).collect()
}

/// Renames the previous node's files to this node's port, if only one node has used `dir`. A node with seeds does not
/// adopt the files of a standalone node, which is probably its seed and about to start.
fn adopt_previous_nodes_files(settings: &Settings, own: &Path) -> io::Result<()> {
    let [other] = &node_files_with_extension(settings, "cluster")[..] else { return Ok(()) };
    let was_alone = SavedCluster::read(other).ok().flatten().is_none_or(|saved| saved.members.is_empty());
    // Leave the files alone if their node has no `.run` file. Such a node does not lock `dir`, so it may still be
    // running.
    if !other.with_extension("run").exists() || was_alone && !settings.cluster.join.is_empty() {
        return Ok(());
    }
    tracing::info!("this node takes the place of the one that has written {}", other.display());
    let mut extensions = NODE_FILE_EXTENSIONS.into_iter().filter(|extension| other.with_extension(extension).exists());
    extensions.try_for_each(|extension| fs::rename(other.with_extension(extension), own.with_extension(extension)))
}

/// Which keys of a snapshot are loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoadScope {
    /// For a standalone node: all keys and functions, as in Redis. If loading fails, the node exits.
    Alone,
    /// For the snapshot of a planned stop: all keys of the slots that this node claims. The file is used only once.
    Once,
    /// For a member's other snapshots, which may be outdated: only keys that are in whole databases or match
    /// `restore-prefixes`, and only in the slots that this node claims.
    InPart,
}

/// A snapshot that a start may use.
#[derive(Debug)]
pub(crate) struct FoundSnapshot {
    pub(crate) path: PathBuf,
    pub(crate) file: proof::SnapshotFile,
}

impl FoundSnapshot {
    pub(crate) fn load_scope(&self) -> LoadScope {
        self.file
            .header
            .as_ref()
            .map_or(LoadScope::Alone, |header| if header.is_of_stop { LoadScope::Once } else { LoadScope::InPart })
    }
}

/// The snapshot and the record of the last run, read from `dir` at the start.
#[derive(Debug, Default)]
pub struct LastRunFiles {
    /// Whether the node has neither seeds nor former members.
    pub(crate) is_alone: bool,
    /// The cluster to which the files belong.
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) offer: Offer,
    pub(crate) snapshot: Option<FoundSnapshot>,
    /// Why snapshots cannot be used.
    pub(crate) refusals: Vec<String>,
    /// The former members that took no part in the stop at which the snapshot was saved. If one of them is still
    /// running, it was cut off or frozen then, and lacks the last changes before that stop.
    pub(crate) missed_stop: Vec<Identity>,
    /// The members that stopped together with this node, however long ago. Empty if it has crashed or left.
    pub(crate) stopped_with: Vec<NodeRun>,
    /// The slots of a snapshot that is too old, but has no keys. They lose nothing by beginning empty.
    pub(crate) keyless_slots: SlotBits,
}

impl LastRunFiles {
    /// Reads the `.run` file and the snapshots' headers, and chooses the snapshot to load. Renames an unusable shutdown
    /// snapshot to `*.unused.rdb`. Clears `is_leaving` of the members in `saved` that are expected back.
    ///
    /// # Errors
    /// The node is alone, and cannot use its `dump.rdb`. It must not start then, because it would replace the file.
    pub fn find(settings: &Settings, saved: Option<&mut ClusterFile>) -> Result<Self, String> {
        let mut before = saved.and_then(|saved| saved.before.as_mut());
        let is_alone =
            settings.cluster.join.is_empty() && before.as_ref().is_none_or(|before| before.members.is_empty());
        let mut last_run_files =
            Self { is_alone, cluster: before.as_ref().map(|before| before.facts.id), ..Self::default() };
        if !settings.cluster.has_own_process {
            return Ok(last_run_files);
        }

        let last = node_file_path(settings, "run").and_then(|path| LastRun::read(&path));
        if let Some(LastRun { run, is_cut_off, ended, .. }) =
            last.filter(|last| Some(last.cluster) == last_run_files.cluster)
        {
            last_run_files.offer.served = Some(run);
            last_run_files.offer.was_cut_off = is_cut_off;
            let (time, stayed) = ended.unwrap_or_default();

            // In a stop of the whole cluster, all members were marked as leaving. Clear that mark: they are expected
            // back, and count for the quorum. A stop before this node has served leaves its `.run` file as it was, so
            // the members of that stop are later runs of those in the file.
            let has_stayed = |run: NodeRun| stayed.iter().any(|it| it.dir_id == run.dir_id && *it <= run);
            for SavedMember { info, .. } in before.iter_mut().flat_map(|before| &mut before.members) {
                info.is_leaving &= !NodeRun::of(info).is_some_and(has_stayed);
            }

            if stayed.contains(&run) {
                last_run_files.stopped_with.clone_from(&stayed);
            }
            last_run_files.offer.stayed = if is_young_enough_to_restore(settings, time) { stayed } else { Vec::new() };
        }

        let modified = |path: &PathBuf| disk::metadata(path).ok().map(|file| file.modified_us);
        let dump = dump_path(settings);
        if let Some(stop) = node_file_path(settings, "rdb").filter(|stop| disk::exists(stop)) {
            let has_successor = is_alone && modified(&dump) > modified(&stop);
            last_run_files.accept_or_refuse_snapshot(settings, &stop, has_successor)?;

            // If this node stopped without a quorum, it is the one that was away, and the others' keys are current.
            let Offer { snapshot, was_cut_off, .. } = &last_run_files.offer;
            if let (Some(header), Some(before), false) = (snapshot, before, was_cut_off) {
                let known = before.members.iter().map(|member| &member.info);
                let took_part = |dir_id| header.members.iter().any(|run| Some(run.dir_id) == dir_id);
                let missed = known.filter(|info| {
                    UnixTime::from_ms(info.identity.generation) < header.saved_at && !took_part(info.dir_id)
                });
                last_run_files.missed_stop = missed.map(|info| info.identity).collect();
            }

            if !has_successor {
                if is_alone && disk::exists(&dump) {
                    tracing::warn!("{} is not loaded, because {} is newer", dump.display(), stop.display());
                }
                return Ok(last_run_files);
            }
        }

        if disk::exists(&dump) {
            let is_newer = |path: &PathBuf| is_alone && modified(path) > modified(&dump);
            if let Some(other) = snapshots_of_other_ports(settings).into_iter().find(is_newer) {
                let dump = dump.display();
                let other = other.display();
                return Err(format!(
                    "{dump} may be outdated, because {other} is newer; start this node with its former port and \
                     flags, or 'touch {dump}' to load the older keys"
                ));
            }

            last_run_files.accept_or_refuse_snapshot(
                settings,
                &dump,
                node_file_path(settings, REFUSED_SNAPSHOT_EXTENSION).iter().any(is_newer),
            )?;
        }
        Ok(last_run_files)
    }

    /// Accepts a snapshot file for loading, or records why it is refused. `has_successor`: a newer snapshot exists.
    /// Fails only for the `dump.rdb` of a node that is alone: if its header is unreadable, or a cluster member has
    /// written it.
    fn accept_or_refuse_snapshot(
        &mut self,
        settings: &Settings,
        path: &Path,
        has_successor: bool,
    ) -> Result<(), String> {
        let is_dump = path == dump_path(settings);
        let is_required = is_dump && self.is_alone;
        let header = match loading::read_header(path) {
            Ok(Some(header)) if is_required => Err(format!(
                "it has only a member's share of the cluster {}; move it away, and use 'rondache import' for its keys",
                header.cluster
            )),
            Ok(None) if !is_dump => Err("it was not written at a stop".to_owned()),
            read => read.map_err(|error| error.to_string()),
        };

        let header = match header {
            Ok(header) => header.map(|header| SnapshotHeader { is_of_stop: header.is_of_stop && !is_dump, ..header }),
            Err(reason) if is_required => return Err(format!("cannot load {}: {reason}", path.display())),
            Err(reason) => {
                self.refuse(settings, path, &reason);
                return Ok(());
            }
        };

        let mut file = proof::SnapshotFile {
            is_too_old: header.as_ref().is_some_and(|header| !is_young_enough_to_restore(settings, header.saved_at)),
            header,
            has_successor,
            is_node_alone: self.is_alone,
            has_save_points: !settings.snapshots.points.is_empty(),
        };

        match judge_freshness(FreshnessEvidence::Saved {
            file: &file,
            cluster: self.cluster,
            offers: &[],
            is_vacant: true,
            awaits_members: false,
        }) {
            // A newer `dump.rdb` supersedes this shutdown snapshot, so set it aside without reporting data loss.
            Verdict::Flush(proof::StalenessReason::NewerFile) if !is_dump => set_stop_snapshot_aside(settings),
            Verdict::Flush(proof::StalenessReason::TooOld) if loading::has_no_keys(path) => {
                self.keyless_slots = file.header.map(|header| header.held).unwrap_or_default();
                set_stop_snapshot_aside(settings);
            }
            Verdict::Flush(doubt) => self.refuse(settings, path, &doubt),
            verdict => {
                file.header
                    .iter_mut()
                    .for_each(|header| header.is_of_stop = verdict == Verdict::Serve(FreshnessProof::Restored));
                self.offer.snapshot = file.header.clone();
                self.snapshot = Some(FoundSnapshot { path: path.to_owned(), file });
            }
        }
        Ok(())
    }

    /// Records why the snapshot at `path` is not used. Also renames the shutdown snapshot, if any, to `*.unused.rdb`.
    pub(crate) fn refuse(&mut self, settings: &Settings, path: &Path, reason: &dyn Display) {
        self.refusals.push(format!("{} is not loaded: {reason}", path.display()));
        set_stop_snapshot_aside(settings);
    }

    /// Gives up a snapshot because every slot has an owner. Sets the file aside if it may be the only copy of its keys,
    /// before `save` or the next stop replaces it.
    pub(crate) fn refuse_late(&mut self, settings: &Settings, found: &FoundSnapshot, view: &View) {
        let refusal = format!("{} is not loaded: {}", found.path.display(), proof::StalenessReason::NotVacant);
        let has_handed_off = self.stopped_with.is_empty() && !self.offer.stayed.is_empty();
        let may_be_only_copy =
            |header: &&SnapshotHeader| header.owned.iter().next().is_some() && (header.is_of_stop || !has_handed_off);
        let Some(header) = found.file.header.as_ref().filter(may_be_only_copy) else {
            return tracing::info!("{refusal}");
        };

        set_aside(settings, &found.path);

        // A member that has run ever since has failed the slots over, and has reported any loss.
        let has_cluster_kept_running =
            view.live().filter_map(|member| NodeRun::of(&member.info)).any(|run| header.members.contains(&run));
        if has_cluster_kept_running {
            tracing::info!("{refusal}");
        } else {
            self.refusals.push(refusal);
        }
    }

    /// Marks the snapshot as too old if it has become so while the node waited. The offer stays as it is, because the
    /// members have divided the slots by it.
    pub(crate) fn check_age_again(&mut self, settings: &Settings) {
        let Some(FoundSnapshot { file, .. }) = &mut self.snapshot else { return };
        let Some(header) = &mut file.header else { return };

        file.is_too_old |= !is_young_enough_to_restore(settings, header.saved_at);
        let is_loaded_in_part = file.is_too_old && file.has_save_points && !file.is_node_alone;
        header.is_of_stop &= !is_loaded_in_part;
    }

    /// Whether the snapshot is the `dump.rdb` of a node that is alone, and still has to be loaded.
    pub(crate) fn has_standalone_dump_to_load(&self) -> bool {
        self.snapshot.as_ref().is_some_and(|found| found.load_scope() == LoadScope::Alone)
    }
}

fn is_young_enough_to_restore(settings: &Settings, saved_at: UnixTime) -> bool {
    clock::unix_time().abs_diff(saved_at) < settings.snapshots.restore_age_ms_max
}

/// Deletes the snapshot of the last stop, so that no later start uses it.
pub(crate) fn remove_stop_snapshot(settings: &Settings) -> io::Result<()> {
    node_file_path(settings, "rdb").map_or(Ok(()), |path| disk::remove(&path))
}

/// Renames an unusable shutdown snapshot to `*.unused.rdb`, and replaces any earlier file of that name.
pub(crate) fn set_stop_snapshot_aside(settings: &Settings) {
    if let Some(path) = node_file_path(settings, "rdb") {
        set_aside(settings, &path);
    }
}

fn set_aside(settings: &Settings, path: &Path) {
    let aside = cluster_file_path(settings).with_extension(REFUSED_SNAPSHOT_EXTENSION);
    if disk::rename(path, &aside).is_ok() {
        tracing::info!("{} is kept as {}", path.display(), aside.display());
    }
}

#[cfg(test)]
mod tests {
    use rondache_cluster::{member::MemberInfo, simulation::info};
    use rondache_peers::bus::credentials::ClusterFacts;
    use rondache_protocol::slot::WholeDatabases;

    use super::*;

    #[test]
    fn run_is_recorded_on_a_full_disk() {
        let disk = disk::simulated::MemoryDisk::default();
        let mut settings = Settings::default();
        disk::simulated::mount(Some(disk.clone()));
        settings.cluster.has_own_process = true;
        settings.cluster.configured.push("dir");

        for (generation, ended) in [(10, Some((UnixTime::from_ms(1_000), Vec::new()))), (11, None)] {
            let run = NodeRun { dir_id: 1, generation };
            LastRun { cluster: ClusterId(1), run, is_cut_off: false, ended }.write(&settings).unwrap();
            disk.set_full(true);
            disk.lose_power();
            assert_eq!(LastRun::read_recorded_run(&settings), Some(run));
        }

        disk::simulated::mount(None);
    }

    #[test]
    fn members_that_stayed_are_expected_back_also_from_a_later_stop() {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = Settings { dir: dir.path().display().to_string(), ..Settings::default() };
        settings.cluster.has_own_process = true;
        settings.cluster.configured.push("dir");

        let cluster = ClusterId(1);
        let run = |dir_id| NodeRun { dir_id, generation: 10 };
        LastRun { cluster, run: run(1), is_cut_off: false, ended: Some((UnixTime::ZERO, vec![run(2)])) }
            .write(&settings)
            .unwrap();

        for (dir_id, generation, is_expected) in [(2, 10, true), (2, 11, true), (2, 9, false), (3, 10, false)] {
            let info = MemberInfo { dir_id: Some(dir_id), is_leaving: true, ..info(2, generation) };
            let facts = ClusterFacts { id: cluster, hash_seed: 0, whole_databases: WholeDatabases::ALL_BUT_DB_0 };
            let members = vec![SavedMember { info, seen_at: UnixTime::ZERO }];
            let before = SavedCluster { name: String::new(), facts, dir_id: Some(1), members, obstacles: Vec::new() };
            let mut file = ClusterFile { path: PathBuf::new(), before: Some(before) };

            LastRunFiles::find(&settings, Some(&mut file)).unwrap();
            assert_eq!(file.before.unwrap().members[0].info.is_leaving, !is_expected, "{dir_id} {generation}");
        }
    }
}
