//! The file in which a node saves its cluster, so that it finds it again after a restart.
//!
//! ```text
//! rondache-cluster 1 5f0c…        format, version, checksum of the rest
//! { "name": …, "facts": …, "members": … }
//! ```
//! The file is in `dir` and named after the bus port, so that several nodes can share a directory. It contains no
//! secret and no key of a client. At each start the node checks which of the members are still there: see
//! [`joining`](super::thread).

use std::{
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use rondache_cluster::member::{MemberInfo, View};
use rondache_protocol::time::UnixTime;
use rondache_system::{clock, disk};
use serde::{Deserialize, Serialize};

use super::{
    bus::credentials::ClusterFacts,
    obstacles::ObstacleGroup,
    problems::{ONGOING_PROBLEM_TTL, Problems},
    thread::net::ClusterNet,
};

/// The first word of the file, and the version of the format.
const MAGIC: &str = "rondache-cluster 1 ";
/// Changes within this time are written together.
const WRITE_DEBOUNCE: Duration = Duration::from_millis(200);
/// How long a member that left or was forgotten is kept in the file. If a whole cluster is stopped node by node, the
/// node that stops last must still know the one that stopped first, to find it after the restart.
const FORMER_MEMBER_RETENTION_MS: u64 = 24 * 3600 * 1000;
/// The largest number of former members. The oldest are dropped first.
const FORMER_MEMBERS_MAX: usize = 64;

/// A cluster that a node was in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedCluster {
    /// The setting `cluster-name`.
    pub name: String,
    /// The cluster's id and hash seed.
    pub facts: ClusterFacts,
    /// The id of this node's directory, by which the members recognise it after a restart: see [`MemberInfo::dir_id`].
    pub dir_id: Option<u64>,
    /// The other members.
    pub members: Vec<SavedMember>,
    /// Commands that clients ran on this single node, and that a cluster would refuse.
    #[serde(default)]
    pub obstacles: Vec<ObstacleGroup>,
}

/// Another member of that cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedMember {
    /// The info that the member has announced.
    pub info: MemberInfo,
    /// When the node was last known to be a member.
    #[serde(rename = "seen_ms")]
    pub seen_at: UnixTime,
}

/// Why a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ClusterFileError {
    /// The file cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is damaged, or was written by another program.
    #[error("it is damaged, or of another version")]
    Damaged,
}

/// The file name for a node with that bus port.
pub fn file_name(bus_port: u16) -> PathBuf {
    PathBuf::from(format!("rondache-{bus_port}.cluster"))
}

impl SavedCluster {
    /// Reads a file. `None`: there is none.
    ///
    /// # Errors
    /// The file cannot be read, or is invalid.
    pub fn read(path: &Path) -> Result<Option<Self>, ClusterFileError> {
        let text = match disk::read_text(path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(ClusterFileError::Damaged),
            Err(error) => return Err(error.into()),
        };
        let (head, body) = text.split_once('\n').ok_or(ClusterFileError::Damaged)?;
        if head != header_line(body) {
            return Err(ClusterFileError::Damaged);
        }
        serde_json::from_str(body).map(Some).map_err(|_| ClusterFileError::Damaged)
    }

    /// Replaces the file atomically: after a crash there is either the old file or the new one.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn write(&self, path: &Path) -> io::Result<()> {
        let body = serde_json::to_string_pretty(self)?;
        disk::replace_text_atomically(path, &format!("{}\n{body}", header_line(&body)))
    }

    /// Updates the members from the view, and keeps former members for a while.
    pub fn update_members(&mut self, view: &View, me: &MemberInfo, now: UnixTime) {
        // A member at this node's own address is an earlier run of this node.
        let others = view.members.values().filter(|member| member.info.addrs.bus != me.addrs.bus);
        // Two processes cannot have the same address, so only the latest of several members at one address is kept.
        let mut members: Vec<SavedMember> = Vec::new();
        for other in others {
            let place = |known: &SavedMember| known.info.addrs.bus == other.info.addrs.bus;
            match members.iter_mut().find(|known| place(known)) {
                Some(known) if known.info.identity > other.info.identity => {}
                Some(known) => known.info = other.info.clone(),
                None => members.push(SavedMember { info: other.info.clone(), seen_at: now }),
            }
        }

        // A former member stays if this node has moved to its address. Without any, the node would start alone.
        let is_taken = |place: SocketAddr| members.iter().any(|member| member.info.addrs.bus == place);
        let mut former = std::mem::take(&mut self.members);
        former.retain(|old| !is_taken(old.info.addrs.bus) && now.ms_since(old.seen_at) < FORMER_MEMBER_RETENTION_MS);
        former.sort_by_key(|old| std::cmp::Reverse(old.seen_at));
        former.truncate(FORMER_MEMBERS_MAX);

        // Mark a member that was forgotten after `forget-after` as having left, as `rondache forget` does. Otherwise it
        // would count towards the quorum again after a restart of the cluster.
        for SavedMember { info, .. } in former.iter_mut().filter(|old| !old.info.is_leaving) {
            info.is_leaving = true;
            info.version = info.version.saturating_add(1);
        }

        members.append(&mut former);
        self.members = members;
    }
}

