//! Users and what they may do, and the records of who did what.
//!
//! | module | holds |
//! |---|---|
//! | [`user`] | a user with its passwords, and the check of a call |
//! | [`rules`] | the rules that describe a user, as text |
//! | [`users`] | all users |
//! | [`call`] | a call as the check sees it, and why it is denied |
//! | [`file`](mod@file) | the ACL file |
//! | [`log`] | ACL LOG |
//! | [`audit`] | the audit log |
//! | [`failed_logins`] | the delay of clients that guess passwords |
//!
//! The entry node checks a client's calls before it runs or forwards them (`session/checks.rs`). Other nodes do
//! not check them again. Only the commands of a script are checked where it runs.

pub mod audit;
pub mod call;
pub mod failed_logins;
pub mod file;
pub mod log;
pub mod rules;
mod selector;
pub mod user;
pub mod users;

use std::sync::Arc;

use parking_lot::Mutex;

pub(crate) use self::selector::category;
use self::{audit::Audit, failed_logins::FailedLogins, log::AccessLog};
use crate::config::settings::SettingsCell;

/// A node's records about its clients' logins and calls.
#[derive(Debug)]
pub struct Records {
    /// ACL LOG.
    pub log: AccessLog,
    /// The audit log.
    pub audit: Arc<Audit>,
    /// Addresses with failed logins.
    pub failed_logins: Mutex<FailedLogins>,
}

impl Records {
    /// Empty records, which follow changes of the settings.
    #[must_use]
    pub fn new(settings: &SettingsCell) -> Self {
        Self { log: AccessLog::default(), audit: Audit::new(settings), failed_logins: Mutex::default() }
    }
}
