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
//! | [`failure`] | the errors that a client gets if no owner replied |

pub(crate) mod args;
pub(crate) mod encode;
pub(crate) mod error;
pub(crate) mod failure;
pub(crate) mod keys;
pub(crate) mod table;
pub(crate) mod timeout;

/// The version of Redis whose commands and replies this node has, for clients that ask for a version.
pub(crate) const REDIS_VERSION: &str = "7.4.0";