/// The file's header line, with the checksum of `body`.
pub fn header_line(body: &str) -> String {
    format!("{MAGIC}{:016x}", xxhash_rust::xxh3::xxh3_64(body.as_bytes()))
}

/// Keeps the file up to date as long as the node runs. `before` is its content at the start. Also gives this node a new
/// directory id if a newer member has the same one.
pub async fn keep_file_updated(
    mut net: ClusterNet,
    mut me: MemberInfo,
    name: String,
    path: PathBuf,
    before: Option<SavedCluster>,
    problems: Arc<Problems>,
) {
    let Ok(Some(joined)) = net.joined.wait_for(Option::is_some).await.map(|joined| *joined) else { return };
    // Keep the saved members only if the node has joined the same cluster as before.
    let members = before.filter(|before| before.facts == joined.facts).map(|before| before.members).unwrap_or_default();
    let mut saved = SavedCluster { name, facts: joined.facts, dir_id: me.dir_id, members, obstacles: Vec::new() };
    let file =
        FlushOnDrop(Arc::new(FileWriter { path, problems: problems.clone(), content: Mutex::new(saved.clone()) }));

    let mut written = None;
    let mut is_told = false;
    loop {
        let view = net.view.borrow_and_update().clone();
        if view.live().any(|other| other.info.dir_id == me.dir_id && other.info.identity > me.identity) {
            // A newer member has this node's directory id, so the directory is shared or was copied. Choose a new id,
            // or the cluster would mistake that member for a restart of this node.
            let dir_id = Some(fastrand::u64(..));
            me.dir_id = dir_id;
            saved.dir_id = dir_id;
            written = None;
            net.update_own_info(move |me| me.dir_id = dir_id).await;
        }

        saved.update_members(&view, &me, clock::unix_time());
        let infos: Vec<MemberInfo> = saved.members.iter().map(|member| member.info.clone()).collect();
        if written.as_ref() != Some(&infos) {
            let saved = saved.clone();
            let writer = file.0.clone();
            // Disks may be slow, and gossip runs on this thread.
            let result = tokio::task::spawn_blocking(move || writer.write(saved)).await;
            match result {
                Ok(Ok(())) => written = Some(infos),
                Ok(Err(error)) if disk::is_full(&error) => {
                    pause_for_full_disk(&problems).await;
                    continue;
                }
                Ok(Err(error)) if !std::mem::replace(&mut is_told, true) => tracing::warn!(
                    "cannot write {}: {error}; after a restart this node can find its cluster only by --join",
                    file.0.path.display()
                ),
                _ => {}
            }
        }

        tokio::select! {
            changed = net.view.changed() => match changed {
                Ok(()) => tokio::time::sleep(WRITE_DEBOUNCE).await,
                Err(_) => return,
            },
            () = problems.obstacles.changed.notified() => written = None,
        }
    }
}

/// Reports that the disk is full, and waits until the write should be tried again.
pub async fn pause_for_full_disk(problems: &Problems) {
    let remedy = "make room there; until then a restart of all nodes loses keys, and changes of users and settings";
    problems.raise(ONGOING_PROBLEM_TTL, "the disk of 'dir' is full".to_owned(), remedy);
    tokio::time::sleep(ONGOING_PROBLEM_TTL / 3).await;
}

struct FileWriter {
    path: PathBuf,
    problems: Arc<Problems>,
    /// The content of the last write. It is locked during a write, so an older one cannot overtake a newer one.
    content: Mutex<SavedCluster>,
}

