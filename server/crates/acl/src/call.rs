//! A command call as the input of a permission check, and the reasons for denying it.

use std::borrow::Cow;

use rondache_common::arguments::Arguments;
use rondache_protocol::command::{self, CommandSpec, DatabaseArgs, numbers};

/// Denied keys and channels are truncated to this many bytes when they are shown.
const DENIED_NAME_LEN_MAX: usize = 1024;

/// A call of a command.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    /// The command's index in the table.
    index: u16,
    /// The entry of the subcommand, or of the command if it has none.
    pub(crate) spec: &'static CommandSpec,
    /// The bit of this command or subcommand in a `CommandSet`, and the index of its statistics. Not a hash slot.
    pub(crate) slot: u16,
    pub(crate) args: &'a dyn Arguments,
    /// The selected database.
    pub(crate) db: usize,
}

impl<'a> Call<'a> {
    /// A call by a client that has selected `db`.
    #[inline]
    pub fn new(index: u16, args: &'a dyn Arguments, db: usize) -> Self {
        let spec = command::spec(index);
        let slot = index;
        let mut call = Self { index, spec, slot, args, db };
        if !spec.subcommands.is_empty()
            && let Some((place, subcommand)) = spec.subcommand(args.get(1))
        {
            call.spec = subcommand;
            call.slot = numbers::subcommand_counter_indexes(index).start + place as u16;
        }
        call
    }

    /// The command table's entry for the subcommand, or for the command if it has none.
    pub fn spec(&self) -> &'static CommandSpec {
        self.spec
    }

    /// The name, such as `get` or `config|set`.
    pub fn name(&self) -> Cow<'static, str> {
        let name = command::spec(self.index).name;
        match std::ptr::eq(command::spec(self.index), self.spec) {
            true => Cow::Borrowed(name),
            false => Cow::Owned(format!("{name}|{}", self.spec.name)),
        }
    }

    /// The command's index in the table, and its arguments.
    pub fn command(&self) -> (u16, &'a dyn Arguments) {
        (self.index, self.args)
    }
}

/// Why a call is denied. The variants are in the order of the checks. If several ACL selectors deny a call, the denial
/// of the selector that passed the most checks is reported. The `usize` in a variant is the index of the denied
/// argument. `Database(0)` means that the selected database is denied, or that the command uses all databases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denial {
    /// The user may not use a database.
    Database(usize),
    /// The user may not run the command.
    Command,
    /// The user may not use a key in this way.
    Key(usize),
    /// The user may not use a channel.
    Channel(usize),
}

impl Denial {
    /// The denied command, key, channel or database, for ACL LOG.
    pub fn denied_name(self, call: &Call<'_>) -> String {
        match self {
            Self::Command => call.name().into_owned(),
            Self::Database(0) if call.spec.databases == DatabaseArgs::All => call.name().into_owned(),
            Self::Database(0) => call.db.to_string(),
            Self::Database(index) | Self::Key(index) | Self::Channel(index) => {
                let object = call.args.get(index);
                String::from_utf8_lossy(&object[..object.len().min(DENIED_NAME_LEN_MAX)]).into_owned()
            }
        }
    }

    /// The error text for the client. It does not name the denied key or channel.
    pub fn reason(self, user: &str, call: &Call<'_>) -> Cow<'static, str> {
        match self {
            Self::Command => self.detailed_reason(user, call).into(),
            Self::Database(_) => Cow::Borrowed("No permissions to access database"),
            Self::Key(_) => Cow::Borrowed("No permissions to access a key"),
            Self::Channel(_) => Cow::Borrowed("No permissions to access a channel"),
        }
    }

    /// The error text for EXEC, if the user has lost a permission since the commands were queued.
    pub const fn reason_at_exec(self) -> &'static str {
        match self {
            Self::Command => "no permission to execute the command or subcommand",
            Self::Key(_) => "no permission to touch the specified keys",
            Self::Channel(_) => "no permission to access one of the channels used as arguments",
            Self::Database(_) => "no permission to access the database",
        }
    }

    /// The reason including the denied key, channel or database, for ACL DRYRUN.
    pub fn detailed_reason(self, user: &str, call: &Call<'_>) -> String {
        let object = self.denied_name(call);
        match self {
            Self::Command => format!("User {user} has no permissions to run the '{object}' command"),
            Self::Database(0) if call.spec.databases == DatabaseArgs::All => {
                format!("User {user} has no permissions to access all databases")
            }
            Self::Database(_) => format!("User {user} has no permissions to access database {object}"),
            Self::Key(_) => format!("User {user} has no permissions to access the '{object}' key"),
            Self::Channel(_) => format!("User {user} has no permissions to access the '{object}' channel"),
        }
    }
}
