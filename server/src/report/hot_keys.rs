//! Finds the keys that commands use most, from a sample of the commands that this node executes.
//!
//! Time is divided into windows, which begin at the same moments on all nodes. Samples go to the present window, and
//! reports describe the one before. A window counts with the algorithm of Misra and Gries: if all counters are in use,
//! a sample of another key lowers each of them by one. So a count is never too high. It is too low by at most the
//! number of samples divided by the number of counters.

use std::{cmp::Reverse, collections::HashMap};

use parking_lot::Mutex;

use crate::config::settings::HotKeySettings;

/// The largest number of counters of a window.
const COUNTERS_MAX: usize = 2048;
/// Longer keys are counted and reported by this many of their first bytes.
const KEY_LEN_MAX: usize = 512;

/// A database and a key.
pub(crate) type Name = (usize, Box<[u8]>);

/// The counters of the last two windows.
#[derive(Debug, Default)]
pub struct HotKeys(Mutex<Windows>);

#[derive(Debug, Default)]
struct Windows {
    /// The settings under which the samples were taken.
    settings: Option<HotKeySettings>,
    /// The number of the present window since 1970.
    number: u64,
    present: HashMap<Name, u64>,
    completed: HashMap<Name, u64>,
}

impl Windows {
    fn advance(&mut self, settings: HotKeySettings, now_ms: u64) {
        let number = now_ms / 1000 / settings.window_s;
        // A worker's time can be a moment behind, so the window before does not start anything anew.
        if self.settings != Some(settings) || number.abs_diff(self.number) > 1 {
            *self = Self { settings: Some(settings), number, ..Self::default() };
        } else if number > self.number {
            self.number = number;
            self.completed = std::mem::take(&mut self.present);
        }
    }
}

impl HotKeys {
    /// Counts a sample.
    pub(crate) fn add(&self, db: usize, key: &[u8], settings: HotKeySettings, now_ms: u64) {
        let name = (db, key[..key.len().min(KEY_LEN_MAX)].into());
        let mut windows = self.0.lock();
        windows.advance(settings, now_ms);
        *windows.present.entry(name).or_default() += 1;
        if windows.present.len() > COUNTERS_MAX {
            windows.present.retain(|_, count| {
                *count -= 1;
                *count > 0
            });
        }
    }

    /// The hottest keys of the last completed window, with their estimated accesses per second.
    pub(crate) fn report(&self, settings: HotKeySettings, now_ms: u64) -> Vec<(Name, u64)> {
        let mut windows = self.0.lock();
        windows.advance(settings, now_ms);
        let rate = |count: u64| (count * 100).div_ceil(settings.sampling_percent * settings.window_s);
        let rates = windows.completed.iter().map(|(name, count)| (name.clone(), rate(*count))).collect();
        drop(windows);
        hottest(rates, settings.top_k)
    }

    /// Forgets all samples.
    pub(crate) fn reset(&self) {
        *self.0.lock() = Windows::default();
    }
}

/// The keys with the highest rates, the highest first.
pub(crate) fn hottest(mut rates: Vec<(Name, u64)>, len: usize) -> Vec<(Name, u64)> {
    rates.sort_unstable_by(|(a, a_rate), (b, b_rate)| (Reverse(a_rate), a).cmp(&(Reverse(b_rate), b)));
    rates.truncate(len);
    rates
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTINGS: HotKeySettings = HotKeySettings { top_k: 1, sampling_percent: 10, window_s: 2 };

    #[test]
    fn report_describes_the_last_completed_window() {
        let keys = HotKeys::default();
        [b"a", b"b", b"b"].into_iter().for_each(|key| keys.add(3, key, SETTINGS, 10_000));
        assert_eq!(keys.report(SETTINGS, 11_999), []);
        assert_eq!(keys.report(SETTINGS, 12_000), [((3, b"b"[..].into()), 10)]);
        assert_eq!(keys.report(SETTINGS, 14_000), []);
    }

    #[test]
    fn hot_key_is_found_among_more_keys_than_counters() {
        let keys = HotKeys::default();
        for number in 0..20_000_u32 {
            keys.add(0, &if number % 100 == 0 { *b"hot!" } else { number.to_le_bytes() }, SETTINGS, 0);
            assert!(keys.0.lock().present.len() <= COUNTERS_MAX);
        }
        let ((_, key), rate) = keys.report(SETTINGS, 2000).remove(0);
        assert!(*key == *b"hot!" && (950..=1000).contains(&rate), "{key:?} {rate}");
    }
}
