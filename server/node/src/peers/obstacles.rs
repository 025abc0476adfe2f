//! Records *obstacles*: commands and scripts that work on a single node, but that a cluster refuses.
//!
//! A single node records them, to answer "can I add a node?". In a cluster they are reported as problems, because many
//! applications swallow the errors.

use std::{collections::BTreeMap, fmt::Write as _};

use parking_lot::Mutex;
use rondache_config::parameters::show_databases;
use rondache_protocol::slot::WholeDatabases;
use rondache_system::clock;

use super::problems::{Problem, SHOW_EVENT_FOR};

/// The maximum number of commands listed per database and remedy, and of clients listed per command.
const NAMED_MAX: usize = 8;
/// Names are cut to this many characters.
const NAME_LEN_MAX: usize = 80;

/// Why a cluster refuses a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// The command's keys are in several slots.
    SeveralSlots,
    /// A script or a SORT uses keys that its arguments do not name.
    UnnamedKeys,
    /// A script or a transaction has a command on all keys of its database.
    AllKeys,
    /// A transaction watches keys of several slots.
    Watch,
    /// The command works only on a single node. A whole database would not help.
    NeedsOneNode,
}

impl Cause {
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

/// The obstacles since the node's start, or since `CONFIG RESETSTAT`. The map's key is the database, and whether the
/// cause is `NeedsOneNode`.
#[derive(Debug, Default)]
pub struct Obstacles(Mutex<BTreeMap<(usize, bool), Group>>);

/// The obstacles of one database that have the same remedy.
#[derive(Debug, Default)]
struct Group {
    /// Each command with its clients. The most recent is last.
    commands: Vec<(String, Cause, Vec<String>)>,
    /// Until when the group is reported as a problem, by the boot clock.
    until_ms: u64,
}

impl Obstacles {
    /// Records a command and its client. If a cluster has really refused it (`is_refused`), also reports a problem.
    pub(crate) fn note(&self, db: usize, (name, cause): (&str, Cause), client: &str, is_refused: bool) {
        let [name, client] = [name, client].map(|text| text.chars().take(NAME_LEN_MAX).collect::<String>());
        let mut groups = self.0.lock();
        let group = groups.entry((db, cause == Cause::NeedsOneNode)).or_default();
        let known = group.commands.iter().position(|known| known.0 == name && known.1 == cause);
        let mut clients = known.map(|at| group.commands.remove(at).2).unwrap_or_default();
        if clients.len() < NAMED_MAX && !clients.contains(&client) {
            clients.push(client);
        }
        group.commands.push((name, cause, clients));
        group.commands.drain(..group.commands.len().saturating_sub(NAMED_MAX));
        if is_refused {
            group.raise(db);
        }
    }

    /// Reports all recorded obstacles as problems. Called when a second node has joined.
    pub fn raise_all(&self) {
        self.0.lock().iter_mut().for_each(|((db, _), group)| group.raise(*db));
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

    /// Returns the problems that a second node would cause, given the whole databases of this single node.
    pub(super) fn before_joining(&self, whole: WholeDatabases) -> Vec<Problem> {
        let groups = self.0.lock();
        let helped = groups.keys().filter(|(_, needs_one_node)| !needs_one_node);
        let wanted =
            show_databases(WholeDatabases::from_bits(helped.fold(whole.bits(), |bits, (db, _)| bits | 1 << db)));
        let describe = |((db, needs_one_node), group): (&(usize, bool), &Group)| Problem {
            what: format!("in database {db} a cluster would refuse {}", group.list()),
            remedy: match needs_one_node {
                true => CHANGE.to_owned(),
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

/// Returns the line that answers "Can I add a node?" for a single node with these obstacles.
#[must_use]
pub fn answer(obstacles: &[Problem]) -> &'static str {
    match obstacles {
        [] => "Can I add a node? Yes: a cluster would accept all commands since this node's start.",
        _ => "Can I add a node? Not yet.",
    }
}

const CHANGE: &str = "change the application: no setting makes this work in a cluster";

impl Group {
    fn raise(&mut self, db: usize) {
        let now_ms = clock::boot_ms();
        if std::mem::replace(&mut self.until_ms, now_ms + SHOW_EVENT_FOR.as_millis() as u64) <= now_ms {
            let Problem { what, remedy } = self.problem(db);
            tracing::warn!("{what}; {remedy}");
        }
    }

    fn problem(&self, db: usize) -> Problem {
        let remedy = match self.commands.first() {
            Some((_, Cause::NeedsOneNode, _)) => CHANGE,
            _ => "let these clients use a whole database (by default 8 to 15), or give their keys a common {tag}",
        };
        Problem { what: format!("in database {db} the cluster refuses {}", self.list()), remedy: remedy.to_owned() }
    }

    fn list(&self) -> String {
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
