//! Tests of clusters: real processes on loopback, controlled and judged from outside.
//!
//! | module | holds |
//! |---|---|
//! | [`wire`] | a RESP connection that hides nothing: every error and every pause is visible |
//! | [`load`] | clients that send continuously, and remember what was acknowledged |
//! | [`flood`] | clients that send as fast as they get replies |
//! | [`open_loop`] | clients that send at a fixed rate, independent of the replies |
//! | [`progress`] | counts the clients' work, so that a test can wait for it |
//! | [`netns`] | machines with their own network, which can be disconnected |
//! | [`scenario`] | an event in a cluster, and its result; used by the tests and by the binary `measure` |

pub mod flood;
pub mod load;
pub mod open_loop;
pub mod progress;
pub mod scenario;
pub mod wire;

pub use rondache_test_kit::netns;
