//! A request as data. These functions need only its arguments and the command table, and no node.
//!
//! | module | holds |
//! |---|---|
//! | [`args`] | the arguments |
//! | [`table`] | names and counters of commands and subcommands |
//! | `keys` | the slots that a request uses, and how it is split over them |
//! | [`timeout`] | the timeout of a blocking command |
//! | [`encode`] | requests as bytes, for other nodes |
//! | [`error`] | errors of commands |
//! | [`busy`] | the errors that a running script or function causes |
//! | [`failure`] | the errors that a client gets if no owner replied |

pub mod args;
pub mod busy;
pub mod encode;
pub mod error;
pub mod failure;
pub mod keys;
pub mod table;
pub mod timeout;

/// The version of Redis whose commands and replies this node has, for clients that ask for a version.
pub const REDIS_VERSION: &str = "7.4.0";
