//! The files in `dir` that outlast a run, and which of them a start uses.
//!
//! | file | written | used |
//! |---|---|---|
//! | `dump.rdb` | by SAVE, BGSAVE and `save` | at every start of a node that is alone; in a cluster only in part |
//! | `rondache-PORT.rdb` | at a planned stop | once |
//! | `rondache-PORT.run` | before the node serves, and when it has left | to detect outdated snapshots |

use std::{
    fs::{self, File},
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use rondache_acl::file::replace;
use rondache_config::settings::Settings;
use rondache_node::peers::{
    restart::{Header, Offer, Run},
    saved,
    saved::{SavedAt, SavedCluster, SavedMember},
};
use rondache_protocol::bus::identity::ClusterId;
use rondache_system::{clock, disk::sync_folder};
use serde::{Deserialize, Serialize};

use super::loading::{self, LoadError};

/// The extensions of the files that are named after the bus port. The one that names the cluster is last.
const EXTENSIONS: [&str; 4] = ["rdb", "run", "catalog", "cluster"];

/// How often a start asks for the shared lock on `dir`, and the pause between.
const LOCK_ATTEMPTS: usize = 20;
const LOCK_PAUSE: Duration = Duration::from_millis(10);

/// The content of the `.run` file.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LastRun {
    pub(crate) cluster: ClusterId,
    pub(crate) run: Run,
    /// See [`Offer::was_cut_off`].
    pub(crate) is_cut_off: bool,
    /// When it ended in a planned way (Unix time in ms), and the members that stayed.
    pub(crate) ended: Option<(u64, Vec<Run>)>,
}

impl LastRun {
    fn read(path: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(path).ok()?).ok()
    }

    /// Whether the file is that of another run: a second node uses the same `dir` and port.
    pub(crate) fn is_of_another(settings: &Settings, own: Run) -> bool {
        let last = own_path(settings, "run").and_then(|path| Self::read(&path));
        last.is_some_and(|last| last.run.generation != own.generation)
    }

    /// Writes the file, if the node has one. Logs an error.
    pub(crate) fn write(&self, settings: &Settings) {
        let Some(path) = own_path(settings, "run") else { return };
        let text = serde_json::to_string(self).map_err(io::Error::from);
        if let Err(error) = text.and_then(|text| replace(&path.to_string_lossy(), &text)) {
            tracing::warn!("cannot write {}: {error}; a restart of all nodes may use outdated keys", path.display());
        }
    }
}

/// The snapshot of SAVE and `save`.
pub(crate) fn dump_path(settings: &Settings) -> PathBuf {
    Path::new(&settings.dir).join(&settings.snapshots.file_name)
}

/// A file that is named after the bus port. `None`: the node has no `dir` of its own. A folder that was its `dir` stays
/// so, because the files there would become outdated otherwise.
fn own_path(settings: &Settings, extension: &str) -> Option<PathBuf> {
    let port = settings.bus_addrs().first().map_or(0, SocketAddr::port);
    let path = Path::new(&settings.dir).join(saved::file_name(port));
    let has_dir = || settings.cluster.configured.contains(&"dir") || path.with_extension("run").exists();
    (settings.cluster.is_saved && has_dir()).then(|| path.with_extension(extension))
}

/// The snapshot of a planned stop. `None`: the node writes none.
pub(crate) fn stop_path(settings: &Settings) -> Option<PathBuf> {
    let is_refused = settings.snapshots.points.is_empty() && settings.cluster.configured.contains(&"save");
    own_path(settings, "rdb").filter(|_| settings.snapshots.restore_age_ms_max > 0 && !is_refused)
}

/// Takes over the files that another node has left in `dir`, unless a node is running there. Each node holds the
/// returned shared lock while it runs.
pub(crate) fn move_in(settings: &Settings) -> Option<File> {
    settings.bus_addrs().first().filter(|addr| addr.port() != 0)?;
    let (own, dir) = (own_path(settings, "cluster")?, File::open(&settings.dir).ok()?);
    if !own.exists()
        && dir.try_lock().is_ok()
        && let Err(error) = adopt(settings, &own)
    {
        tracing::warn!("cannot take over the files of the node that had this dir: {error}");
    }
    if !own.with_extension("run").exists() {
        for path in files_of_nodes(settings, "rdb") {
            tracing::warn!("{} is not loaded: it is for a node with another port", path.display());
        }
    }
    // Another node has the lock only for a moment, but another program may keep it.
    let is_locked = |_| dir.try_lock_shared().inspect_err(|_| std::thread::sleep(LOCK_PAUSE)).is_ok();
    (0..LOCK_ATTEMPTS).any(is_locked).then_some(dir)
}

