//! Records *obstacles*: commands and scripts that work on a single node, but that a cluster refuses.
//!
//! A single node records them, to answer "can I add a node?". If they come from an application, it lets no second node
//! join. In a cluster they are reported as problems, because many applications swallow the errors.

use std::{
    fmt::Write as _,
    net::SocketAddr,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use parking_lot::Mutex;
use rondache_config::{parameters::show_databases, settings::Settings};
use rondache_protocol::slot::WholeDatabases;
use rondache_status::problems::{AdvisedCommand, Growth, Problem, problem};
use rondache_system::clock;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::problems::ONE_TIME_PROBLEM_TTL;

/// The most commands that an `ObstacleGroup` lists, and the most clients that it lists for each command.
const LISTED_NAMES_MAX: usize = 8;
/// Recorded names are truncated to this many characters.
const NAME_LEN_MAX: usize = 80;

/// From this many calls on, commands are taken to come from an application, and not from a person.
pub const APPLICATION_CALLS_MIN: u8 = 10;
/// Calls are no longer counted after this many hours without one. That leaves room for a nightly job.
const COUNTED_HOURS: u64 = 26;

/// Why a cluster refuses a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ObstacleCause {
    /// The command's keys are in several slots.
    SeveralSlots,
    /// A script or a SORT uses keys that its arguments do not name.
    UnnamedKeys,
    /// A script or a transaction has a command on all keys of its database.
    AllKeys,
    /// A transaction watches keys of several slots.
    Watch,
    /// The command works only on a single node, even if its database keeps all keys in one slot.
    NeedsOneNode,
    /// A transaction has keys of several slots. A cluster runs it, but isolates it only within each slot.
    Isolation,
}

impl ObstacleCause {
    fn text(self) -> &'static str {
        match self {
            Self::SeveralSlots | Self::Isolation => "keys of several slots",
            Self::UnnamedKeys => "undeclared keys",
            Self::AllKeys => "all keys in a script or transaction",
            Self::Watch => "WATCH over several slots",
            Self::NeedsOneNode => "needs a single node",
        }
    }
}

/// The commands that a cluster refuses, as seen since `CONFIG RESETSTAT`.
#[derive(Debug, Default)]
pub struct Obstacles {
    /// Bound: three for each database.
    groups: Mutex<Vec<ObstacleGroup>>,
    /// Until when a second node may join in spite of them, by the boot clock.
    admits_until_ms: AtomicU64,
    /// Notified when the groups should be saved.
    pub(super) changed: Notify,
}

/// Commands of one database that have the same remedy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObstacleGroup {
    db: usize,
    /// The cause of all commands. `None`: they have causes for which a whole database is the remedy.
    cause: Option<ObstacleCause>,
    /// Each command with its clients. The most recent is last.
    commands: Vec<(String, ObstacleCause, Vec<String>)>,
    /// The calls that have run, up to [`APPLICATION_CALLS_MIN`], and the hour of the last one (Unix time).
    calls: (u8, u64),
    /// Until when the group is reported as a problem, by the boot clock.
    #[serde(skip)]
    reported_until_ms: u64,
}

fn unix_hour() -> u64 {
    clock::unix_ms() / 3_600_000
}

impl Obstacles {
    /// Records a command and its client. `is_refused`: the node is in a cluster, so the command has failed. It is then
    /// also reported as a problem.
    pub fn record(&self, db: usize, (name, cause): (&str, ObstacleCause), client: &str, is_refused: bool) {
        let [name, client] = [name, client].map(|text| text.chars().take(NAME_LEN_MAX).collect::<String>());
        let (mut groups, common) = (self.groups.lock(), (cause >= ObstacleCause::NeedsOneNode).then_some(cause));
        let at = groups.binary_search_by_key(&(db, common), |group| (group.db, group.cause)).unwrap_or_else(|at| {
            groups.insert(at, ObstacleGroup { db, cause: common, ..ObstacleGroup::default() });
            at
        });
        let group = &mut groups[at];
        let known = group.commands.iter().position(|known| known.0 == name && known.1 == cause);
        let mut clients = known.map(|at| group.commands.remove(at).2).unwrap_or_default();
        if clients.len() < LISTED_NAMES_MAX && !clients.contains(&client) {
            clients.push(client);
        }
        group.commands.push((name, cause, clients));
        group.commands.drain(..group.commands.len().saturating_sub(LISTED_NAMES_MAX));
        let calls = (group.recent_calls().min(APPLICATION_CALLS_MIN - 1) + 1, unix_hour());
        if is_refused {
            group.report_as_problem();
        } else if std::mem::replace(&mut group.calls, calls) != calls {
            self.changed.notify_one();
        }
    }

