//! Java's and Go's client libraries on a cluster. `docs/applications.md` is derived from these tests.
//!
//! ```text
//! a test ── "get-cached price:7" ──▶ java/ (Lettuce, Jedis, Redisson) ──▶ nodes
//!                                    go/   (go-redis, rueidis)
//! ```
//!
//! The two programs only configure and call their libraries. The checks are here, and are the same for all.
//! `. .ci/setup` builds the programs, also after you have changed them. Without it these tests are skipped.

mod application;
mod cases;
mod changes;
mod cluster;
mod driver;
mod long;
