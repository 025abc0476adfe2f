//! The pub/sub channels and databases that a call uses. Permissions of users depend on them.

use super::{
    flags::{Flags, Group},
    keys::KeyAccess,
    spec::CommandSpec,
};

/// Which arguments are pub/sub channels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ChannelArgs {
    /// No argument is a channel, or the command only unsubscribes, which needs no channel permission.
    #[default]
    None,
    /// The first argument.
    First,
    /// All arguments.
    All,
    /// All arguments, as channel patterns.
    Patterns,
}

impl ChannelArgs {
    /// The indexes of the channels in a call with `argc` arguments.
    #[must_use]
    pub const fn indexes(self, argc: usize) -> std::ops::Range<usize> {
        match self {
            Self::None => 0..0,
            Self::First => 1..2,
            Self::All | Self::Patterns => 1..argc,
        }
    }
}

/// Which databases a command uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DatabaseArgs {
    /// The selected database, if the command uses any.
    #[default]
    Selected,
    /// The databases at these argument indexes, and the selected database if the command has keys.
    At(&'static [usize]),
    /// The selected database, and the database of the `DB` option if there is one.
    Option,
    /// All databases.
    All,
}

impl DatabaseArgs {
    /// Calls `visit` with the index of each argument that is a database.
    pub fn for_each_index<'a>(self, argc: usize, arg: impl Fn(usize) -> &'a [u8], mut visit: impl FnMut(usize)) {
        match self {
            Self::Selected | Self::All => {}
            Self::At(indexes) => indexes.iter().filter(|index| **index < argc).for_each(|index| visit(*index)),
            // Visit every DB option after COPY's two keys. Only the last takes effect, but the ACL must permit all of
            // them.
            Self::Option => {
                let named = |index: &usize| arg(index - 1).eq_ignore_ascii_case(b"db");
                (4..argc).filter(named).for_each(visit);
            }
        }
    }
}

impl CommandSpec {
    /// Whether the command uses the selected database.
    #[must_use]
    pub const fn uses_selected_database(&self) -> bool {
        match self.databases {
            DatabaseArgs::Selected => self.names_keys() || self.flags.intersects(Flags::READONLY.union(Flags::WRITE)),
            DatabaseArgs::At(_) | DatabaseArgs::Option => self.names_keys(),
            DatabaseArgs::All => false,
        }
    }

    /// Whether the command may use keys of the selected database that it does not name.
    #[must_use]
    pub const fn may_use_unnamed_keys(&self) -> bool {
        let walks = self.flags.contains(Flags::WHOLE_KEYSPACE) && !matches!(self.group, Group::Scripting);
        self.flags.contains(Flags::RUNS_COMMANDS) || walks && self.uses_selected_database()
    }

    /// Whether any argument is a key. Shard channels are not.
    const fn names_keys(&self) -> bool {
        matches!(self.keys, [first, ..] if !first.access.contains(KeyAccess::NOT_KEY))
    }
}

#[cfg(test)]
mod tests {
    use crate::command::{lookup, spec};

    /// The databases that a call uses: `*` for all, `.` for the selected one, and the indexes of arguments.
    fn describe_databases_used(line: &str) -> String {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let spec = spec(lookup(words[0]).unwrap());
        if spec.databases == super::DatabaseArgs::All {
            return "*".to_owned();
        }
        let mut found = if spec.uses_selected_database() { ".".to_owned() } else { String::new() };
        spec.databases.for_each_index(words.len(), |index| words[index], |index| found += &index.to_string());
        found
    }

    #[test]
    fn databases_are_found_in_every_form() {
        let cases = [
            ("get k", "."),
            ("dbsize", "."),
            ("flushdb", "."),
            ("flushall", "*"),
            ("select 1", "1"),
            ("swapdb 1 2", "12"),
            ("move k 1", ".2"),
            ("copy a b", "."),
            ("copy db db replace DB 1 db 2", ".57"),
            ("copy a db db 2", ".4"),
            ("ping", ""),
            ("spublish c m", ""),
            ("publish c m", ""),
        ];
        for (line, expected) in cases {
            assert_eq!(describe_databases_used(line), expected, "{line}");
        }
    }

    #[test]
    fn channels_are_found() {
        let cases =
            [("publish", 1..2), ("subscribe", 1..3), ("psubscribe", 1..3), ("unsubscribe", 0..0), ("get", 0..0)];
        for (name, expected) in cases {
            assert_eq!(spec(lookup(name.as_bytes()).unwrap()).channels.indexes(3), expected, "{name}");
        }
    }
}
