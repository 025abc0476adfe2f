//! Events in a cluster. Each function returns its result, and the caller judges it.

pub mod blackout;
pub mod change;
pub mod death;
pub mod faults_in_a_row;
pub mod flapping;
pub mod hammer;
pub mod isolation;
pub mod minority;
pub mod parted;
pub mod registers;
pub mod renumbering;
pub mod restart;
pub mod saturation;
pub mod seed_name;
pub mod settling;
pub mod stall;
pub mod survivor;
pub mod waiters;

use std::time::Duration;

/// Waits for a duration, where the duration itself matters: the age of a write, or the length of a cut. To wait for an
/// event, use that event.
async fn let_pass(time: Duration) {
    tokio::time::sleep(time).await;
}
