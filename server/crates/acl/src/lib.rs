//! Users and what they may do.
//!
//! | module | holds |
//! |---|---|
//! | [`user`] | a user with its passwords, and the check of a call |
//! | [`rules`] | the rules that describe a user, as text |
//! | [`users`] | all users |
//! | [`call`] | a call as the check sees it, and why it is denied |
//! | [`file`](mod@file) | the ACL file |
//! | [`log`] | ACL LOG |
//! | [`failed_logins`] | the delay of clients that guess passwords |
//!
//! The entry node checks a client's calls before it runs or forwards them (`executor/checks.rs`). Other nodes do
//! not check them again. Only the commands of a script are checked where it runs.

pub mod call;
pub mod failed_logins;
pub mod file;
pub mod log;
pub mod rules;
mod selector;
pub mod user;
pub mod users;

pub use self::selector::category;
