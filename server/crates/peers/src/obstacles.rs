//! Records *obstacles*: commands and scripts that work on a single node, but that a cluster refuses.
//!
//! A single node records them, to answer "can I add a node?". If they come from an application, it lets no second node
//! join. In a cluster they are reported as problems, because many applications swallow the errors.
//! A known [`Application`] is reported by its name, with its own remedy.

use std::{fmt::Write as _, net::SocketAddr, sync::atomic::Ordering::Relaxed};

use parking_lot::Mutex;
use rondache_config::{parameters::show_databases, settings::Settings};
use rondache_protocol::{
    slot::WholeDatabases,
    time::{AtomicBootTime, BootTime},
};
use rondache_status::problems::{AdvisedCommand, Growth, Problem, problem};
use rondache_system::clock;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::{
    applications::{Application, Evidence},
    prerequisites::{self, Verdict},
    problems::ONE_TIME_PROBLEM_TTL,
};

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

/// One call of a command that a cluster refuses.
#[derive(Debug)]
pub struct Sighting<'a> {
    /// The client's database.
    pub db: usize,
    /// The name of the command or script.
    pub name: &'a str,
    /// Why a cluster refuses it.
    pub cause: ObstacleCause,
    /// The name of the client or of its library. It may be empty.
    pub client: &'a str,
    /// The client's IP address.
    pub host: &'a str,
    /// The application that the call reveals.
    pub application: Option<&'static Application>,
    /// A whole database that a remedy can name.
    pub whole_db: Option<usize>,
}

/// The commands that a cluster refuses, as seen since `CONFIG RESETSTAT`.
#[derive(Debug, Default)]
pub struct Obstacles {
    /// Bound: in each database three, and one for each [`Application`].
    groups: Mutex<Vec<ObstacleGroup>>,
    /// Until when a second node may join in spite of them.
    admits_until: AtomicBootTime,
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
    /// The id of the [`Application`] that sends the commands.
    #[serde(default)]
    application: Option<String>,
    /// A whole database that a remedy can name.
    #[serde(skip)]
    whole_db: Option<usize>,
    /// Until when the group is reported as a problem.
    #[serde(skip)]
    reported_until: BootTime,
}

fn unix_hour() -> u64 {
    clock::unix_time().as_mins() / 60
}

/// Makes a text that a client has chosen fit for logs and terminals.
fn printable(text: &str) -> String {
    text.chars().take(NAME_LEN_MAX).map(|it| if it.is_ascii_graphic() || it == ' ' { it } else { '?' }).collect()
}

/// Returns a group that makes the answer "Not yet", by preference one with silent harm or of a known application.
fn worst_group(groups: &[ObstacleGroup]) -> Option<&ObstacleGroup> {
    // An application's calls are in several groups if only some of them are recognised.
    let is_frequent = |group: &&ObstacleGroup| {
        let related = groups.iter().filter(|other| (other.db, other.cause) == (group.db, group.cause));
        related.map(ObstacleGroup::recent_calls).fold(0, u8::saturating_add) >= APPLICATION_CALLS_MIN
    };

    let refused = groups.iter().filter(|it| it.cause != Some(ObstacleCause::Isolation) && it.recent_calls() > 0);
    refused.filter(is_frequent).max_by_key(|group| (group.is_harm_silent(), group.application.is_some()))
}

impl Obstacles {
    /// Records a command and its client. `is_refused`: the node is in a cluster, so the command has failed. It is then
    /// also reported as a problem.
    pub fn record(&self, sighting: &Sighting<'_>, is_refused: bool) {
        let Sighting { db, application, whole_db, .. } = *sighting;
        if is_refused && application.is_some_and(|it| matches!(it.evidence, Evidence::Probe | Evidence::Risk)) {
            return;
        }

        let cause = Some(sighting.cause).filter(|cause| *cause >= ObstacleCause::NeedsOneNode);
        let id = application.map(|it| it.id);
        let mut groups = self.groups.lock();
        let found = groups.binary_search_by(|it| (it.db, it.cause, it.application.as_deref()).cmp(&(db, cause, id)));
        let at = found.unwrap_or_else(|at| {
            let application = id.map(str::to_owned);
            groups.insert(at, ObstacleGroup { db, cause, application, whole_db, ..ObstacleGroup::default() });
            at
        });

        let group = &mut groups[at];
        group.list_command(sighting);
        if is_refused {
            return group.report_as_problem();
        }

        if group.count_call() {
            self.changed.notify_one();
        }
        if let Some(application) = application.filter(|_| found.is_err()) {
            tracing::info!("before you add a node: {}; {}", group.describe(WOULD_REFUSE), application.remedy(whole_db));
        }
    }

