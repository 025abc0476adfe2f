//! Finds out from its keys which node a command must be sent to.

use rondache_protocol::{
    command::{CommandSpec, ConnectionEffect, Merge, Spread, for_each_key},
    slot::{Database, slot_of},
};

use super::Cmd;
use crate::error::RequestError;

/// Which nodes a command must be sent to.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Routing {
    /// The owner of this slot.
    Slot(u16),
    /// Any node, because the command has no keys.
    Any,
    /// Several owners. The command has keys in different slots and can be split.
    Split,
}

/// A command that was split by slots.
pub(crate) struct SplitCommand {
    /// The parts, and for each part the indexes of its keys among all keys.
    pub(crate) parts: Vec<(Cmd, Vec<usize>)>,
    pub(crate) merge: Merge,
    pub(crate) keys: usize,
}

impl Cmd {
    /// Returns the slot of the command's keys in database 0. Returns `None` if it has no keys, or keys in several
    /// slots.
    #[must_use]
    pub fn slot(&self) -> Option<u16> {
        match self.routing(Database::default()) {
            Ok(Routing::Slot(slot)) => Some(slot),
            _ => None,
        }
    }

    #[inline]
    pub(crate) fn routing(&self, db: Database) -> Result<Routing, RequestError> {
        let Some(spec) = self.parent_spec() else {
            return Ok(Routing::Any);
        };
        // The most frequent case: a command with one key at a fixed index.
        if spec.single_key && spec.first_key > 0 {
            let key = self.get(usize::try_from(spec.first_key).unwrap_or(0));
            return key.map(|key| Routing::Slot(db.slot_of(key))).ok_or_else(|| self.invalid_arguments_error());
        }
        self.route_by_all_keys(db, spec)
    }

    fn route_by_all_keys(&self, db: Database, spec: &'static CommandSpec) -> Result<Routing, RequestError> {
        let args: Vec<&[u8]> = self.iter().collect();
        // Use the subcommand's spec if there is one. Its key indexes refer to the full argument list.
        let spec = args.get(1).and_then(|name| spec.subcommand(name)).map_or(spec, |(_, sub)| sub);

        let mut slot = None;
        let mut differ = false;
        let arg = |index: usize| args.get(index).copied().unwrap_or_default();
        for_each_key(spec, args.len(), arg, |key| {
            let found = db.slot_of(arg(key.index));
            differ |= *slot.get_or_insert(found) != found;
        })
        .map_err(|_| self.invalid_arguments_error())?;

        match slot {
            None => Ok(Routing::Any),
            Some(slot) if !differ => Ok(Routing::Slot(slot)),
            Some(_) if reply_merge_rule(spec).is_some() => Ok(Routing::Split),
            Some(_) if matches!(spec.spread, Spread::FirstReady | Spread::SplitCounted(_)) => Ok(Routing::Any),
            Some(_) => Err(RequestError::CrossSlot(String::from_utf8_lossy(self.name()).into_owned())),
        }
    }

    /// Splits a command whose routing is [`Routing::Split`] into one part for each slot.
    pub(crate) fn split(&self) -> Result<SplitCommand, RequestError> {
        let wrong = || self.invalid_arguments_error();
        let spec = self.parent_spec().ok_or_else(wrong)?;
        let merge = reply_merge_rule(spec).ok_or_else(wrong)?;
        let first = usize::try_from(spec.legacy_keys.first).map_err(|_| wrong())?.max(1);
        let step = usize::try_from(spec.legacy_keys.step).map_err(|_| wrong())?.max(1);
        let args: Vec<&[u8]> = self.iter().skip(first).collect();
        if !args.len().is_multiple_of(step) {
            return Err(wrong());
        }

        let mut order: Vec<(u16, usize)> = Vec::with_capacity(args.len() / step);
        for (position, entry) in args.chunks(step).enumerate() {
            order.push((entry.first().map_or(0, |key| slot_of(key)), position));
        }
        // Sort by slot, then by original position, so that the last value still wins if a key occurs twice.
        order.sort_unstable();

        let name = String::from_utf8_lossy(self.name());
        let mut parts: Vec<(Cmd, Vec<usize>)> = Vec::new();
        for run in order.chunk_by(|a, b| a.0 == b.0) {
            let mut cmd = Cmd::new(&name);
            for (_, position) in run {
                args.iter().skip(position * step).take(step).for_each(|arg| cmd.push(arg));
            }
            parts.push((cmd, run.iter().map(|(_, position)| *position).collect()));
        }
        Ok(SplitCommand { parts, merge, keys: order.len() })
    }

    fn invalid_arguments_error(&self) -> RequestError {
        RequestError::Arguments(String::from_utf8_lossy(self.name()).into_owned())
    }

    /// Returns an error for commands that would change the state of a multiplexed connection.
    pub(crate) fn check_safe_on_shared_connection(&self) -> Result<(), RequestError> {
        // Fast path for unknown and single-key commands. No single-key command changes the connection's state. WATCH
        // does, but it counts as a multi-key command.
        if self.parent_spec().is_none_or(|spec| spec.single_key) {
            return Ok(());
        }
        let advice = match self.spec().map_or(ConnectionEffect::None, |spec| spec.connection) {
            ConnectionEffect::None | ConnectionEffect::Probes => return Ok(()),
            ConnectionEffect::Queues
            | ConnectionEffect::Executes
            | ConnectionEffect::Watches
            | ConnectionEffect::Unwatches => "use Client::transaction",
            ConnectionEffect::Subscribes | ConnectionEffect::Monitors => "use Client::subscribe and its kin",
            ConnectionEffect::LogsIn | ConnectionEffect::Selects | ConnectionEffect::Resets => {
                "set it when the client is built"
            }
            ConnectionEffect::Configures => "the client does that itself",
        };
        Err(RequestError::ChangesConnection(String::from_utf8_lossy(self.name()).into_owned(), advice))
    }
}

/// Returns how to combine the replies of a split command, or `None` if the command cannot be split.
fn reply_merge_rule(spec: &CommandSpec) -> Option<Merge> {
    if let Spread::Split(merge) = spec.spread { Some(merge) } else { None }
}
