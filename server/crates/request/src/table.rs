//! The command or subcommand that a request calls.

use rondache_common::arguments::Arguments;
pub use rondache_protocol::command::numbers::{command_counter_count, counter_names, subcommand_counter_indexes};
use rondache_protocol::command::{self, CommandSpec, numbers::subcommand_counter_index};

use crate::args::Args;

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
    pub fn of(index: u16, args: &(impl Arguments + ?Sized)) -> Self {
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
    pub fn name(self) -> String {
        let spec = command::spec(self.index);
        match self.subcommand.and_then(|subcommand| spec.subcommands.get(usize::from(subcommand))) {
            Some(subcommand) => format!("{}|{}", spec.name, subcommand.name),
            None => spec.name.to_owned(),
        }
    }
}
