//! Configuration: the parameters, their sources, and the settings in force.
//!
//! [`parameters`] is the table of names, forms and defaults. The command line, the environment, the file and `CONFIG
//! SET` all use it to fill [`settings`].

pub mod cli;
pub mod cluster;
pub mod env;
mod file;
pub mod parameters;
pub mod ports;
pub mod redis;
#[cfg(test)]
mod reference;
pub mod rewrite;
pub mod secret_file;
pub mod settings;
pub mod shield;
pub mod source;
pub mod tls;

pub use rondache_common::sizes;

pub use self::source::ConfigError;