/// The files `rondache-PORT.extension` in `dir`.
fn files_of_nodes(settings: &Settings, extension: &str) -> Vec<PathBuf> {
    let port = |path: &Path| path.file_stem()?.to_str()?.rsplit('-').next()?.parse().ok();
    let is_meant = |path: &PathBuf| {
        port(path).is_some_and(|port| path.ends_with(saved::file_name(port).with_extension(extension)))
    };
    fs::read_dir(&settings.dir).into_iter().flatten().flatten().map(|entry| entry.path()).filter(is_meant).collect()
}

/// Renames the files of the only node that `dir` has had. A node with seeds leaves those of one that was alone, which
/// is probably its seed, and about to start.
fn adopt(settings: &Settings, own: &Path) -> io::Result<()> {
    let [other] = &files_of_nodes(settings, "cluster")[..] else { return Ok(()) };
    let was_alone = SavedCluster::read(other).ok().flatten().is_none_or(|saved| saved.members.is_empty());
    // A node without a `dir` has no such file, and holds no lock.
    if !other.with_extension("run").exists() || was_alone && !settings.cluster.join.is_empty() {
        return Ok(());
    }
    tracing::info!("this node takes the place of the one that has written {}", other.display());
    let mut extensions = EXTENSIONS.into_iter().filter(|extension| other.with_extension(extension).exists());
    extensions.try_for_each(|extension| fs::rename(other.with_extension(extension), own.with_extension(extension)))
}

/// The keys of a snapshot that are loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Usage {
    /// All, and its functions, as Redis does. If that fails, the node ends.
    Alone,
    /// Those of the slots that this node claims. The file is deleted before they are served.
    Once,
    /// Of those only the keys of whole databases and of `restore-prefixes`, because others may have been deleted since.
    InPart,
}

/// A snapshot that a start may use.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) path: PathBuf,
    pub(crate) usage: Usage,
    pub(crate) header: Option<Header>,
}

/// The snapshot and the record of the last run, read from `dir` at the start.
#[derive(Debug, Default)]
pub(crate) struct Remains {
    /// Whether it has neither seeds nor former members.
    pub(crate) is_alone: bool,
    /// The cluster to which the files belong.
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) offer: Offer,
    pub(crate) snapshot: Option<Found>,
    /// Why snapshots cannot be used.
    pub(crate) refusals: Vec<String>,
}

impl Remains {
    /// Reads the headers of the files.
    ///
    /// # Errors
    /// The node is alone, and cannot use its `dump.rdb`. It must not start then, because it would replace the file.
    pub(crate) fn find(settings: &Settings, saved: Option<&mut SavedAt>) -> Result<Self, String> {
        let before = saved.and_then(|saved| saved.before.as_mut());
        let is_alone =
            settings.cluster.join.is_empty() && before.as_ref().is_none_or(|before| before.members.is_empty());
        let mut remains = Self { is_alone, cluster: before.as_ref().map(|before| before.facts.id), ..Self::default() };
        if !settings.cluster.is_saved {
            return Ok(remains);
        }
        let last = own_path(settings, "run").and_then(|path| LastRun::read(&path));
        if let Some(LastRun { run, is_cut_off, ended, .. }) = last.filter(|last| Some(last.cluster) == remains.cluster)
        {
            (remains.offer.served, remains.offer.was_cut_off) = (Some(run), is_cut_off);
            let (at_ms, stayed) = ended.unwrap_or_default();
            // The members of a stop were leaving, too. But they are expected back, and count for the quorum.
            for SavedMember { info, .. } in before.into_iter().flat_map(|before| &mut before.members) {
                info.is_leaving &= Run::of(info).is_none_or(|run| !stayed.contains(&run));
            }
            remains.offer.stayed = if is_fresh(settings, at_ms) { stayed } else { Vec::new() };
        }
        let modified = |path: &Path| fs::metadata(path).and_then(|file| file.modified()).ok();
        let (dump, stop) = (dump_path(settings), own_path(settings, "rdb"));
        let mut stop = stop.filter(|stop| stop.exists());
        if let Some(stop) = stop.take_if(|stop| is_alone && modified(stop) < modified(&dump)) {
            remains.refusals.push(format!("{} is not loaded: {} is newer", stop.display(), dump.display()));
        }
        if let Some(stop) = stop.as_ref().filter(|_| is_alone && dump.exists()) {
            tracing::warn!("{} is not loaded, because {} is newer", dump.display(), stop.display());
        }
        let found = match &stop {
            Some(stop) => remains.check_stop(settings, stop),
            None if !dump.exists() => return Ok(remains),
            None if is_alone => {
                Ok(check_dump(&dump).map_err(|reason| format!("cannot load {}: {reason}", dump.display()))?)
            }
            None => remains.check_periodic(settings, &dump),
        };
        match found {
            Ok(found) => (remains.offer.snapshot, remains.snapshot) = (found.header.clone(), Some(found)),
            Err(reason) => remains.refusals.push(format!("{} is not loaded: {reason}", stop.unwrap_or(dump).display())),
        }
        Ok(remains)
    }

