//! Shows the invalidators in `rondache doctor` and the console.
//!
//! Each second an invalidator writes a field of the hash [`REPORTS_KEY`], with a TTL of a day. The field has two lines:
//! what is wrong, and how it is doing. The owner of the hash tells the report's age from the TTL.

use std::time::Duration;

use rondache_peers::problems::ONGOING_PROBLEM_TTL;
use rondache_store::{
    DATABASES,
    types::hash::{FieldDeadline, Hash},
};

use super::Node;

const REPORTS_KEY: &[u8] = b"rondache:invalidators";
const REPORT_TTL_MS: u64 = 24 * 3_600_000;
const SILENCE_MS_MAX: u64 = 15_000;

/// Any client can write the hash, so only this much of it is shown.
const REPORTS_MAX: usize = 16;
const TEXT_BYTES_MAX: usize = 1024;

fn printable(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(TEXT_BYTES_MAX)]).replace(char::is_control, " ")
}

impl Node {
    /// Reads the reports that this node owns, and raises their problems. The caller must not hold any shard.
    pub fn check_invalidators(&self) {
        let mut ks = self.keyspace();
        let mut lines = Vec::new();
        for db in 0..DATABASES {
            ks.select_db(db);
            let key = ks.key(REPORTS_KEY);
            let now = ks.now();
            if !self.cluster.routing.is_mine(key.slot) || !ks.try_hold_shard_for(key.shard(), Duration::from_millis(5))
            {
                continue;
            }

            let Some(Ok(reports)) = ks.peek(&key).map(|entry| entry.value().as_typed::<Hash>()) else { continue };
            for (field, report) in reports.iter(now).take(REPORTS_MAX) {
                let FieldDeadline::At(deadline) = reports.deadline(field, now) else { continue };
                let name = printable(field);
                let mut parts = report.splitn(2, |byte| *byte == b'\n').map(printable);
                let raise = |what, remedy| self.cluster.problems.raise(ONGOING_PROBLEM_TTL, what, remedy);

                if deadline < now + REPORT_TTL_MS - SILENCE_MS_MAX {
                    raise(
                        format!("the invalidator {name} has gone silent, so changed rows may delete no keys"),
                        "start it, or see its log. If you have removed it, run 'rondache-invalidator drop-slot'",
                    );
                    continue;
                }

                if let Some(problem) = parts.next().filter(|problem| !problem.is_empty()) {
                    raise(format!("the invalidator {name} reports: {problem}"), "its log has the remedy");
                }
                lines.extend(parts.next().map(|state| format!("the invalidator {name}: {state}")));
            }
        }

        *self.survey.invalidators.lock() = lines;
    }
}