impl FileWriter {
    /// Writes `saved` with the present obstacles.
    fn write(&self, saved: SavedCluster) -> io::Result<()> {
        let mut content = self.content.lock();
        *content = SavedCluster { obstacles: self.problems.obstacles.to_save(), ..saved };
        content.write(&self.path)
    }
}

/// A stop cancels `keep_file_updated`. This then saves the obstacles that clients have caused since the last write.
struct FlushOnDrop(Arc<FileWriter>);

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        let content = self.0.content.lock().clone();
        if content.obstacles != self.0.problems.obstacles.to_save()
            && let Err(error) = self.0.write(content)
        {
            tracing::warn!("cannot write {}: {error}", self.0.path.display());
        }
    }
}

/// The file in which a node saves its cluster.
#[derive(Debug)]
pub struct ClusterFile {
    /// The file.
    pub path: PathBuf,
    /// The file's content when the node started.
    pub before: Option<SavedCluster>,
}

/// The path of the catalog file beside the cluster file at `path`.
pub fn catalog_path(path: &Path) -> PathBuf {
    path.with_extension("catalog")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rondache_cluster::{
        member::{Health, Member},
        simulation::info,
    };
    use rondache_protocol::{bus::identity::ClusterId, slot::WholeDatabases};

    use super::*;

    fn saved(members: &[u128]) -> SavedCluster {
        let facts = ClusterFacts {
            id: ClusterId(u128::MAX - 1),
            hash_seed: u64::MAX,
            whole_databases: WholeDatabases::ALL_BUT_DB_0,
        };
        let members =
            members.iter().map(|id| SavedMember { info: info(*id, 1), seen_at: UnixTime::from_ms(5) }).collect();
        SavedCluster { name: "shop".to_owned(), facts, dir_id: Some(1), members, obstacles: Vec::new() }
    }

    fn view(members: &[u128]) -> View {
        let member = |id: &u128| (info(*id, 1).identity.id, Member { info: info(*id, 1), health: Health::Alive });
        View { version: 1, members: members.iter().map(member).collect() }
    }

    fn ids(saved: &SavedCluster) -> Vec<u128> {
        saved.members.iter().map(|member| member.info.identity.id.0).collect()
    }

    #[test]
    fn saved_cluster_is_read_as_it_was_written() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(file_name(7));
        assert_eq!(SavedCluster::read(&path).unwrap(), None);
        for members in [&[1, 2][..], &[3]] {
            saved(members).write(&path).unwrap();
            assert_eq!(SavedCluster::read(&path).unwrap(), Some(saved(members)));
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "nothing else is left there");
    }

    #[test]
    fn damaged_file_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(file_name(7));
        saved(&[1, 2]).write(&path).unwrap();
        let whole = fs::read(&path).unwrap();
        let mut changed = whole.clone();
        changed[whole.len() / 2] ^= 1;
        let all_garbage: [&[u8]; 6] = [&whole[..whole.len() - 1], &changed, b"", b"\n", b"garbage", &[0xff; 100]];
        for garbage in all_garbage {
            fs::write(&path, garbage).unwrap();
            assert!(matches!(SavedCluster::read(&path), Err(ClusterFileError::Damaged)), "{}", garbage.escape_ascii());
        }
    }

    #[test]
    fn member_is_kept_if_this_node_has_moved_to_its_address() {
        let mut saved = saved(&[2]);
        saved.update_members(
            &view(&[2]),
            &MemberInfo { addrs: info(2, 1).addrs, ..info(1, 1) },
            UnixTime::from_ms(100),
        );
        assert_eq!(ids(&saved), [2]);
    }

    #[test]
    fn former_members_are_kept_for_a_day() {
        let mut saved = saved(&[2, 3]);
        let me = info(1, 1);
        saved.update_members(&view(&[1, 2, 4]), &me, UnixTime::from_ms(100));
        assert_eq!(ids(&saved), [2, 4, 3]);
        saved.update_members(&view(&[1]), &me, UnixTime::from_ms(5 + FORMER_MEMBER_RETENTION_MS));
        assert_eq!(ids(&saved), [2, 4]);
        saved.update_members(&view(&[1]), &me, UnixTime::from_ms(100 + FORMER_MEMBER_RETENTION_MS));
        assert_eq!(ids(&saved), [0_u128; 0]);
    }
}
