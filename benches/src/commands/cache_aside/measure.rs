//! One round against one cache. The load has a thread of its own, so that sampling the servers never delays it.

use std::net::SocketAddr;
use std::sync::mpsc;
use std::time::Duration;

use super::{CacheAsideArgs, report};
use crate::error::Result;
use crate::load::database::{Database, Item, Shape};
use crate::load::distribution::Distribution;
use crate::load::open_loop::{Clients, Window};
use crate::net::Client;
use crate::output::print_note;
use crate::proc::deployment::Deployment;
use crate::proc::usage;

const TTL_S: u32 = 3600;
const WARM_UP_BURSTS: usize = 10;
const WARM_UP_DEPTH: usize = 64;
/// The longest pause after a burst, in checks of [`usage::wait_until_idle`], for all processes together.
const WARM_UP_IDLE_CHECKS: u32 = 18;
/// After a warm-up, the load runs at its rate for this long before the measurement begins.
const LEAD_IN_S: usize = 2;

/// Counters of all processes together.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Work {
    pub(super) cpu_ns: u64,
    pub(super) compactor_ns: u64,
    pub(super) throttled_periods: u64,
}

impl Work {
    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            cpu_ns: operation(self.cpu_ns, other.cpu_ns),
            compactor_ns: operation(self.compactor_ns, other.compactor_ns),
            throttled_periods: operation(self.throttled_periods, other.throttled_periods),
        }
    }
}

/// The figures of the clients and the servers for a span of time.
#[derive(Debug, Default)]
pub(super) struct Sample {
    pub(super) window: Window,
    pub(super) work: Work,
    pub(super) resident_bytes: u64,
    /// `None` for a server without DBSIZE.
    pub(super) keys: Option<u64>,
}

impl Sample {
    /// Joins consecutive samples. The result has the largest memory, and the last number of keys.
    pub(super) fn total<'a>(samples: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut total = Self::default();
        for sample in samples {
            total.window.add(&sample.window);
            total.work = total.work.combine(sample.work, u64::saturating_add);
            total.resident_bytes = total.resident_bytes.max(sample.resident_bytes);
            total.keys = sample.keys;
        }
        total
    }
}

/// The cache under load.
pub(crate) struct Target<'a> {
    addrs: &'a [SocketAddr],
    pids: Vec<u32>,
    deployment: Option<&'a Deployment>,
}

impl<'a> Target<'a> {
    pub(super) fn running(addrs: &'a [SocketAddr], pids: &[u32]) -> Self {
        Self { addrs, pids: pids.to_vec(), deployment: None }
    }

    pub(crate) fn started(deployment: &'a Deployment) -> Self {
        let pids = deployment.servers().map(|server| server.pid).collect();
        Self { addrs: deployment.entries(), pids, deployment: Some(deployment) }
    }

    /// Returns a sample for each interval. In the same round, all caches get the same sequence of keys.
    pub(super) fn measure(&self, args: &CacheAsideArgs, database: &Database, round: u64) -> Result<Vec<Sample>> {
        let mut rng = fastrand::Rng::with_seed(round);
        let mut keys = Distribution::new(args.distribution, args.keys);
        let mut items =
            std::iter::repeat_with(|| Item { shape: Shape::Record, number: keys.draw(&mut rng), ttl_s: TTL_S });

        let clients = Clients {
            addrs: self.addrs.to_vec(),
            connections: args.connections.into(),
            depth: if args.multiplexed { usize::MAX } else { 1 },
            rate: args.rate.into(),
        };
        if args.warm_up > 0 {
            self.warm_up(&clients, database, &mut items, args.warm_up)?;
        }

        let items = items.take(args.rate as usize * args.seconds as usize);
        let interval = Duration::from_secs(args.interval);
        let (sender, windows) = mpsc::channel();
        let mut before = self.work()?;

        std::thread::scope(|scope| {
            let load = scope.spawn(move || clients.run(database, items, interval, |window| drop(sender.send(window))));

            let mut samples = Vec::new();
            for window in windows {
                let after = self.work()?;
                let work = after.combine(before, u64::saturating_sub);
                before = after;

                let resident_bytes = self.sum(|pid| Ok(usage::memory(pid)?.rss_bytes))?;
                let sample = Sample { window, work, resident_bytes, keys: self.keys().ok() };
                print_note(&report::progress_line(&sample));
                samples.push(sample);
            }

            crate::join(load).map(|()| samples)
        })
    }

    /// Brings the cache near its steady state with `reads` of its workload, much faster than at the clients' rate.
    ///
    /// The reads come in bursts, which no CPU quota limits. Between them the processes get time for their background
    /// work, such as compression.
    pub(crate) fn warm_up(
        &self,
        clients: &Clients,
        database: &Database,
        items: &mut impl Iterator<Item = Item>,
        reads: usize,
    ) -> Result<()> {
        let mut total = Window::default();
        let mut read = |clients: &Clients, count| {
            clients.run(database, items.by_ref().take(count), Duration::from_secs(1), |window| total.add(&window))
        };

        let pipelines = Clients { connections: 3, depth: WARM_UP_DEPTH, rate: f64::INFINITY, ..clients.clone() };
        let idle_checks = WARM_UP_IDLE_CHECKS / self.pids.len().max(1) as u32;
        let mut fill = || {
            (0..WARM_UP_BURSTS).try_for_each(|_| {
                read(&pipelines, reads / WARM_UP_BURSTS)?;
                self.pids.iter().try_for_each(|pid| usage::wait_until_idle(*pid, idle_checks))
            })
        };
        match self.deployment {
            Some(deployment) => deployment.without_quota(fill)?,
            None => fill()?,
        }
        read(clients, clients.rate as usize * LEAD_IN_S)?;

        print_note(&format!("  warmed up, errors: {}", total.reads.errors_text()));
        total.check_values()
    }

    fn work(&self) -> Result<Work> {
        Ok(Work {
            cpu_ns: self.sum(usage::lifetime_cpu_ns)?,
            compactor_ns: self.sum(|pid| usage::named_threads_cpu_ns(pid, "compactor"))?,
            throttled_periods: self.deployment.map_or(0, Deployment::throttled_periods),
        })
    }

    fn sum(&self, figure: impl Fn(u32) -> Result<u64>) -> Result<u64> {
        self.pids.iter().copied().map(figure).sum()
    }

    fn keys(&self) -> Result<u64> {
        let primaries = self.deployment.map_or(&self.addrs[..1], Deployment::primaries);
        primaries.iter().map(|addr| Client::connect(*addr)?.dbsize()).sum()
    }
}