    /// Whether the snapshot is the `dump.rdb` of a node that is alone, and still has to be loaded.
    pub(crate) fn has_dump(&self) -> bool {
        self.snapshot.as_ref().is_some_and(|found| found.usage == Usage::Alone)
    }

    fn own_header(&self, path: &Path) -> Result<Header, String> {
        match loading::read_header(path).map_err(|error| error.to_string())? {
            Some(header) if Some(header.cluster) == self.cluster => Ok(header),
            Some(_) if self.cluster.is_none() => Err("the .cluster file beside it is missing, or not used".to_owned()),
            Some(header) => Err(format!("it belongs to another cluster ({})", header.cluster)),
            None => Err("this node is a member of a cluster, and has not written it as one".to_owned()),
        }
    }

    fn check_stop(&self, settings: &Settings, path: &Path) -> Result<Found, String> {
        let header = self.own_header(path)?;
        if is_fresh(settings, header.saved_ms) {
            return Ok(Found { path: path.to_owned(), usage: Usage::Once, header: Some(header) });
        }
        let age = Duration::from_secs(clock::unix_ms().saturating_sub(header.saved_ms) / 1000);
        self.check_periodic(settings, path)
            .map_err(|_| format!("it is {age:?} old, which is more than restore-max-age"))
    }

    fn check_periodic(&self, settings: &Settings, path: &Path) -> Result<Found, String> {
        let header = Header { is_of_stop: false, ..self.own_header(path)? };
        if settings.snapshots.points.is_empty() || self.is_alone {
            return Err("a member of a cluster loads it only if 'save' is set".to_owned());
        }
        Ok(Found { path: path.to_owned(), usage: Usage::InPart, header: Some(header) })
    }
}

fn is_fresh(settings: &Settings, saved_ms: u64) -> bool {
    clock::unix_ms().abs_diff(saved_ms) < settings.snapshots.restore_age_ms_max
}

fn check_dump(path: &Path) -> Result<Found, String> {
    match loading::read_header(path).map_err(|error: LoadError| error.to_string())? {
        None => Ok(Found { path: path.to_owned(), usage: Usage::Alone, header: None }),
        Some(header) => Err(format!(
            "it has only a member's share of the cluster {}; move it away, and use 'rondache import' for its keys",
            header.cluster
        )),
    }
}

/// Deletes the snapshot of the last stop, so that no later start uses it.
pub(crate) fn remove_stop(settings: &Settings) -> io::Result<()> {
    let Some(path) = own_path(settings, "rdb").filter(|path| path.exists()) else { return Ok(()) };
    fs::remove_file(&path)?;
    sync_folder(&path)
}

/// Moves a snapshot of a stop out of the way that could not be used. It replaces an earlier such file.
pub(crate) fn set_stop_aside(settings: &Settings) {
    let Some(path) = own_path(settings, "rdb") else { return };
    let aside = path.with_extension("unused.rdb");
    if fs::rename(&path, &aside).is_ok() {
        tracing::info!("{} is kept as {}", path.display(), aside.display());
    }
}
