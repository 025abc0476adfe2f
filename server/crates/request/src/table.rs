//! Numbers and names of commands and subcommands, as they follow from the command table.

use std::sync::LazyLock;

use rondache_protocol::command::{self, CommandSpec};

use crate::args::Args;

/// For each command, the index at which the statistics counters of its subcommands begin. A last entry marks the end.
static SUBCOMMAND_COUNTER_OFFSETS: LazyLock<Box<[u16]>> = LazyLock::new(|| {
    let mut next = command::all().count() as u16;
    let firsts = command::all().map(|spec| {
        let first = next;
        next += spec.subcommands.len() as u16;
        first
    });
    let mut slots: Vec<_> = firsts.collect();
    slots.push(next);
    slots.into()
});

/// The number of statistics counters: one per command and one per subcommand.
#[must_use]
pub fn command_counter_count() -> usize {
    SUBCOMMAND_COUNTER_OFFSETS.last().copied().map_or(0, usize::from)
}

/// The indexes of the counters of a command's subcommands, in their order in the command table.
#[must_use]
pub fn subcommand_counter_indexes(index: u16) -> std::ops::Range<u16> {
    let at = usize::from(index);
    match SUBCOMMAND_COUNTER_OFFSETS.get(at..at + 2) {
        Some([first, next]) => *first..*next,
        _ => 0..0,
    }
}

/// The index of a subcommand's counter, or of the command's counter if there is no such subcommand.
#[must_use]
pub(crate) fn subcommand_counter_index(index: u16, spec: &CommandSpec, name: &[u8]) -> u16 {
    match (spec.subcommand(name), SUBCOMMAND_COUNTER_OFFSETS.get(usize::from(index))) {
        (Some((place, _)), Some(first)) => first + place as u16,
        _ => index,
    }
}

/// The index of every counter, with the full name of its command, such as `config|get`. A command with subcommands has
/// its own counter, too, for calls without a valid subcommand.
pub fn counter_names() -> impl Iterator<Item = (usize, String)> {
    let commands = command::all().enumerate().map(|(index, spec)| (index, spec.name.to_owned()));
    let subcommands = command::all()
        .flat_map(|spec| spec.subcommands.iter().map(|subcommand| format!("{}|{}", spec.name, subcommand.name)));
    let first = command::all().count();
    commands.chain(subcommands.enumerate().map(move |(place, name)| (first + place, name)))
}

/// The index of the statistics counter for a call. A call with a subcommand uses the subcommand's counter.
#[inline]
pub fn counter_index_of(index: u16, spec: &CommandSpec, args: &Args<'_>) -> u16 {
    if spec.subcommands.is_empty() { index } else { subcommand_counter_index(index, spec, args.get(1)) }
}

/// A client's most recent command or subcommand, for CLIENT LIST. It can be packed into a `u64`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastCommand {
    /// Index in the command table.
    pub index: u16,
    /// Index among its subcommands.
    pub subcommand: Option<u16>,
}

impl LastCommand {
    /// The command of a call. `index` is its index in the command table.
    #[must_use]
    pub fn of(index: u16, args: &Args<'_>) -> Self {
        let subcommand = command::spec(index).subcommand(args.get(1)).map(|(subcommand, _)| subcommand as u16);
        Self { index, subcommand }
    }

    /// Packs the command into a `u64`, so that it can be stored in an atomic.
    pub fn pack(self) -> u64 {
        u64::from(self.index) | self.subcommand.map_or(0, |subcommand| (u64::from(subcommand) + 1) << 16)
    }

    /// The reverse of [`LastCommand::pack`]. `u64::MAX` stands for no command.
    pub fn unpack(packed: u64) -> Option<Self> {
        let subcommand = ((packed >> 16) as u16).checked_sub(1);
        (packed != u64::MAX).then_some(Self { index: packed as u16, subcommand })
    }

    /// The name for CLIENT LIST, such as `get` or `client|list`.
    #[must_use]
    pub fn name(self) -> String {
        let spec = command::spec(self.index);
        match self.subcommand.and_then(|subcommand| spec.subcommands.get(usize::from(subcommand))) {
            Some(subcommand) => format!("{}|{}", spec.name, subcommand.name),
            None => spec.name.to_owned(),
        }
    }
}
