//! The parts that all tests with real processes and sockets share. A function panics if it cannot do its work.
//!
//! | module | holds |
//! |---|---|
//! | [`process`] | nodes and clusters as processes: start, kill, freeze, stop |
//! | [`netns`] | machines with their own network, which can be disconnected |
//! | [`ports`] | free ports for a node |
//! | [`lines`] | commands through redis-rs, for tests of what a command does |
//! | [`wire`] | a connection without a client library, for tests of the exact bytes |
//! | [`programs`] | other programs, which may not be installed |

pub mod lines;
pub mod netns;
pub mod ports;
pub mod process;
pub mod programs;
pub mod wire;

use std::time::Duration;

/// The timeout for anything that should happen at once. It is long enough for a busy machine.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(30);
