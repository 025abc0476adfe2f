//! Limits the bytes of slot copies that are in flight in a stream, so that effects and handoffs do not wait long behind
//! them.
//!
//! A fixed limit cannot do that: a distant replica needs megabytes in flight, and a near one takes half a second to
//! apply them. So the window grows while acknowledgements take little more than the shortest round trip, and shrinks
//! otherwise, as in LEDBAT (RFC 6817).

use std::collections::VecDeque;

use rondache_protocol::time::UnixTime;

/// The window shrinks if a chunk's acknowledgement takes longer than 1.25 times the shortest round trip plus this.
const TARGET_QUEUE_DELAY_MS: u64 = 10;
const WINDOW_BYTES_MIN: usize = 256 * 1024;
/// If a chunk of a slot copy stays unacknowledged this long, the mover stops waiting for room in that stream's window,
/// so that copies to other nodes go on.
const STALL_MS: u64 = 500;

/// Tracks and limits the unacknowledged bytes of slot copies in one replication stream.
#[derive(Debug)]
pub(super) struct CongestionWindow {
    /// For each chunk: its position in the stream, its bytes, and when it was sent (ms). Bound: the mover's backlog.
    chunks: VecDeque<(u64, usize, UnixTime)>,
    bytes: usize,
    bytes_max: usize,
    round_trip_ms: u64,
}

impl Default for CongestionWindow {
    fn default() -> Self {
        Self { chunks: VecDeque::new(), bytes: 0, bytes_max: WINDOW_BYTES_MIN, round_trip_ms: STALL_MS }
    }
}

impl CongestionWindow {
    pub(super) fn note_sent(&mut self, position: u64, bytes: usize, now: UnixTime) {
        self.chunks.push_back((position, bytes, now));
        self.bytes += bytes;
    }

    /// Removes the chunks up to the acknowledged position `acked`, and adapts the window's size to their delays.
    /// Returns whether the next chunk has to wait.
    pub(super) fn update_and_check_full(&mut self, acked: u64, now: UnixTime) -> bool {
        let is_used = self.bytes >= self.bytes_max / 2;
        while let Some((_, bytes, sent_at)) = self.chunks.pop_front_if(|(position, ..)| *position <= acked) {
            let took_ms = now.ms_since(sent_at);
            self.round_trip_ms = self.round_trip_ms.min(took_ms);
            self.bytes -= bytes;
            if took_ms > self.round_trip_ms * 5 / 4 + TARGET_QUEUE_DELAY_MS {
                self.bytes_max = self.bytes_max.saturating_sub(bytes / 2).max(WINDOW_BYTES_MIN);
            } else if is_used {
                self.bytes_max += bytes;
            }
        }
        self.bytes >= self.bytes_max && self.chunks.front().is_some_and(|(.., time)| time.abs_diff(now) < STALL_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_is_kept_busy_with_a_short_queue_at_any_distance() {
        // The replica applies one chunk in a millisecond.
        for round_trip_ms in [1, 30, 150] {
            let mut window = CongestionWindow::default();
            let mut sent = 0;
            let mut applied = vec![0];
            let mut queue_max = 0;

            for ms in 0..10_000_usize {
                let now = UnixTime::from_ms(ms as u64);
                while !window.update_and_check_full(applied[ms.saturating_sub(round_trip_ms)], now) {
                    sent += 1;
                    window.note_sent(sent, 32 * 1024, now);
                }
                applied.push(sent.min(applied[ms] + 1));
                queue_max = queue_max.max(sent - applied[ms]);
            }

            assert!(sent > 8000 && queue_max < 30 + 2 * round_trip_ms as u64, "{round_trip_ms}: {sent}, {queue_max}");
        }
    }
}
