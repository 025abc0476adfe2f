//! CLIENT PAUSE: delays commands for some time.

use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use rondache_protocol::time::{AtomicUnixTime, UnixTime};
use tokio::sync::Notify;

/// Which commands are delayed, and until when.
#[derive(Debug, Default)]
pub struct Pause {
    /// When the pause ends. 0: no pause. The only field that is read if there is no pause.
    until: AtomicUnixTime,
    /// Whether all commands are delayed, and not only writes.
    delays_all: AtomicBool,
    /// Makes a change of the two fields above atomic.
    change: Mutex<()>,
    /// Notified when CLIENT UNPAUSE ends the pause.
    pause_ended: Notify,
    /// The number of connections with a delayed command.
    waiting: AtomicUsize,
}

impl Pause {
    /// Delays writes, or all commands, until the given time. If there is already a pause, the later end and the stricter
    /// mode apply.
    pub fn begin(&self, until: UnixTime, all: bool, now: UnixTime) {
        let _change = self.change.lock();
        let old_until = self.until.load(Ordering::Relaxed);
        let is_running = old_until > now;
        self.delays_all.store(all || is_running && self.delays_all.load(Ordering::Relaxed), Ordering::Relaxed);
        self.until.store(until.max(if is_running { old_until } else { UnixTime::ZERO }), Ordering::Release);
    }

    /// Ends the pause.
    pub fn end(&self) {
        let _change = self.change.lock();
        self.until.store(UnixTime::ZERO, Ordering::Release);
        self.pause_ended.notify_waiters();
    }

    /// A cheap check for a pause that needs no clock. It stays `true` after expiry, until `remaining_ms` clears the
    /// pause.
    #[inline]
    pub fn may_be_active(&self) -> bool {
        self.until.load(Ordering::Relaxed) != UnixTime::ZERO
    }

    /// Returns the remaining time in ms, or `None` if there is no pause. Clears a pause that has expired.
    pub fn remaining_ms(&self, now: UnixTime) -> Option<u64> {
        let until = self.until.load(Ordering::Acquire);
        if until > now {
            return Some(until - now);
        }
        if until != UnixTime::ZERO {
            let _change = self.change.lock();
            // If another pause has started in the meantime, leave it.
            let _ = self.until.compare_exchange(until, UnixTime::ZERO, Ordering::AcqRel, Ordering::Relaxed);
        }
        None
    }

    /// Whether the pause delays a command. `writes`: the command may write.
    pub fn delays_command(&self, writes: bool, now: UnixTime) -> bool {
        self.may_be_active() && self.remaining_ms(now).is_some() && (writes || self.delays_all.load(Ordering::Relaxed))
    }

    /// Whether a pause forbids all changes to keys, including expiry and eviction.
    #[inline]
    pub fn delays_writes(&self, now: UnixTime) -> bool {
        self.may_be_active() && self.remaining_ms(now).is_some()
    }

    /// Resolves when delayed commands may try again.
    pub async fn wait(&self, now: UnixTime) {
        let pause_ended = self.pause_ended.notified();
        tokio::pin!(pause_ended);
        // Register before reading the deadline. Otherwise a CLIENT UNPAUSE in between would be missed.
        pause_ended.as_mut().enable();
        let Some(remaining_ms) = self.remaining_ms(now) else { return };
        tokio::select! {
            biased;
            () = pause_ended => {}
            () = tokio::time::sleep(Duration::from_millis(remaining_ms)) => {}
        }
    }

    /// Counts a connection with a delayed command, as long as the returned value exists.
    pub fn register_paused_client(&self) -> PausedClientGuard<'_> {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        PausedClientGuard(&self.waiting)
    }

    /// The number of connections with a delayed command.
    pub fn paused_client_count(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }
}

/// A connection with a delayed command.
#[derive(Debug)]
pub struct PausedClientGuard<'a>(&'a AtomicUsize);

impl Drop for PausedClientGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at_ms(ms: u64) -> UnixTime {
        UnixTime::from_ms(ms)
    }

    #[test]
    fn a_pause_of_writes_lets_reads_pass_and_ends_by_itself() {
        let pause = Pause::default();
        pause.begin(at_ms(100), false, UnixTime::ZERO);
        assert!(pause.delays_command(true, at_ms(99)));
        assert!(!pause.delays_command(false, at_ms(99)));
        assert!(!pause.delays_command(true, at_ms(100)));
        assert!(!pause.may_be_active());
    }

    #[test]
    fn the_longer_and_the_stricter_of_two_pauses_hold() {
        let pause = Pause::default();
        pause.begin(at_ms(200), true, UnixTime::ZERO);
        pause.begin(at_ms(20), false, at_ms(10));
        assert!(pause.delays_command(false, at_ms(150)));
        pause.end();
        pause.begin(at_ms(300), false, at_ms(160));
        assert!(!pause.delays_command(false, at_ms(200)));
        assert!(pause.delays_command(true, at_ms(200)));
    }
}
