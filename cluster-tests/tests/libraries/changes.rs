//! All libraries in all modes work on one cluster, while nodes join, leave and die.

use std::{
    thread::{self, sleep},
    time::{Duration, Instant},
};

use rondache_test_kit::programs;

use super::{
    application::Application,
    cluster::{Change, Cluster, PATIENCE, Target},
    driver::{
        Library::{self, GoRedis, Jedis, Lettuce, Redisson, Rueidis},
        Mode, drivers_are_missing,
    },
};

/// The pause between two steps of an application. It leaves the cores to the nodes.
const WORK_INTERVAL: Duration = Duration::from_millis(100);

pub(super) type Configuration = (Library, Mode);

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Timeouts {
    Default,
    /// For a test that shares the cores: no slow node counts as dead, and no lock expires because its renewal is late.
    Long,
}

pub(super) fn all_configurations() -> impl Iterator<Item = Configuration> {
    let in_each_mode = |library| [Mode::Plain, Mode::Cluster, Mode::Sentinel].map(|mode| (library, mode));
    [Lettuce, Jedis, Redisson, GoRedis, Rueidis].into_iter().flat_map(in_each_mode)
}

/// Whether `docs/applications.md` recommends it. The others may lose an invalidation while the cluster changes.
pub(super) fn is_recommended((library, mode): Configuration) -> bool {
    library != Redisson || mode == Mode::Sentinel
}

/// In cluster mode, a race in Redisson can end subscriptions for good. Its local caches depend on them, too.
fn keeps_subscriptions(configuration: Configuration) -> bool {
    configuration != (Redisson, Mode::Cluster)
}

fn has_local_cache(configuration: Configuration) -> bool {
    !matches!(configuration, (Lettuce, Mode::Cluster) | (GoRedis, Mode::Sentinel))
}

#[test]
fn caches_listeners_and_locks_outlast_a_join_a_leave_and_a_kill() {
    run(
        Timeouts::Long,
        all_configurations(),
        [Change::Join, Change::Leave(Target::Other), Change::Kill(Target::Master)],
    );
}

/// Runs an application for each configuration, and checks all of them after each change.
pub(super) fn run(
    timeouts: Timeouts,
    configurations: impl Iterator<Item = Configuration>,
    changes: impl IntoIterator<Item = Change>,
) {
    if drivers_are_missing() || programs::find("haproxy").is_none() {
        return;
    }
    let mut cluster = Cluster::start(if timeouts == Timeouts::Long { &[PATIENCE] } else { &[] });

    let mut applications = Vec::new();
    for configuration @ (library, mode) in configurations {
        let mut application = Application::open(library, mode, &cluster);
        if library == Redisson && timeouts == Timeouts::Long {
            application.disable_watchdog();
        }
        if has_local_cache(configuration) {
            application.assert_reads_are_local(&cluster);
        }
        applications.push((configuration, application));
    }

    // These checks also fill the local caches, and take the locks.
    for (_, application) in &mut applications {
        application.assert_no_busy_key_stays_stale();
        application.assert_no_quiet_key_stays_stale();
        application.assert_no_listener_stays_deaf();
        application.assert_no_lock_has_two_holders();
    }

    for change in changes {
        eprintln!("{change:?}");
        thread::scope(|scope| {
            let changing = scope.spawn(|| cluster.apply(change));
            thread::scope(|scope| {
                for (configuration, application) in &mut applications {
                    scope.spawn(|| work_and_check(application, *configuration, || changing.is_finished()));
                }
            });
        });
    }
}

fn work_and_check(application: &mut Application, configuration: Configuration, has_settled: impl Fn() -> bool) {
    let began = Instant::now();
    let mut errors = Vec::new();
    while !has_settled() {
        errors.extend(application.work().err());
        sleep(WORK_INTERVAL);
    }

    application.assert_no_lock_has_two_holders();
    if is_recommended(configuration) {
        application.assert_no_busy_key_stays_stale();
    }
    if keeps_subscriptions(configuration) {
        application.assert_no_quiet_key_stays_stale();
        application.assert_no_listener_stays_deaf();
    }

    let first_error = errors.first().map_or("", String::as_str);
    eprintln!("  {}: passed after {:.1?}, {} errors. {first_error}", application.name, began.elapsed(), errors.len());
}
