//! The file in which a node saves its cluster's catalog, without the scripts, so that it outlasts a restart of all nodes.
//!
//! The entries are saved with their versions. So the latest change of each item wins, whichever node starts first.
//!
//! The file also lists what the node's configuration said. An item that differs there at the next start was edited by an
//! operator. Such an edit wins if this node starts the cluster again.

use std::{fmt::Display, fs, io, sync::Arc};

use rondache_config::settings::Settings;
use rondache_node::Node;
use rondache_peers::{
    catalog::{
        Catalog, Change, ConfiguredHashes, Kind, SavedCatalog, cluster_version_in, explicitly_configured_items,
        put_user,
    },
    saved::{ClusterFile, catalog_path, pause_for_full_disk},
    version,
};
use rondache_system::disk;
use serde::{Deserialize, Serialize};

/// The file's content, as JSON.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::lifecycle) struct Content {
    /// The cluster's version when the file was written.
    cluster_version: u16,
    /// Hashes of the node's configured values when they last took effect. The next start compares them to find out
    /// which values the operator has edited.
    configured: ConfiguredHashes,
    changes: Vec<Change>,
}

/// The part of the file that every release can read.
#[derive(Deserialize)]
struct VersionHeader {
    /// The cluster's version when the file was written.
    cluster_version: u16,
}

/// The catalog file: its path, its last content, and the saved entries that the node has yet to restore.
pub(crate) struct CatalogFile {
    path: String,
    written: Option<Content>,
    remembered: Option<SavedCatalog>,
}

/// Reads the catalog file. `None`: there is none. `versions` is the range of cluster versions that this binary
/// supports.
fn read(path: &str, versions: (u16, u16)) -> Result<Option<Content>, String> {
    let unreadable = |error: &dyn Display| {
        format!("cannot read {path}: {error}; without this file the node starts with its configured users")
    };

    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(unreadable(&error)),
    };

    let VersionHeader { cluster_version } = serde_json::from_slice(&bytes).map_err(|error| unreadable(&error))?;
    // Accept a saved version that is too low for this binary, because the cluster may have been upgraded since.
    version::check_compatible(cluster_version.max(versions.0), versions)
        .map_err(|reason| format!("{path}: {reason}"))?;

    serde_json::from_slice(&bytes).map_err(|error| unreadable(&error))
}

impl CatalogFile {
    /// Reads the catalog file, which is beside the `.cluster` file. Deletes it instead if the node has no saved
    /// cluster.
    ///
    /// # Errors
    /// The file cannot be read. The node must not start then, because the file may contain its only password.
    pub(crate) fn open(saved: &ClusterFile, settings: &Settings) -> Result<Self, String> {
        let path = catalog_path(&saved.path).to_string_lossy().into_owned();
        let Some(cluster) = &saved.before else {
            // Without a saved cluster, any catalog file is left over from another cluster.
            let _ = fs::remove_file(&path);
            return Ok(Self { path, written: None, remembered: None });
        };

        let written = read(&path, settings.cluster.versions)?;
        let changes = written.as_ref().map(|content| content.changes.clone()).unwrap_or_default();

        let now = explicitly_configured_items(settings);
        let before = written.as_ref().map_or(&now, |content| &content.configured);
        let edited = before.iter().chain(&now).filter(|named| before.contains(named) != now.contains(named));
        let edited = edited.map(|(item, _)| item.clone()).collect();

        Ok(Self { path, written, remembered: Some(SavedCatalog { cluster: cluster.facts.id, changes, edited }) })
    }

    /// Gives the saved catalog to a node that does not serve yet. If the configuration lets every client in without a
    /// login, also applies the saved users at once. Otherwise the node would be open until it has rejoined its cluster.
    pub(crate) fn restore(&mut self, node: &Node) {
        let Some(remembered) = self.remembered.take() else { return };
        let Ok(()) = node.settings.update(|settings| {
            // Apply the saved users only if the configuration requires no login. Otherwise a saved default user without
            // a password could let clients in.
            if settings.users.allow_everything_without_login() {
                let users = remembered.changes.iter().filter(|change| change.item.0 == Kind::User);
                // Ignore errors here. They are logged later, when the catalog applies the same users.
                users.for_each(|user| drop(put_user(settings, &user.item.1, user.value.as_deref())));
            }
            Ok::<(), std::convert::Infallible>(())
        });
        node.cluster.catalog.stash_saved_catalog(remembered);
    }

    /// Keeps the file up to date until the node shuts down.
    pub(crate) async fn save_on_changes(mut self, node: Arc<Node>) {
        loop {
            let is_last = node.shutdown.is_cancelled();
            if let Err(error) = self.write(&node).await {
                if disk::is_full(&error) && !is_last {
                    node.shutdown.run_until_cancelled(pause_for_full_disk(&node.cluster.problems)).await;
                    continue;
                }
                tracing::warn!(
                    "cannot write {}: {error}; a restart of all nodes loses users, rules and functions",
                    self.path
                );
            }

            if is_last {
                return;
            }
            node.shutdown.run_until_cancelled(node.cluster.catalog.wait_for_change()).await;
        }
    }

    async fn write(&mut self, node: &Node) -> io::Result<()> {
        let shared = &node.cluster.catalog;
        let (is_known, configured, changes) = shared.read(|catalog| {
            let changes = catalog.changes().filter(|change| change.item.0 != Kind::Script);
            (catalog.is_initialized(), catalog.configured_hashes().clone(), Vec::from_iter(changes.cloned()))
        });
        let is_default = changes.iter().all(|change| change.version.time == 1 && change.item.0 != Kind::Configured);
        if !is_known || is_default && self.written.is_none() {
            return Ok(());
        }

        let unapplied =
            self.written.as_ref().filter(|_| !shared.is_founder() && shared.read(Catalog::has_pending_config));
        let configured = unapplied.map_or(configured, |old| old.configured.clone());
        let cluster_version = cluster_version_in(changes.iter()).unwrap_or(version::FIRST_VERSION);
        let content = Content { cluster_version, configured, changes };

        if self.written.as_ref() != Some(&content) {
            let path = self.path.clone();
            let text = serde_json::to_string_pretty(&content)?;
            // Write in another thread, because a slow disk must not delay expiry and eviction on this one.
            tokio::task::spawn_blocking(move || disk::replace_text_atomically(path.as_ref(), &text)).await??;
            self.written = Some(content);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_of_a_later_version_is_recognised_although_it_cannot_be_decoded() {
        let path = std::env::temp_dir().join(format!("rondache-{}.catalog", fastrand::u64(..)));
        fs::write(&path, r#"{"changes": [{"item": ["Tag", "t"]}], "cluster_version": 2}"#).unwrap();
        let [old, new] = [(1, 1), (1, 2)].map(|versions| read(&path.to_string_lossy(), versions).unwrap_err());
        fs::remove_file(path).unwrap();
        assert!(old.contains("this binary is too old") && new.contains("cannot read"), "{old}\n{new}");
    }
}
