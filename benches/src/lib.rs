//! The load generator of Rondache.
//!
//! ```text
//! commands/   one file or folder per subcommand
//! load/       what is sent, and the closed and the open loop that send it
//! net/        RESP over sockets
//! proc/       server processes: start, join, limit, pin, measure, end
//! trace/      access traces, decoded
//! output/     tables, progress
//! stats/      medians
//! ```
//! It speaks RESP over real sockets only and depends on no server.

pub mod cli;
pub mod commands;
pub mod error;
pub mod load;
pub mod net;
pub mod output;
pub mod proc;
pub mod stats;
pub mod trace;

pub use error::{BenchError, Result};

/// Waits for a thread's result, and passes its panic on.
fn join<T>(thread: std::thread::ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
