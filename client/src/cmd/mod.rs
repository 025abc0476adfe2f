//! Functions that create commands, for use in [`Client::pipeline`], [`Client::transaction`] and
//! [`Watch`](crate::Watch).
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let settings = rondache_server::Settings { listen: vec!["127.0.0.1:0".parse()?], threads: 1, ..Default::default() };
//! # let node = rondache_server::Node::start(settings)?;
//! # let client = rondache_client::Client::builder().seeds([node.addr().to_string()]).build().await?;
//! use rondache_client::cmd;
//!
//! client.set("user:7", "Ann").await?;
//! let (visits, name) = client.pipeline((cmd::incr("visits"), cmd::get::<Option<String>>("user:7"))).await?;
//! assert_eq!((visits, name.as_deref()), (1, Some("Ann")));
//! # Ok(()) }
//! ```
//!
//! For each of these functions, [`Client`] has a method with the same name and arguments. It sends the command and
//! returns its reply, with the same errors as [`Client::query`].
//!
//! An argument of type [`ToArgs`](crate::ToArgs) can be one value or several: `del("a")`, `del(["a", "b"])`. If the
//! reply contains values of the application, the caller chooses their type: see [`FromValue`](crate::FromValue). Use
//! [`Cmd`](crate::Cmd) for commands and options that are missing here.

mod bitmaps;
mod geo;
mod hashes;
mod hyperloglog;
mod keys;
mod lists;
mod pubsub;
mod scripts;
mod server;
mod sets;
mod sorted_sets;
mod streams;
mod strings;

pub use bitmaps::*;
pub use geo::*;
pub use hashes::*;
pub use hyperloglog::*;
pub use keys::*;
pub use lists::*;
pub use pubsub::*;
pub use scripts::*;
pub use server::*;
pub use sets::*;
pub use sorted_sets::*;
pub use streams::*;
pub use strings::*;

#[cfg(doc)]
use crate::Client;

/// Defines two functions for each command: one that creates it, and a method of [`Client`](crate::Client) that sends
/// it.
macro_rules! commands {
    ($($(#[$meta:meta])* $name:ident $(<$type:ident>)? ($($arg:ident: $arg_type:ty),* $(,)?) -> $reply:ty = $cmd:expr;)*) => {
        $(
            $(#[$meta])*
            pub fn $name $(<$type: $crate::FromValue>)? ($($arg: $arg_type),*) -> $crate::TypedCmd<$reply> {
                $crate::TypedCmd::new($cmd)
            }
        )*

        impl $crate::Client {
            $(
                $(#[$meta])*
                pub async fn $name $(<$type: $crate::FromValue>)? (&self, $($arg: $arg_type),*) -> Result<$reply, $crate::ClientError> {
                    self.query($name$(::<$type>)?($($arg),*).into()).await
                }
            )*
        }
    };
}
use commands;

#[cfg(test)]
mod tests;
