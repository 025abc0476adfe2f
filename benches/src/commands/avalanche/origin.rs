//! A slow origin: every request takes the same time, a limited number run together, and the rest queue.

use std::collections::VecDeque;

/// The origin, driven by the fleet's clock in nanoseconds since the start.
#[derive(Debug)]
pub(super) struct Origin {
    latency_ns: u64,
    /// When each of the origin's workers becomes free, earliest first. All requests take the same time, so workers
    /// become free in the order in which they were taken.
    free_at: VecDeque<u64>,
    /// Requests in the order of their completion: time of completion, and key.
    pending: VecDeque<(u64, u64)>,
    places: usize,
    longest_wait_ns: u64,
    longest_queue: u64,
}

impl Origin {
    /// An origin that processes `places` requests at the same time.
    pub(super) fn new(latency_ns: u64, places: usize) -> Self {
        Self {
            latency_ns,
            free_at: std::iter::repeat_n(0, places.max(1)).collect(),
            pending: VecDeque::new(),
            places: places.max(1),
            longest_wait_ns: 0,
            longest_queue: 0,
        }
    }

    /// A request for `key` arrives.
    pub(super) fn enqueue_request(&mut self, key: u64, now_ns: u64) {
        let free_ns = self.free_at.pop_front().unwrap_or(now_ns);
        let done_ns = free_ns.max(now_ns) + self.latency_ns;
        self.free_at.push_back(done_ns);
        self.pending.push_back((done_ns, key));
        self.longest_wait_ns = self.longest_wait_ns.max(done_ns - now_ns);
        let queue = self.pending.len().saturating_sub(self.places) as u64;
        self.longest_queue = self.longest_queue.max(queue);
    }

    /// The next key whose value is ready at `now_ns`.
    pub(super) fn pop_completed(&mut self, now_ns: u64) -> Option<u64> {
        let &(done_ns, key) = self.pending.front()?;
        (done_ns <= now_ns).then(|| {
            self.pending.pop_front();
            key
        })
    }

    /// The longest time from a request to its result so far.
    pub(super) fn longest_wait_ns(&self) -> u64 {
        self.longest_wait_ns
    }

    /// The most requests that waited for a free worker so far.
    pub(super) fn longest_queue(&self) -> u64 {
        self.longest_queue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_beyond_the_limit_queue() {
        let mut origin = Origin::new(10, 2);
        for key in 0..5 {
            origin.enqueue_request(key, 0);
        }
        assert_eq!(origin.pop_completed(9), None);
        let done =
            |origin: &mut Origin, now_ns| std::iter::from_fn(|| origin.pop_completed(now_ns)).collect::<Vec<_>>();
        assert_eq!(done(&mut origin, 10), [0, 1]);
        assert_eq!(done(&mut origin, 20), [2, 3]);
        assert_eq!(done(&mut origin, 30), [4]);
        assert_eq!(origin.longest_wait_ns(), 30);
        assert_eq!(origin.longest_queue(), 3);
    }

    #[test]
    fn idle_origin_takes_only_its_latency() {
        let mut origin = Origin::new(10, 2);
        origin.enqueue_request(1, 100);
        assert_eq!(origin.pop_completed(109), None);
        assert_eq!(origin.pop_completed(110), Some(1));
        assert_eq!(origin.longest_wait_ns(), 10);
    }
}
