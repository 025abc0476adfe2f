//! Redis's LFU clock: 16 bits of minutes and an 8-bit logarithmic counter in the entry's 24 access bits.
//!
//! See [Using Redis as an LRU cache](https://valkey.io/topics/lru-cache/), "The new LFU mode".

/// The initial counter of a new key. It protects the key from immediate eviction.
pub(crate) const INITIAL_COUNT: u32 = 5;

/// The access bits of a new key.
pub(crate) fn initial_access_bits(minute: u32) -> u32 {
    pack(minute, INITIAL_COUNT)
}

/// The present counter, after decay.
pub fn decayed_count(access: u32, minute: u32, decay_minutes: u32) -> u32 {
    let idle_minutes = minute.wrapping_sub(access >> 8) & 0xffff;
    let periods = idle_minutes.checked_div(decay_minutes).unwrap_or(0);
    (access & 0xff).saturating_sub(periods)
}

/// The access bits after an access: the counter grows with probability 1 / ((count − 5) × factor + 1).
pub(crate) fn bits_after_access(access: u32, minute: u32, log_factor: u32, decay_minutes: u32, random: u64) -> u32 {
    let count = decayed_count(access, minute, decay_minutes);
    let base = u64::from(count.saturating_sub(INITIAL_COUNT));
    let grows = count < 255 && (random >> 32) * (base * u64::from(log_factor) + 1) <= u64::from(u32::MAX);
    pack(minute, count + u32::from(grows))
}

/// The access bits for a given counter (RESTORE's FREQ).
pub fn pack(minute: u32, count: u32) -> u32 {
    (minute & 0xffff) << 8 | count.min(255)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_loses_one_count_per_idle_decay_period() {
        assert_eq!(decayed_count(pack(10, 7), 13, 1), 4);
        assert_eq!(decayed_count(pack(10, 2), 60_000, 1), 0);
        assert_eq!(decayed_count(pack(10, 7), 500, 0), 7);
    }

    #[test]
    fn first_access_always_counts_and_later_ones_rarely() {
        assert_eq!(bits_after_access(initial_access_bits(1), 1, 10, 1, u64::MAX) & 0xff, INITIAL_COUNT + 1);
        assert_eq!(bits_after_access(pack(1, 100), 1, 10, 1, u64::MAX) & 0xff, 100);
        assert_eq!(bits_after_access(pack(1, 100), 1, 10, 1, 0) & 0xff, 101);
    }
}