    /// Called whenever there are other members. The first time it reports the recent commands as problems, because they
    /// fail from now on.
    pub fn on_other_members(&self) {
        if self.admits_until_ms.swap(u64::MAX, Relaxed) == u64::MAX {
            return;
        }
        self.groups.lock().retain_mut(|group| {
            let is_recent = group.recent_calls() > 0;
            group.calls.0 = 0;
            is_recent.then(|| group.report_as_problem()).is_some()
        });
        self.changed.notify_one();
    }

    /// Ends the problems. The other member of a cluster of two may only be restarting, so it is admitted for a while.
    pub fn on_last_member(&self) {
        self.groups.lock().iter_mut().for_each(|group| group.reported_until_ms = 0);
        if self.admits_until_ms.load(Relaxed) == u64::MAX {
            self.admit();
        }
    }

    /// Lets a second node join in the next minutes, in spite of all commands.
    pub fn admit(&self) {
        self.admits_until_ms.store(clock::boot_ms() + ONE_TIME_PROBLEM_TTL.as_millis() as u64, Relaxed);
    }

    fn keeps_nodes_out(&self, group: &ObstacleGroup) -> bool {
        group.is_of_application() && self.admits_until_ms.load(Relaxed) <= clock::boot_ms()
    }

    /// Forgets all obstacles.
    pub fn reset(&self) {
        self.groups.lock().clear();
        self.changed.notify_one();
    }

    /// The groups that outlast a restart.
    pub(super) fn to_save(&self) -> Vec<ObstacleGroup> {
        self.groups.lock().iter().filter(|group| group.recent_calls() > 0).cloned().collect()
    }

    /// Takes the groups of the last run, except those that the databases in `whole` have mended.
    pub fn restore(&self, saved: &[ObstacleGroup], whole: WholeDatabases) {
        let remains =
            |it: &&ObstacleGroup| it.cause == Some(ObstacleCause::NeedsOneNode) || whole.bits() >> it.db & 1 == 0;
        *self.groups.lock() = saved.iter().filter(remains).cloned().collect();
    }

    /// Returns a problem for each group of commands that the cluster has refused lately.
    pub(super) fn problems(&self) -> Vec<Problem> {
        let (groups, now_ms) = (self.groups.lock(), clock::boot_ms());
        groups.iter().filter(|group| now_ms < group.reported_until_ms).map(ObstacleGroup::problem).collect()
    }

    /// Why a second node must wait, and what to do. `me` is this node's address for clients.
    pub(super) fn reason_to_wait(&self, me: SocketAddr) -> Option<Problem> {
        let groups = self.groups.lock();
        let group = groups.iter().find(|group| self.keeps_nodes_out(group))?;
        Some(Problem {
            what: format!(
                "a second node must wait, because a cluster would refuse commands that an application sends to database {}",
                group.db
            ),
            remedy: format!("'rondache doctor --node {me}' names them, and what to do"),
            command: None,
        })
    }

