//! Slows down clients that guess passwords: the more logins of an address have failed, the longer the next failure
//! takes to be reported. A right password is never delayed, so an attacker cannot slow down other clients at the same
//! address.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv6Addr},
};

use rondache_protocol::time::BootTime;

/// How many failed logins of an address get their error at once. Later errors are delayed, to slow down guessing. The
/// allowance is for people who mistype a password, and for clients that start with an old one.
const UNDELAYED_FAILURES: u32 = 10;
/// The delay of the first delayed failure. Each further failure doubles the delay.
const DELAY_MIN_MS: u64 = 10;
/// The longest delay.
const DELAY_MAX_MS: u64 = 2000;
/// After this time without a failed login, an address's count of failures is reset.
const FORGOTTEN_AFTER_MS: u64 = 60_000;
/// The largest number of client addresses whose failed logins are counted.
const ADDRESSES_MAX: usize = 4096;

/// The addresses with failed logins.
#[derive(Debug, Default)]
pub struct FailedLogins {
    /// The number of failures, and when the last one happened.
    by_address: HashMap<IpAddr, (u32, BootTime)>,
}

impl FailedLogins {
    /// Records a failure. Returns how long to wait before the client gets the error, in ms.
    pub fn record_and_get_delay_ms(&mut self, address: IpAddr, now: BootTime) -> u64 {
        let address = network_of(address);
        let is_recent = |time: BootTime| now.ms_since(time) < FORGOTTEN_AFTER_MS;
        if self.by_address.len() >= ADDRESSES_MAX && !self.by_address.contains_key(&address) {
            self.by_address.retain(|_, (_, time)| is_recent(*time));
            if self.by_address.len() >= ADDRESSES_MAX {
                // No room to track this address. Apply the longest delay, assuming one attacker with many addresses.
                return DELAY_MAX_MS;
            }
        }

        let (count, time) = self.by_address.entry(address).or_default();
        *count = if is_recent(*time) { count.saturating_add(1) } else { 1 };
        *time = now;

        match count.checked_sub(UNDELAYED_FAILURES + 1) {
            None => 0,
            Some(doublings) => (DELAY_MIN_MS << doublings.min(16)).min(DELAY_MAX_MS),
        }
    }
}

/// The part of an address by which failures are counted: the /64 prefix for IPv6, because a host can choose the rest.
fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u32) -> IpAddr {
        std::net::Ipv4Addr::from_bits(last).into()
    }

    #[test]
    fn delay_grows_with_the_failures_of_an_address() {
        let mut failed = FailedLogins::default();
        let delays: Vec<u64> =
            (0..22).map(|_| failed.record_and_get_delay_ms(address(1), BootTime::from_ms(5))).collect();
        assert_eq!(delays[..12], [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 10, 20]);
        assert_eq!(delays[17..], [1280, 2000, 2000, 2000, 2000]);
        assert_eq!(failed.record_and_get_delay_ms(address(2), BootTime::from_ms(5)), 0);
        assert_eq!(failed.record_and_get_delay_ms(address(1), BootTime::from_ms(5 + FORGOTTEN_AFTER_MS)), 0);
    }

    #[test]
    fn addresses_of_one_ipv6_network_count_together() {
        let mut failed = FailedLogins::default();
        let delays = (0..20_u128)
            .map(|host| failed.record_and_get_delay_ms(Ipv6Addr::from_bits(1 << 100 | host).into(), BootTime::ZERO));
        assert_eq!(delays.max(), Some(2000));
    }

    #[test]
    fn number_of_addresses_is_limited() {
        let mut failed = FailedLogins::default();
        (0..ADDRESSES_MAX as u32)
            .for_each(|last| assert_eq!(failed.record_and_get_delay_ms(address(last), BootTime::ZERO), 0));
        assert_eq!(failed.record_and_get_delay_ms(address(u32::MAX), BootTime::ZERO), DELAY_MAX_MS);
        assert_eq!(failed.record_and_get_delay_ms(address(u32::MAX), BootTime::from_ms(FORGOTTEN_AFTER_MS)), 0);
        assert_eq!(failed.by_address.len(), 1);
    }
}
