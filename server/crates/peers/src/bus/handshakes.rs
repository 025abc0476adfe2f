//! Limits unauthenticated connections: handshakes in progress at the bus port, and connections to the admin port. At
//! the limit, an old connection is closed to admit a new one.

use std::{
    collections::{HashMap, VecDeque},
    net::IpAddr,
};

use parking_lot::Mutex;
use rondache_system::limits;
use tokio::sync::oneshot;

/// The maximum number of concurrent handshakes. A legitimate handshake takes only two round trips.
pub(crate) const HANDSHAKES_MAX: usize = 256;
/// When too many handshakes run, one is aborted, preferably from an address that has more than this many. A node that
/// opens all its links at once needs a few per thread.
const PER_ADDRESS_SOFT_LIMIT: usize = 32;

/// The running handshakes, the oldest first.
#[derive(Debug)]
pub struct HandshakeLimiter {
    running: Mutex<VecDeque<Handshake>>,
    len_max: usize,
}

impl Default for HandshakeLimiter {
    /// Handshakes get at most a quarter of the file descriptors that are not reserved for clients.
    fn default() -> Self {
        let len_max = ((limits::open_files_max() - limits::open_files_max_for_clients()) / 4).clamp(1, HANDSHAKES_MAX);
        Self { running: Mutex::default(), len_max }
    }
}

#[derive(Debug)]
struct Handshake {
    from: IpAddr,
    /// Dropped to end the handshake.
    lease: oneshot::Sender<()>,
}

impl HandshakeLimiter {
    /// Allows at most `len_max` handshakes, or fewer if the default limit is lower.
    pub fn with_limit(len_max: usize) -> Self {
        let all = Self::default();
        Self { len_max: all.len_max.min(len_max), ..all }
    }

    /// Registers a handshake. The caller must abort the handshake as soon as the returned receiver resolves. It counts
    /// towards the limit of concurrent handshakes until the receiver is dropped.
    ///
    /// At that limit, another handshake is aborted to make room: the oldest one of the address with the most
    /// handshakes. Addresses with more than `PER_ADDRESS_SOFT_LIMIT` handshakes are considered first, and non-members
    /// (see `is_member`) before members. So connections that never complete the handshake mainly displace each other,
    /// even if they come from a member's address.
    pub fn begin(&self, from: IpAddr, is_member: impl Fn(IpAddr) -> bool) -> oneshot::Receiver<()> {
        let (lease, ended) = oneshot::channel();
        let mut all = self.running.lock();
        all.retain(|handshake| !handshake.lease.is_closed());

        if all.len() >= self.len_max {
            let mut counts: HashMap<IpAddr, usize> = HashMap::new();
            all.iter().for_each(|handshake| *counts.entry(handshake.from).or_default() += 1);
            let rank = |(from, count): (&IpAddr, &usize)| {
                ((*count > PER_ADDRESS_SOFT_LIMIT, !is_member(*from), *count), *from)
            };
            let busiest = counts.iter().map(rank).max().map(|(_, from)| from);
            let oldest = all.iter().position(|handshake| Some(handshake.from) == busiest);
            if let Some(at) = oldest {
                all.remove(at);
            }
        }

        all.push_back(Handshake { from, lease });
        ended
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    fn ip(last: u8) -> IpAddr {
        Ipv4Addr::new(10, 0, 0, last).into()
    }

    fn is_under_way(ended: &mut oneshot::Receiver<()>) -> bool {
        ended.try_recv() == Err(TryRecvError::Empty)
    }

    #[test]
    fn oldest_handshake_of_the_busiest_address_is_ended() {
        let handshakes = HandshakeLimiter { len_max: HANDSHAKES_MAX, ..HandshakeLimiter::default() };
        let is_member = |from| from == ip(1);
        let mut member = handshakes.begin(ip(1), is_member);
        let mut other = handshakes.begin(ip(2), is_member);
        let mut flood: Vec<_> = (0..2 * HANDSHAKES_MAX).map(|_| handshakes.begin(ip(3), is_member)).collect();
        assert!(is_under_way(&mut member) && is_under_way(&mut other));
        let left = flood.iter_mut().map(is_under_way).filter(|is_going| *is_going).count();
        assert_eq!(left, HANDSHAKES_MAX - 2);
        assert!(is_under_way(flood.last_mut().unwrap()) && !is_under_way(&mut flood[0]));
    }

    #[test]
    fn many_unknown_addresses_do_not_displace_a_member() {
        let handshakes = HandshakeLimiter { len_max: HANDSHAKES_MAX, ..HandshakeLimiter::default() };
        let is_member = |from| from == ip(1);
        let mut members: Vec<_> = (0..PER_ADDRESS_SOFT_LIMIT).map(|_| handshakes.begin(ip(1), is_member)).collect();
        let strangers: Vec<_> =
            (0..2000).map(|at| handshakes.begin(Ipv4Addr::from_bits(0x0b00_0000 + at).into(), is_member)).collect();
        assert!(members.iter_mut().all(is_under_way) && strangers.len() == 2000);
    }

    #[test]
    fn finished_handshake_does_not_count() {
        let handshakes = HandshakeLimiter { len_max: HANDSHAKES_MAX, ..HandshakeLimiter::default() };
        let mut first = handshakes.begin(ip(1), |_| false);
        (0..2 * HANDSHAKES_MAX).for_each(|_| drop(handshakes.begin(ip(1), |_| false)));
        assert!(is_under_way(&mut first));
    }
}
