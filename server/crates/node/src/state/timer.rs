//! Tokio's timers, or virtual ones inside a simulation.
//!
//! Tokio can pause its own clock. But that feature slows down every request, also in the nodes of the process
//! tests, which share the simulation's build.

#[cfg(feature = "testing")]
use rondache_system::clock::{self, simulated};
use tokio::time::Instant;

/// The current time, for [`sleep_until`].
pub fn now() -> Instant {
    #[cfg(feature = "testing")]
    if simulated::times().is_some() {
        return clock::instant().into();
    }
    Instant::now()
}

/// Waits until `deadline`.
pub async fn sleep_until(deadline: Instant) {
    #[cfg(feature = "testing")]
    if simulated::times().is_some() {
        return simulated::sleep_until(deadline.into_std()).await;
    }
    tokio::time::sleep_until(deadline).await;
}
