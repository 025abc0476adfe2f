//! Keys whose TTLs are renewed continually, and subscribers that must get no `expired` event for them.
//!
//! A real node sends its events to all others. That is not simulated, so each node has a subscriber of its own.

use super::{CoveragePoint, World};
use crate::clusters::clients::hash_tag_of;

/// Neither clients nor canary keys use this database.
const DB: usize = 2;
const TTL_MS: u64 = 6_000;
const RENEWAL_INTERVAL_MS: u64 = 500;
/// The end of the renewed keys' names.
const SUFFIX: &str = "session";

impl World {
    /// With a single fault no slot is unserved for as long as the TTL, so none of these keys may ever expire.
    pub(super) fn renew_keys_and_check_events(&mut self) {
        if !self.options.has_subscribers || !self.now.as_ms().is_multiple_of(RENEWAL_INTERVAL_MS) {
            return;
        }

        for host in 0..self.hosts.len() {
            for slot in 0..self.options.slots {
                if let Some(node) = self.node_if_serving(host, slot) {
                    node.run_now(DB, &format!("SET {}{SUFFIX} alive PX {TTL_MS}", hash_tag_of(slot)));
                }
            }

            for key in self.hosts[host].node.as_ref().map(|node| node.take_expired_keys()).unwrap_or_default() {
                self.reached.insert(CoveragePoint::ExpiredEvent);
                if key.ends_with(SUFFIX) {
                    self.fail(&format!("host {host} has published that the living key {key} has expired"));
                }
            }
        }
    }
}
