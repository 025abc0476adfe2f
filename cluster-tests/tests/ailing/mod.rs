//! One node is neither well nor dead. That must cost no key, and revive none. `.ci/nightly ailing` repeats these tests.

mod late_writes;
mod long;
mod owners;

use std::time::Duration;

use rondache_test_kit::process::NodeProcess;

/// A freeze of this length makes writes late, however soon the others have noticed it.
const LONG_FREEZE: Duration = Duration::from_secs(2);

fn numbered_keys(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}:{number}")).collect()
}

fn count_existing(node: &NodeProcess, keys: &[String]) -> String {
    node.connect_raw().query_text(&format!("EXISTS {}", keys.join(" ")))
}

/// Repeats a command until it returns no error. On a busy machine a failover can outlast the request's deadline.
fn run_until_it_succeeds(node: &mut NodeProcess, line: &str) {
    node.wait_until("runs the command", |node| !node.connect_raw().query_line(line).starts_with('-'));
}

fn wait_for_failover(survivor: &mut NodeProcess) {
    survivor.wait_until("has taken over", |node| node.log().contains("has taken over slots"));
}
