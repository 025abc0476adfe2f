//! Waits for sockets with a precise timeout.

use std::io;
use std::time::Instant;

use mio::event::Source;
use mio::{Events, Interest, Poll, Token};

const TIMER: Token = Token(usize::MAX);

/// An edge-triggered set of sockets with a timer. It sleeps instead of spinning, so servers can use the same core.
#[derive(Debug)]
pub(crate) struct Poller {
    poll: Poll,
    events: Events,
    timer: os::Timer,
}

impl Poller {
    pub(crate) fn new() -> io::Result<Self> {
        let poll = Poll::new()?;
        let timer = os::Timer::new(&poll, TIMER)?;

        Ok(Self { poll, events: Events::with_capacity(1024), timer })
    }

    /// Watches a socket until it is closed.
    pub(crate) fn watch(&self, socket: &mut impl Source, id: usize) -> io::Result<()> {
        self.poll.registry().register(socket, Token(id), Interest::READABLE | Interest::WRITABLE)
    }

    /// Returns the ids of the sockets that have become readable or writable, at `deadline` at the latest.
    pub(crate) fn wait_until(&mut self, deadline: Instant) -> io::Result<Vec<usize>> {
        let timeout = self.timer.arm(deadline)?;
        match self.poll.poll(&mut self.events, timeout) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(Vec::new()),
            other => other?,
        }

        Ok(self.events.iter().filter(|event| event.token() != TIMER).map(|event| event.token().0).collect())
    }
}

#[cfg(target_os = "linux")]
mod os {
    use std::io;
    use std::os::fd::{AsRawFd, OwnedFd};
    use std::time::{Duration, Instant};

    use mio::unix::SourceFd;
    use mio::{Interest, Poll, Token};
    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
    };

    /// A timerfd, because the timeout of epoll itself counts whole milliseconds.
    #[derive(Debug)]
    pub(super) struct Timer {
        fd: OwnedFd,
        armed_for: Option<Instant>,
    }

    impl Timer {
        pub(super) fn new(poll: &Poll, token: Token) -> io::Result<Self> {
            let fd = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?;
            poll.registry().register(&mut SourceFd(&fd.as_raw_fd()), token, Interest::READABLE)?;

            Ok(Self { fd, armed_for: None })
        }

        /// Returns the timeout with which the next poll ends at `deadline`.
        pub(super) fn arm(&mut self, deadline: Instant) -> io::Result<Option<Duration>> {
            let left = deadline.saturating_duration_since(Instant::now());
            if !left.is_zero() && self.armed_for != Some(deadline) {
                let it_value = Timespec::try_from(left).map_err(io::Error::other)?;
                let once = Itimerspec { it_interval: Timespec::default(), it_value };
                timerfd_settime(&self.fd, TimerfdTimerFlags::empty(), &once)?;
                self.armed_for = Some(deadline);
            }

            Ok(left.is_zero().then_some(left))
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod os {
    use std::io;
    use std::time::{Duration, Instant};

    use mio::{Poll, Token};

    /// The poll's own timeout, which kqueue counts in nanoseconds.
    #[derive(Debug)]
    pub(super) struct Timer;

    impl Timer {
        pub(super) fn new(_poll: &Poll, _token: Token) -> io::Result<Self> {
            Ok(Self)
        }

        pub(super) fn arm(&mut self, deadline: Instant) -> io::Result<Option<Duration>> {
            Ok(Some(deadline.saturating_duration_since(Instant::now())))
        }
    }
}
