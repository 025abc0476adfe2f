//! Numbers and names of commands and subcommands, as they follow from the command table.

use std::sync::LazyLock;

use crate::command::{self, CommandSpec};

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
pub fn subcommand_counter_index(index: u16, spec: &CommandSpec, name: &[u8]) -> u16 {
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
