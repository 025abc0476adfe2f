//! Sends the same generated input to Valkey and to Rondache, and compares what comes back.
//!
//! | module | generates |
//! |---|---|
//! | [`sessions`] | commands of several connections |
//! | [`moving`] | every command on keys, while slots move |
//! | [`lua`] | calls of Lua's libraries |
//!
//! Each test runs for `TEST_SECONDS` (default 5), and begins with `TEST_SEED` (default 1). `TEST_SESSIONS` limits the
//! number of sessions, so that a faster machine runs no other seeds. The tests are skipped if `valkey-server` is not on the search path.

mod accepted;
mod cache;
mod counterparts;
mod lua;
mod moving;
mod sessions;
mod valkey;

use std::{
    env,
    io::{self, Write},
    time::{Duration, Instant},
};

fn number_from_env(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

/// Yields consecutive seeds from `TEST_SEED` for `TEST_SECONDS`. Each case has its own seed, so it can be repeated
/// alone.
fn seeds_until_deadline(test: &str) -> impl Iterator<Item = u64> {
    let first = number_from_env("TEST_SEED").unwrap_or(1);
    let end = Instant::now() + Duration::from_secs(number_from_env("TEST_SECONDS").unwrap_or(5));
    // Write to stderr directly: the test harness would hide `eprintln!` unless the test fails.
    let _ = writeln!(io::stderr(), "{test}: TEST_SEED={first}");
    (first..).take_while(move |seed| *seed == first || Instant::now() < end)
}

/// One of the choices, which are separated by commas with a blank on each side, or by line ends.
fn pick_from_list<'a>(rng: &mut fastrand::Rng, choices: &'a str) -> &'a str {
    let choices: Vec<&str> = choices.trim().lines().flat_map(|line| line.trim().split(" , ")).collect();
    choices[rng.usize(..choices.len())]
}
