//! Configuration: the parameters, their sources, and the settings in force.
//!
//! [`parameters`] is the table of names, forms and defaults. The command line, the environment, the file and `CONFIG
//! SET` all use it to fill [`settings`].

pub(crate) mod cli;
pub(crate) mod cluster;
pub(crate) mod env;
mod file;
pub(crate) mod parameters;
pub(crate) mod ports;
pub(crate) mod redis;
#[cfg(test)]
mod reference;
pub(crate) mod rewrite;
pub(crate) mod secret_file;
pub(crate) mod settings;
pub(crate) mod shield;
pub(crate) mod sizes;
pub(crate) mod source;
pub(crate) mod tls;

pub use self::source::ConfigError;
