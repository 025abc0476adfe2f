//! Waits for sockets with a precise timeout. The timeout of epoll itself counts whole milliseconds.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Instant;

use mio::event::Source;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};

const TIMER: Token = Token(usize::MAX);

/// An edge-triggered epoll set with a timer. It sleeps instead of spinning, so servers can use the same core.
#[derive(Debug)]
pub(crate) struct Poller {
    poll: Poll,
    events: Events,
    timer: OwnedFd,
    armed_for: Option<Instant>,
}

impl Poller {
    pub(crate) fn new() -> io::Result<Self> {
        let poll = Poll::new()?;
        let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?;
        poll.registry().register(&mut SourceFd(&timer.as_raw_fd()), TIMER, Interest::READABLE)?;

        Ok(Self { poll, events: Events::with_capacity(1024), timer, armed_for: None })
    }

    /// Watches a socket until it is closed.
    pub(crate) fn watch(&self, socket: &mut impl Source, id: usize) -> io::Result<()> {
        self.poll.registry().register(socket, Token(id), Interest::READABLE | Interest::WRITABLE)
    }

    /// Returns the ids of the sockets that have become readable or writable, at `deadline` at the latest.
    pub(crate) fn wait_until(&mut self, deadline: Instant) -> io::Result<Vec<usize>> {
        let left = deadline.saturating_duration_since(Instant::now());
        if !left.is_zero() && self.armed_for != Some(deadline) {
            let it_value = Timespec::try_from(left).map_err(io::Error::other)?;
            let once = Itimerspec { it_interval: Timespec::default(), it_value };
            timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once)?;
            self.armed_for = Some(deadline);
        }

        match self.poll.poll(&mut self.events, left.is_zero().then_some(left)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(Vec::new()),
            other => other?,
        }

        Ok(self.events.iter().filter(|event| event.token() != TIMER).map(|event| event.token().0).collect())
    }
}