    /// Answers whether a second node may join. `may_change` says whether a restart can change `whole-databases`.
    pub(super) fn growth(&self, settings: &Settings, may_change: bool) -> Growth {
        let (whole, missing_secret) = (settings.cluster.whole_databases, crate::missing_secret(settings));
        let groups = self.groups.lock();
        let helped = groups.iter().filter(|group| group.cause.is_none());
        let wanted =
            show_databases(WholeDatabases::from_bits(helped.fold(whole.bits(), |bits, group| bits | 1 << group.db)));
        let other = if whole.bits() == 0 {
            "a whole database".to_owned()
        } else {
            format!("database {}", whole.bits().trailing_zeros())
        };
        const CLEAR: &str = "clear this record with the command below";
        let describe = |group: &ObstacleGroup| {
            let db = group.db;
            let moving = format!("let these clients use {other}, where any keys go together, and then {CLEAR}");
            let (verb, remedy) = match group.cause {
                Some(ObstacleCause::Isolation) => {
                    ("run, but isolate only within each slot,", format!("if that matters, {moving}"))
                }
                Some(_) => ("refuse", format!("{CHANGE_APPLICATION_REMEDY}. Then {CLEAR}")),
                None if may_change => (
                    "refuse",
                    format!(
                        "{moving}. Or restart this node with --whole-databases {wanted}: database {db} then gains failover from more \
                     nodes, but no room. The keys stay if the node runs with --dir"
                    ),
                ),
                None => ("refuse", moving),
            };
            Problem {
                what: format!("in database {db} a cluster would {verb} {}", group.format_commands()),
                remedy,
                command: Some(AdvisedCommand::call("CONFIG", "RESETSTAT", "")),
            }
        };
        let answer = match groups.iter().any(ObstacleGroup::is_of_application) {
            true => "Not yet.",
            false if missing_secret.is_some() => "Yes, once this node has a secret:",
            false if groups.is_empty() => "Yes: a cluster would accept all commands that this node has seen.",
            false => "Yes, but note:",
        };
        let admission = groups.iter().any(|group| self.keeps_nodes_out(group)).then(|| Problem {
            command: Some(AdvisedCommand::Admit),
            ..problem("until then a second node waits".to_owned(), "if those commands may fail, let it in")
        });
        let obstacles = groups.iter().map(describe).chain(admission).chain(missing_secret).collect();
        Growth { answer: format!("Can I add a node? {answer}"), obstacles }
    }
}

const CHANGE_APPLICATION_REMEDY: &str = "change the application: no setting makes this work in a cluster";

impl ObstacleGroup {
    fn recent_calls(&self) -> u8 {
        if unix_hour() < self.calls.1 + COUNTED_HOURS { self.calls.0 } else { 0 }
    }

    fn is_of_application(&self) -> bool {
        self.cause != Some(ObstacleCause::Isolation) && self.recent_calls() >= APPLICATION_CALLS_MIN
    }

    fn report_as_problem(&mut self) {
        let (db, now_ms) = (self.db, clock::boot_ms());
        if self.cause == Some(ObstacleCause::Isolation) {
            tracing::warn!("in database {db} the cluster isolates {} only within each slot", self.format_commands());
        } else if std::mem::replace(&mut self.reported_until_ms, now_ms + ONE_TIME_PROBLEM_TTL.as_millis() as u64)
            <= now_ms
        {
            let Problem { what, remedy, .. } = self.problem();
            tracing::warn!("{what}; {remedy}");
        }
    }

    fn problem(&self) -> Problem {
        let remedy = match self.cause {
            Some(_) => CHANGE_APPLICATION_REMEDY,
            None => "let these clients use a whole database (by default 8 to 15), or give their keys a common {tag}",
        };
        problem(format!("in database {} the cluster refuses {}", self.db, self.format_commands()), remedy)
    }

    fn format_commands(&self) -> String {
        let (mut commands, mut text) = (Vec::from_iter(&self.commands), String::new());
        commands.sort_unstable();
        for (name, cause, clients) in commands {
            let comma = if text.is_empty() { "" } else { ", " };
            // Writing to a String cannot fail.
            let _ = write!(text, "{comma}{name} ({}; from {})", cause.text(), clients.join(", "));
        }
        text
    }
}
