//! The file in which a node saves its cluster's users, so that they outlast a restart of all nodes.
//!
//! The users are saved with their versions. So the latest change of each user wins, whichever node starts first.
//!
//! The file also lists the users of the node's configuration. A user that differs there at the next start was edited by
//! an operator. Such an edit wins if this node starts the cluster again. A node that joins never changes the users of a
//! running cluster by its configuration.

use std::{collections::BTreeMap, fs, io, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    acl::{file, rules, users::Users},
    cluster::{
        saved::SavedAt,
        settings::{Change, Remembered, put_users},
    },
    config::settings::Settings,
    node::Node,
    system::clock,
};

/// The rules of users, by their names.
type Described = BTreeMap<String, String>;

/// The file's content, as JSON.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Content {
    /// The users of the configuration, when it was last applied.
    configured: Described,
    users: Vec<Change>,
}

/// The file, and what it contains.
pub(crate) struct UsersFile {
    path: String,
    /// The users of the present configuration.
    configured: Described,
    written: Option<Content>,
    remembered: Option<Remembered>,
}

fn described(users: &Users) -> Described {
    users.iter().map(|user| (user.name().to_string(), rules::describe(user))).collect()
}

fn read(path: &str) -> io::Result<Option<Content>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

impl UsersFile {
    /// Reads the file beside that of the cluster. If the configuration does not protect the node, the saved users do,
    /// until it is in its cluster again.
    ///
    /// # Errors
    /// The file cannot be read. The node must not start then, because the file may contain its only password.
    pub(crate) fn open(saved: &SavedAt, settings: &mut Settings) -> Result<Self, String> {
        let path = saved.path.with_extension("users").to_string_lossy().into_owned();
        let configured = described(&settings.users);
        let Some(cluster) = &saved.before else {
            // Usually there is none. If there is, it belongs to another cluster.
            let _ = fs::remove_file(&path);
            return Ok(Self { path, configured, written: None, remembered: None });
        };
        let written = read(&path).map_err(|error| {
            format!("cannot read {path}: {error}; without this file the node starts with its configured users")
        })?;
        let users = written.as_ref().map(|content| content.users.clone()).unwrap_or_default();
        let before = written.as_ref().map_or(&configured, |content| &content.configured);
        let edited = before.keys().chain(configured.keys()).filter(|name| before.get(*name) != configured.get(*name));
        let edits = edited.map(|name| (name.clone(), configured.get(name).cloned())).collect();
        // An old default user without a password must not admit clients that the configuration keeps out.
        if settings.users.are_unrestricted() {
            put_users(settings, &users);
        }
        let remembered = Some(Remembered { cluster: cluster.facts.id, users, edits, now_ms: clock::unix_ms() });
        Ok(Self { path, configured, written, remembered })
    }

    /// `None`: the node was in no cluster before.
    pub(crate) fn remembered(&self) -> Option<Remembered> {
        self.remembered.clone()
    }

    /// Keeps the file up to date until the node shuts down.
    pub(crate) async fn keep(mut self, node: Arc<Node>) {
        loop {
            let is_last = node.shutdown.is_cancelled();
            if let Err(error) = self.write(&node).await {
                tracing::warn!("cannot write {}: {error}; a restart of all nodes loses changes of users", self.path);
            }
            if is_last {
                return;
            }
            node.shutdown.run_until_cancelled(node.cluster.control.users_changed()).await;
        }
    }

    async fn write(&mut self, node: &Node) -> io::Result<()> {
        let control = &node.cluster.control;
        let users = control.agreed_users();
        let has_no_users = users.len() == 1 && node.settings.load().users.are_unrestricted();
        if users.is_empty() || has_no_users && self.written.is_none() {
            return Ok(());
        }
        let unapplied = self.written.as_ref().filter(|_| !control.is_founder());
        let content = Content { configured: unapplied.map_or(&self.configured, |old| &old.configured).clone(), users };
        if self.written.as_ref() != Some(&content) {
            let (path, text) = (self.path.clone(), serde_json::to_string_pretty(&content)?);
            // Disks may be slow, and this thread accepts connections.
            tokio::task::spawn_blocking(move || file::replace(&path, &text)).await??;
            self.written = Some(content);
        }
        Ok(())
    }
}
