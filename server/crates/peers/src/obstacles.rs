//! Records *obstacles*: commands and scripts that work on a single node, but that a cluster refuses.
//!
//! A single node records them, to answer "can I add a node?". In a cluster they are reported as problems, because many
//! applications swallow the errors.

use std::{collections::BTreeMap, fmt::Write as _};

use parking_lot::Mutex;
use rondache_config::parameters::show_databases;
use rondache_protocol::slot::WholeDatabases;
use rondache_status::problems::Problem;
use rondache_system::clock;

use super::problems::ONE_TIME_PROBLEM_TTL;

/// The most commands that an `ObstacleGroup` lists, and the most clients that it lists for each command.
const LISTED_NAMES_MAX: usize = 8;
/// Recorded names are truncated to this many characters.
const NAME_LEN_MAX: usize = 80;

/// Why a cluster refuses a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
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
}

impl ObstacleCause {
    fn text(self) -> &'static str {
        match self {
            Self::SeveralSlots => "keys of several slots",
            Self::UnnamedKeys => "undeclared keys",
            Self::AllKeys => "all keys in a script or transaction",
            Self::Watch => "WATCH over several slots",
            Self::NeedsOneNode => "needs a single node",
        }
    }
}

/// The commands that a cluster refuses, as seen since the node's start or `CONFIG RESETSTAT`. They are grouped by
/// database and remedy. The `bool` is set for the cause `NeedsOneNode`, for which a whole database is no remedy.
#[derive(Debug, Default)]
pub struct Obstacles(Mutex<BTreeMap<(usize, bool), ObstacleGroup>>);

/// Commands of one database that a cluster refuses, and that have the same remedy.
#[derive(Debug, Default)]
struct ObstacleGroup {
    /// Each command with its clients. The most recent is last.
    commands: Vec<(String, ObstacleCause, Vec<String>)>,
    /// Until when the group is reported as a problem, by the boot clock.
    until_ms: u64,
}

impl Obstacles {
    /// Records a command and its client. `is_refused`: the node is in a cluster, so the command has failed. It is then
    /// also reported as a problem.
    pub fn record(&self, db: usize, (name, cause): (&str, ObstacleCause), client: &str, is_refused: bool) {
        let [name, client] = [name, client].map(|text| text.chars().take(NAME_LEN_MAX).collect::<String>());
        let mut groups = self.0.lock();
        let group = groups.entry((db, cause == ObstacleCause::NeedsOneNode)).or_default();
        let known = group.commands.iter().position(|known| known.0 == name && known.1 == cause);
        let mut clients = known.map(|at| group.commands.remove(at).2).unwrap_or_default();
        if clients.len() < LISTED_NAMES_MAX && !clients.contains(&client) {
            clients.push(client);
        }
        group.commands.push((name, cause, clients));
        group.commands.drain(..group.commands.len().saturating_sub(LISTED_NAMES_MAX));
        if is_refused {
            group.report_as_problem(db);
        }
    }

    /// Reports as problems all recorded commands that a cluster refuses. Called when a second node has joined.
    pub fn report_all_as_problems(&self) {
        self.0.lock().iter_mut().for_each(|((db, _), group)| group.report_as_problem(*db));
    }

    /// Forgets all obstacles.
    pub fn reset(&self) {
        self.0.lock().clear();
    }

    /// Returns a problem for each group of commands that the cluster has refused lately.
    pub(super) fn problems(&self) -> Vec<Problem> {
        let (groups, now_ms) = (self.0.lock(), clock::boot_ms());
        groups.iter().filter(|(_, group)| now_ms < group.until_ms).map(|((db, _), group)| group.problem(*db)).collect()
    }

    /// Returns the problems that adding a second node would cause. `whole` is the present value of `whole-databases`,
    /// which the suggested remedy extends.
    pub(super) fn problems_if_clustered(&self, whole: WholeDatabases) -> Vec<Problem> {
        let groups = self.0.lock();
        let helped = groups.keys().filter(|(_, needs_one_node)| !needs_one_node);
        let wanted =
            show_databases(WholeDatabases::from_bits(helped.fold(whole.bits(), |bits, (db, _)| bits | 1 << db)));
        let describe = |((db, needs_one_node), group): (&(usize, bool), &ObstacleGroup)| Problem {
            what: format!("in database {db} a cluster would refuse {}", group.format_commands()),
            remedy: match needs_one_node {
                true => CHANGE_APPLICATION_REMEDY.to_owned(),
                false => format!(
                    "send SHUTDOWN SAVE, and start this node again with --whole-databases {wanted}. It keeps its keys. \
                     Database {db} then has failover, but must fit into one node, and MOVE cannot leave it. Run your application, \
                     and ask again"
                ),
            },
        };
        groups.iter().map(describe).collect()
    }
}

const CHANGE_APPLICATION_REMEDY: &str = "change the application: no setting makes this work in a cluster";

impl ObstacleGroup {
    fn report_as_problem(&mut self, db: usize) {
        let now_ms = clock::boot_ms();
        if std::mem::replace(&mut self.until_ms, now_ms + ONE_TIME_PROBLEM_TTL.as_millis() as u64) <= now_ms {
            let Problem { what, remedy } = self.problem(db);
            tracing::warn!("{what}; {remedy}");
        }
    }

    fn problem(&self, db: usize) -> Problem {
        let remedy = match self.commands.first() {
            Some((_, ObstacleCause::NeedsOneNode, _)) => CHANGE_APPLICATION_REMEDY,
            _ => "let these clients use a whole database (by default 8 to 15), or give their keys a common {tag}",
        };
        Problem {
            what: format!("in database {db} the cluster refuses {}", self.format_commands()),
            remedy: remedy.to_owned(),
        }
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
