//! The cluster's last hour, as this node has seen it: points for the charts, and events.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;
use rondache_advice::{Severity, format_count};
use rondache_protocol::time::UnixTime;
use rondache_status::{ClusterStatus, MemberState, survey::RecentTraffic};
use serde::Serialize;

/// One hour of points, at one point every five seconds.
const POINTS_MAX: usize = 720;
const EVENTS_MAX: usize = 50;

/// The traffic of the whole cluster. Counts are per second.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct TrafficPoint {
    #[serde(rename = "at_ms")]
    time: UnixTime,
    requests: f32,
    hit_ratio: Option<f32>,
    /// The latency percentiles are those of the slowest member.
    p50_us: Option<f32>,
    p99_us: Option<f32>,
    loads: f32,
    loads_saved: f32,
    evictions: f32,
    used_bytes: u64,
    /// `None` unless every member has a limit.
    limit_bytes: Option<u64>,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Event {
    #[serde(rename = "at_ms")]
    time: UnixTime,
    level: Severity,
    text: String,
}

/// The recorded chart points and events. Only the admin thread takes the locks.
#[derive(Debug, Default)]
pub struct History {
    /// The chart points, oldest first.
    pub(super) points: Mutex<VecDeque<TrafficPoint>>,
    /// The events, newest first.
    pub(super) events: Mutex<VecDeque<Event>>,
    seen: Mutex<Option<Arc<ClusterStatus>>>,
}

impl History {
    /// Adds a chart point from the traffic reports (pulses) of the live members.
    pub fn add_point(&self, pulses: &[RecentTraffic], time: UnixTime) {
        let rate = |of: fn(&RecentTraffic) -> u64| {
            pulses.iter().map(|it| of(it) as f32 * 1000.0 / it.elapsed_ms.max(1) as f32).sum::<f32>()
        };
        let slowest =
            |rank: usize| pulses.iter().filter_map(|it| Some(it.latency_ns?[rank])).max().map(|ns| ns as f32 / 1000.0);
        let hits = rate(|it| it.hits);
        let loads = rate(|it| it.misses);

        let mut points = self.points.lock();
        if points.len() == POINTS_MAX {
            points.pop_front();
        }
        points.push_back(TrafficPoint {
            time,
            requests: rate(|it| it.commands),
            hit_ratio: (hits + loads > 0.0).then(|| hits / (hits + loads)),
            p50_us: slowest(0),
            p99_us: slowest(1),
            loads,
            loads_saved: rate(|it| it.loads_saved),
            evictions: rate(|it| it.evictions),
            used_bytes: pulses.iter().map(|it| it.observed.used_bytes).sum(),
            limit_bytes: pulses.iter().map(|it| Some(it.observed.limit_bytes).filter(|bytes| *bytes > 0)).sum(),
        });
    }

    /// Adds an event for each difference between this cluster status and the one of the previous call.
    pub fn record_status_changes(&self, status: &Arc<ClusterStatus>, time: UnixTime) {
        let name = status.me().map_or("", |me| &me.name);
        let changes = match self.seen.lock().replace(status.clone()) {
            None => vec![(Severity::Ok, format!("{name} has started. It knows nothing of earlier events."))],
            Some(before) => describe_status_changes(&before, status),
        };
        let mut events = self.events.lock();
        changes.into_iter().for_each(|(level, text)| events.push_front(Event { time, level, text }));
        events.truncate(EVENTS_MAX);
    }
}

fn describe_status_changes(before: &ClusterStatus, now: &ClusterStatus) -> Vec<(Severity, String)> {
    use MemberState::{Active, Dead, Joining, Leaving, Left, Suspect};

    let mut changes = Vec::new();
    for member in &now.members {
        let was = before.members.iter().find(|known| known.id == member.id).map(|known| known.state);
        let (level, text) = match (was, member.state) {
            _ if was == Some(member.state) => continue,
            (None, _) if before.is_searching_for_cluster() => continue,
            (None, Joining | Active) => (Severity::Ok, "has joined"),
            (Some(Dead | Suspect), Joining | Active) => (Severity::Ok, "is back"),
            (_, Suspect) => (Severity::Warn, "does not answer"),
            (_, Dead) => (Severity::Bad, "is dead, frozen or cut off"),
            (_, Leaving) => (Severity::Ok, "is leaving"),
            (Some(Dead), Left) => (Severity::Ok, "is replaced or forgotten"),
            (Some(_), Left) => (Severity::Ok, "has left"),
            _ => continue,
        };
        changes.push((level, format!("{} {text}.", member.name)));
    }

    match (before.has_majority, now.has_majority) {
        (true, false) => changes.push((Severity::Bad, "This node has lost its quorum.".to_owned())),
        (false, true) => changes.push((Severity::Ok, "This node has a quorum again.".to_owned())),
        _ => {}
    }

    let was_moving = before.rebalancing.slots_left > 0;
    let left = now.rebalancing.slots_left;
    // Compare the plans, because some slots have moved before the next status is seen.
    let planned_before = |id| before.members.iter().find(|it| &it.id == id).map_or(0, |it| it.slots_planned);
    let gained: u32 = now.members.iter().map(|it| it.slots_planned.saturating_sub(planned_before(&it.id))).sum();
    if gained > 0 && before.members.iter().any(|it| it.slots_planned > 0) && !before.is_searching_for_cluster() {
        changes.push((Severity::Ok, format!("{} slots change their owner.", format_count(gained.into()))));
    } else if !was_moving && left > 0 {
        changes.push((Severity::Ok, "Slots are being copied.".to_owned()));
    }
    if was_moving && left == 0 {
        changes.push((Severity::Ok, "All slots are in their places.".to_owned()));
    }

    let new = now.problems.iter().filter(|problem| !before.problems.contains(problem));
    changes.extend(new.map(|problem| (Severity::Warn, super::as_sentence(&problem.what))));
    changes
}
