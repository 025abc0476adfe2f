//! The user of a connection.

use std::sync::Arc;

use rondache_acl::{
    user::{DEFAULT_USER, User},
    users::Users,
};
use rondache_connections::client::Client;

use super::{
    Session,
    caller::{Caller, PortKind},
};

impl Session {
    /// The state of a client that has just connected. Its user is the default one, until it logs in.
    pub fn for_new_connection(client: Arc<Client>, port: PortKind, users: &Users) -> Self {
        let mut session = Self::new(client, Caller::Client(port));
        session.log_out(users);
        session
    }

    /// For tests: a session at the main port that is logged in and has all permissions.
    #[cfg(any(test, feature = "testing"))]
    pub fn logged_in(client: Arc<Client>) -> Self {
        Self {
            login: super::Login { is_authenticated: true, ..Default::default() },
            is_plain: true,
            ..Self::new(client, Caller::Client(PortKind::Main))
        }
    }

    /// A temporary session with the permissions of a logged-in client. Used while a long script holds up the task that
    /// has the client's own session.
    pub fn stand_in_for_client(client: Arc<Client>, users: &Users) -> Self {
        let name = client.facts().user.clone();
        let mut session = Self::new(client, Caller::Client(PortKind::Main));
        session.log_in(&find_user_or_disabled(users, name.as_deref().unwrap_or(users.default_user().name())), users);
        session
    }

    /// Logs the client in.
    pub fn log_in(&mut self, user: &Arc<User>, users: &Users) {
        self.login.users_version = users.version();
        self.login.is_authenticated = true;
        self.set_user(user);
        self.update_is_plain();
    }

    /// Logs the client out. It may run commands if the default user needs no password.
    pub fn log_out(&mut self, users: &Users) {
        self.login.users_version = users.version();
        self.login.is_authenticated = users.default_user().allows_login_without_password();
        self.set_user(users.default_user());
        self.update_is_plain();
    }

    /// Reloads the client's user after an ACL change. Called once per batch. Returns whether this user has changed.
    #[inline]
    pub fn reload_user_if_acl_changed(&mut self, users: &Users) -> bool {
        self.login.users_version != users.version() && self.reload_user(users)
    }

    #[cold]
    fn reload_user(&mut self, users: &Users) -> bool {
        self.login.users_version = users.version();
        let Some(known) = &self.login.user else { return false };
        let user = find_user_or_disabled(users, known.name());
        let has_changed = *known != user;
        self.set_user(&user);
        has_changed
    }

    /// The user id that is sent with remote requests. 0: the default user without restrictions.
    pub fn user_id(&self) -> u64 {
        let is_special = self.login.is_restricted || self.user_name() != DEFAULT_USER;
        self.login.user.as_ref().filter(|_| is_special).map_or(0, |user| user.id())
    }

    /// The name of the client's user.
    pub fn user_name(&self) -> &str {
        self.login.user.as_ref().map_or(DEFAULT_USER, |user| user.name())
    }

    fn set_user(&mut self, user: &Arc<User>) {
        self.login.is_restricted = !user.is_unrestricted();
        self.client.facts().user = Some(user.name().clone());
        self.login.user = Some(user.clone());
    }
}

/// Looks up a user. For a deleted user, returns one without permissions, which serves until the connection is closed.
fn find_user_or_disabled(users: &Users, name: &str) -> Arc<User> {
    users.get(name).cloned().unwrap_or_else(|| Arc::new(User::new(name, false)))
}
