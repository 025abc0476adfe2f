//! Changes ACL users, and applies the changes to the cluster and to open connections.

use std::{
    collections::{HashMap, HashSet},
    net::Ipv4Addr,
    sync::Arc,
};

use rondache_acl::{
    call::Call,
    log::Context,
    rules,
    user::User,
    users::{Users, UsersError},
};
use rondache_config::settings::Settings;
use rondache_connections::{client::Client, hub::channels::SubscriptionKind, mailbox::CloseReason};
use rondache_peers::catalog::{self, ItemKey};
use rondache_protocol::bus::hello::Refusal;
use rondache_request::error::CommandError;

use super::Node;
use crate::{
    report::audit::{Event, truncate_for_audit},
    session::Session,
};

const NO_QUORUM: CommandError = CommandError::coded(
    "CLUSTERDOWN This change needs more than half of the members, and this node does not reach so many; nothing was \
     changed. 'rondache forget' removes members that are gone for good",
);

impl Node {
    /// Changes the users of the cluster. `session` belongs to the client that does it. When this returns, the change
    /// applies to all connections of this node.
    ///
    /// # Errors
    /// `change` has failed, a required quorum is missing, or the new users would make this node refuse the other
    /// members. Then nothing has changed.
    pub fn change_users<T>(
        &self,
        session: &mut Session,
        change: impl FnOnce(&mut Users, &Settings) -> Result<T, UsersError>,
    ) -> Result<T, CommandError> {
        self.check_may_change_catalog()?;
        let (before, changed) = self.settings.update(|settings| {
            let before = settings.users.clone();
            let mut users = Users::clone(&before);
            let changed = change(&mut users, settings).map_err(CommandError::err)?;
            settings.users = Arc::new(users);
            self.check_settings_admit_peers(settings).map_err(CommandError::err)?;
            Ok::<_, CommandError>((before, changed))
        })?;

        self.propagate_user_changes(session, &before);
        Ok(changed)
    }

    /// Checks that the catalog may be changed. Under `partition-policy majority` that needs a quorum.
    pub fn check_may_change_catalog(&self) -> Result<(), CommandError> {
        if self.cluster.may_write() { Ok(()) } else { Err(NO_QUORUM) }
    }

    /// Fetches the catalog from a quorum before an item is edited. Suppose another node has deleted a user, and this
    /// node does not know yet. ACL SETUSER here would edit the old copy, and bring the user back with its old rules.
    pub fn refresh_catalog(&self) -> Result<(), CommandError> {
        if self.cluster.catalog.try_sync_with_quorum() { Ok(()) } else { Err(NO_QUORUM) }
    }

    /// Checks that new settings would not make this node refuse the other live members, for example by setting a
    /// password without a cluster secret. It tests only the loopback address, not the members' real addresses.
    ///
    /// # Errors
    /// The reason why the members would be refused.
    pub fn check_settings_admit_peers(&self, settings: &Settings) -> Result<(), Refusal> {
        match self.cluster.routing.has_live_peers() {
            true => settings.check_peer_allowed(Ipv4Addr::LOCALHOST.into()),
            false => Ok(()),
        }
    }

    /// Notifies the cluster, the audit log and the open connections that a client has changed users.
    pub fn propagate_user_changes(&self, session: &mut Session, before: &Users) {
        let users = self.settings.load().users.clone();
        let changed: Vec<ItemKey> =
            users.differing_names(before).map(|name| (catalog::Kind::User, name.to_string())).collect();
        self.cluster.catalog.record_and_broadcast(&changed, &self.settings);
        changed.iter().for_each(|(_, name)| self.audit_user_change(session, name, users.get(name)));
        self.enforce_acl_on_connections(before);
        // Reload the caller's own user now, so that the rest of its batch runs with the new permissions.
        session.reload_user_if_acl_changed(&users);
    }

    fn audit_user_change(&self, session: &Session, name: &str, user: Option<&Arc<User>>) {
        let audit = &self.records.audit;
        if !audit.is_on() {
            return;
        }

        let by = session.user_name();
        let client = session.client.addr.to_string();
        match user {
            None => audit.add(&Event::UserDeleted { user: by, client, deleted: name }),
            Some(user) => {
                let rules = rules::describe(user);
                let shown: Vec<&str> = rules.split(' ').filter(|rule| !rule.starts_with('#')).collect();
                audit.add(&Event::UserChanged {
                    user: by,
                    client,
                    changed: name,
                    rules: truncate_for_audit(&shown.join(" ")),
                });
            }
        }
    }

    /// Applies ACL changes to open connections. Closes the connections of deleted users, and of subscribers to channels
    /// that are now denied. Unblocks commands that are now denied. Other commands are checked when they arrive.
    pub fn enforce_acl_on_connections(&self, before: &Users) {
        let users = self.settings.load().users.clone();
        let changed: HashSet<&Arc<str>> = users.differing_names(before).collect();
        if changed.is_empty() {
            return;
        }

        let mut listeners = HashMap::new();
        for client in self.clients.all() {
            let Some(name) = client.facts().user.clone().filter(|name| changed.contains(name)) else { continue };
            match users.get(&name) {
                None => client.mailbox.close(CloseReason::Killed),
                Some(user) if user.is_unrestricted() => {}
                Some(user) => {
                    self.unblock_if_denied(&client, user);
                    if client.is_subscribed() {
                        listeners.insert(client.id, user);
                    }
                }
            }
        }

        if !listeners.is_empty() {
            self.hub.channels.for_each(|kind, name, client| {
                let user = listeners.get(&client.id);
                if user.is_some_and(|user| !user.may_subscribe(name, kind == SubscriptionKind::Pattern)) {
                    client.mailbox.close(CloseReason::Killed);
                }
            });
        }
    }

    fn unblock_if_denied(&self, client: &Client, user: &User) {
        self.blocked.unblock_if_refused(&self.stats, client.id, |command, args, db| {
            let call = Call::new(command, args, db);
            let denial = user.check(&call).err()?;
            Some(self.deny(client, user, &call, denial, Context::TopLevel))
        });
        // Wake the connection, so that it rechecks a command that is blocked at another node.
        client.mailbox.wake_without_message();
    }
}