    /// Called whenever there are other members. The first time it reports the recent commands as problems, because they
    /// fail from now on.
    pub fn on_other_members(&self) {
        if self.admits_until.swap(BootTime::MAX, Relaxed) == BootTime::MAX {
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
        self.groups.lock().iter_mut().for_each(|group| group.reported_until = BootTime::ZERO);
        if self.admits_until.load(Relaxed) == BootTime::MAX {
            self.admit();
        }
    }

    /// Lets a second node join in the next minutes, in spite of all commands.
    pub fn admit(&self) {
        self.admits_until.store(clock::boot_time() + ONE_TIME_PROBLEM_TTL.as_millis() as u64, Relaxed);
    }

    fn is_admitting(&self) -> bool {
        clock::boot_time() < self.admits_until.load(Relaxed)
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

    /// Takes the groups of the last run, except those that the databases in `whole` have fixed.
    pub fn restore(&self, saved: &[ObstacleGroup], whole: WholeDatabases) {
        let remains =
            |it: &&ObstacleGroup| it.cause == Some(ObstacleCause::NeedsOneNode) || whole.bits() >> it.db & 1 == 0;
        let whole_db = (whole.bits() != 0).then(|| whole.bits().trailing_zeros() as usize);
        *self.groups.lock() = saved.iter().filter(remains).map(|it| ObstacleGroup { whole_db, ..it.clone() }).collect();
    }

    /// Returns a problem for each group of commands that the cluster has refused lately.
    pub(super) fn problems(&self) -> Vec<Problem> {
        let groups = self.groups.lock();
        let now = clock::boot_time();
        groups.iter().filter(|group| now < group.reported_until).map(ObstacleGroup::problem).collect()
    }

    /// Why a second node must wait, and what to do. `me` is this node's address for clients.
    pub(super) fn reason_to_wait(&self, me: SocketAddr) -> Option<Problem> {
        let groups = self.groups.lock();
        let group = worst_group(&groups).filter(|_| !self.is_admitting())?;

        let what = format!(
            "a second node must wait, because a cluster would refuse commands that an application sends to database {}",
            group.db
        );
        let doctor = format!("'rondache doctor --node {me}'");
        Some(match group.application() {
            Some(application) => problem(
                format!("{what}. {}", application.diagnosis()),
                &format!("{}. {doctor} says how to let the node in", application.remedy(group.whole_db)),
            ),
            None => problem(what, &format!("{doctor} names them, and what to do")),
        })
    }

    /// Answers whether a second node may join. `may_change` says whether a restart can change `whole-databases`.
    pub(super) fn growth(&self, settings: &Settings, may_change: bool) -> Growth {
        let (mut verdict, prerequisites) = prerequisites::judge(settings);
        let groups = self.groups.lock();

        let helped = groups.iter().filter(|group| group.cause.is_none() && group.evidence() != Evidence::Risk);
        let wanted = helped.fold(settings.cluster.whole_databases.bits(), |bits, group| bits | 1 << group.db);
        let wanted = may_change.then_some(WholeDatabases::from_bits(wanted));
        let shown = groups.iter().filter(|group| !groups.iter().any(|other| other.confirms_risk_of(group)));
        let mut obstacles = Vec::from_iter(shown.map(|group| group.warning(wanted)));

        if worst_group(&groups).is_some() {
            verdict = Verdict::NotYet;
            obstacles.extend((!self.is_admitting()).then(|| Problem {
                command: Some(AdvisedCommand::Admit),
                ..problem("until then a second node waits".to_owned(), "if those commands may fail, let it in")
            }));
        } else if !groups.is_empty() {
            verdict = verdict.max(Verdict::WithNotes);
        }

        obstacles.extend(prerequisites);
        Growth { answer: format!("Can I add a node? {}", verdict.text()), obstacles }
    }
}

const CHANGE_APPLICATION_REMEDY: &str = "change the application: no setting makes this work in a cluster";
const WOULD_REFUSE: &str = "a cluster would refuse";

impl ObstacleGroup {
    fn application(&self) -> Option<&'static Application> {
        Application::by_id(self.application.as_deref()?)
    }

    fn evidence(&self) -> Evidence {
        self.application().map_or(Evidence::Failure, |application| application.evidence)
    }

    fn is_harm_silent(&self) -> bool {
        matches!(self.evidence(), Evidence::SilentHarm | Evidence::Probe)
    }

    /// Whether this group shows the harm that `other` only warns of.
    fn confirms_risk_of(&self, other: &Self) -> bool {
        let subject = |group: &Self| (group.db, group.application().map(|application| application.name));
        other.evidence() == Evidence::Risk && self.is_harm_silent() && subject(self) == subject(other)
    }

    fn list_command(&mut self, sighting: &Sighting<'_>) {
        let name = printable(sighting.name);
        let client = match sighting.client {
            "" => sighting.host.to_owned(),
            client => format!("{} at {}", printable(client), sighting.host),
        };

        let known = self.commands.iter().position(|known| known.0 == name && known.1 == sighting.cause);
        let mut clients = known.map(|at| self.commands.remove(at).2).unwrap_or_default();
        if clients.len() < LISTED_NAMES_MAX && !clients.contains(&client) {
            clients.push(client);
        }

        self.commands.push((name, sighting.cause, clients));
        self.commands.drain(..self.commands.len().saturating_sub(LISTED_NAMES_MAX));
    }

    /// Counts a call that has run, and returns whether the group should be saved again.
    fn count_call(&mut self) -> bool {
        let count = match self.evidence() {
            Evidence::Failure => self.recent_calls().min(APPLICATION_CALLS_MIN - 1) + 1,
            Evidence::SilentHarm | Evidence::Probe => APPLICATION_CALLS_MIN,
            Evidence::Risk => return false,
        };
        let calls = (count, unix_hour());
        std::mem::replace(&mut self.calls, calls) != calls
    }

    /// Calls with silent harm always count as recent: a process that has probed once may run for months.
    fn recent_calls(&self) -> u8 {
        if self.is_harm_silent() || unix_hour() < self.calls.1 + COUNTED_HOURS { self.calls.0 } else { 0 }
    }

    fn report_as_problem(&mut self) {
        let db = self.db;
        let now = clock::boot_time();
        // A refused call renews its report. A probe is never repeated, but its harm lasts.
        let until = if self.evidence() == Evidence::Probe {
            BootTime::MAX
        } else {
            now + ONE_TIME_PROBLEM_TTL.as_millis() as u64
        };

        if self.cause == Some(ObstacleCause::Isolation) {
            tracing::warn!("in database {db} the cluster isolates {} only within each slot", self.format_commands());
        } else if std::mem::replace(&mut self.reported_until, until) <= now {
            let Problem { what, remedy, .. } = self.problem();
            tracing::warn!("{what}; {remedy}");
        }
    }

    /// The report of a cluster's member.
    fn problem(&self) -> Problem {
        let remedy = match (self.application(), self.cause) {
            (Some(application), _) if application.evidence == Evidence::Probe => {
                &format!("{}. Then send CONFIG RESETSTAT to this node", application.remedy(self.whole_db))
            }
            (Some(application), _) => &application.remedy(self.whole_db),
            (None, Some(_)) => CHANGE_APPLICATION_REMEDY,
            (None, None) => {
                "let these clients use a whole database (by default 8 to 15), or give their keys a common {tag}"
            }
        };
        problem(self.describe("the cluster refuses"), remedy)
    }

    /// The report of a single node. `wanted` is the value of `whole-databases` that helps, if a restart can change it.
    fn warning(&self, wanted: Option<WholeDatabases>) -> Problem {
        const CLEAR: &str = "clear this record with the command below";

        let other = self.whole_db.map_or_else(|| "a whole database".to_owned(), |db| format!("database {db}"));
        let moving = format!("let these clients use {other}, where any keys go together, and then {CLEAR}");
        let (treatment, mut remedy) = match (self.application(), self.cause) {
            (Some(application), _) => (WOULD_REFUSE, format!("{}. Then {CLEAR}", application.remedy(self.whole_db))),
            (None, Some(ObstacleCause::Isolation)) => {
                ("a cluster would run, but isolate only within each slot,", format!("if that matters, {moving}"))
            }
            (None, Some(_)) => (WOULD_REFUSE, format!("{CHANGE_APPLICATION_REMEDY}. Then {CLEAR}")),
            (None, None) => (WOULD_REFUSE, moving),
        };

        if let Some(wanted) = wanted.filter(|_| self.cause.is_none() && self.evidence() != Evidence::Risk) {
            remedy += &format!(
                ". Or restart this node with --whole-databases {}: database {} then gains failover from more nodes, but \
                 no room. The keys stay if the node runs with --dir",
                show_databases(wanted),
                self.db
            );
        }
        Problem {
            what: self.describe(treatment),
            remedy,
            command: Some(AdvisedCommand::call("CONFIG", "RESETSTAT", "")),
        }
    }

    /// Says what happens to which commands, and what that means for their application.
    fn describe(&self, treatment: &str) -> String {
        let clients = || self.commands.last().map(|(_, _, clients)| clients.join(", ")).unwrap_or_default();
        let event = match self.evidence() {
            Evidence::Failure | Evidence::SilentHarm => format!("{treatment} {}", self.format_commands()),
            Evidence::Probe => format!("a client has started while this node was alone (from {})", clients()),
            Evidence::Risk => format!("a client may need a setting (from {})", clients()),
        };

        match self.application() {
            Some(application) => format!("in database {} {event}. {}", self.db, application.diagnosis()),
            None => format!("in database {} {event}", self.db),
        }
    }

    fn format_commands(&self) -> String {
        let mut commands = Vec::from_iter(&self.commands);
        let mut text = String::new();
        commands.sort_unstable();
        for (name, cause, clients) in commands {
            let comma = if text.is_empty() { "" } else { ", " };
            // Writing to a String cannot fail.
            let _ = write!(text, "{comma}{name} ({}; from {})", cause.text(), clients.join(", "));
        }
        text
    }
}
