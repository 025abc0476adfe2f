//! The description of one command, and the functions that the table's entries are built with.

use super::flags::{AclCategories, Flags, Group};
use super::keys::{BeginSearch, FindKeys, KeyFinder, KeySpec, XreadOptionIndexes};
use super::scope::{ChannelArgs, DatabaseArgs};
use super::spread::{ConnectionEffect, Merge, Spread};

/// Everything that is known about a command without executing it.
#[derive(Clone, Copy, Debug)]
pub struct CommandSpec {
    /// The name, in lowercase. For a subcommand only the second word.
    pub name: &'static str,
    /// The exact number of arguments, including the name (both words of a subcommand). If negative: the least number.
    pub arity: i16,
    /// The command's flags.
    pub flags: Flags,
    /// Where the command's keys are.
    pub keys: &'static [KeySpec],
    /// Which function finds the command's keys if `keys` is not sufficient.
    pub finder: KeyFinder,
    /// The index of the first key argument, or 0 if there is no key to route by. In a call with `numkeys` 0, such as
    /// `EVAL script 0 arg`, the argument at this index is not a key.
    pub first_key: i16,
    /// Whether [`first_key`](Self::first_key) is always the command's only key.
    pub single_key: bool,
    /// The command's keys in the format of Redis before version 7.
    pub legacy_keys: LegacyKeys,
    /// Which of the command's arguments says how long it may wait.
    pub timeout: TimeoutArg,
    /// Which of the command's arguments must not appear in logs.
    pub secrets: SecretArgs,
    /// Which of the command's arguments are channels.
    pub channels: ChannelArgs,
    /// Which databases the command uses.
    pub databases: DatabaseArgs,
    /// Where the command runs in a cluster.
    pub spread: Spread,
    /// The command's effect on the connection.
    pub connection: ConnectionEffect,
    /// The command's group.
    pub group: Group,
    /// The command's ACL categories.
    pub acl: AclCategories,
    /// For a command that only Rondache has: the commands of Redis with the same effect, such as `config|set`. An ACL or
    /// a `rename-command` that forbids one of them forbids this command, too. `None`: Redis or Valkey has this command.
    pub counterparts: Option<&'static [&'static str]>,
    /// The version of Redis that introduced the command.
    pub since: &'static str,
    /// The command's description, in one sentence.
    pub summary: &'static str,
    /// The command's arguments after the name, such as `key [NX | XX] <score member>…`.
    pub syntax: &'static str,
    /// The command's complexity.
    pub complexity: &'static str,
    /// If the command is deprecated: since which version, and what replaces it.
    pub deprecated: Option<Deprecation>,
    /// The command's subcommands.
    pub subcommands: &'static [CommandSpec],
    /// Hints for clients that spread commands over a cluster.
    pub tips: &'static [&'static str],
}

/// First key, last key and step, as in the reply of `COMMAND`. A negative last key counts from the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LegacyKeys {
    /// Index of the first key; 0 if there is none.
    pub first: i16,
    /// Index of the last key.
    pub last: i16,
    /// Distance between keys.
    pub step: i16,
}

impl LegacyKeys {
    /// The indexes of the keys of a call with `argc` arguments. Empty if the last key would be beyond them.
    pub fn indexes(self, argc: usize) -> impl Iterator<Item = usize> {
        let last = match usize::try_from(self.last) {
            Ok(last) => (last < argc).then_some(last),
            Err(_) => argc.checked_add_signed(isize::from(self.last)),
        };
        let first = usize::try_from(self.first).unwrap_or(0);
        let end = if first == 0 { first } else { last.map_or(first, |last| last + 1) };
        (first..end).step_by(usize::try_from(self.step).unwrap_or(1).max(1))
    }
}

/// The arguments of a command that are passwords, or that name users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretArgs {
    /// No argument is secret.
    None,
    /// All arguments from this index on.
    From(u8),
    /// The two arguments after the option AUTH.
    AfterAuth,
    /// The values of secret settings, such as passwords, in CONFIG SET.
    Settings,
}

/// Where a blocking command's timeout is, and in which unit. 0 means that it waits for ever.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TimeoutArg {
    /// The command never waits.
    #[default]
    None,
    /// In seconds, with fractions, at this argument. A negative index counts from the end.
    Seconds(i16),
    /// In milliseconds, at this argument.
    Millis(i16),
    /// In milliseconds, after the word `BLOCK`. Without it the command does not wait.
    Block,
}

/// A deprecated command's details.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deprecation {
    /// Since which version of Redis.
    pub since: &'static str,
    /// The command to use instead.
    pub replaced_by: &'static str,
}

/// Options that make a write unsafe to repeat, because its result or its reply depends on the key's previous state.
const NON_IDEMPOTENT_OPTIONS: [&[u8]; 12] =
    [b"nx", b"xx", b"gt", b"lt", b"get", b"incr", b"ch", b"fnx", b"fxx", b"ifeq", b"ifne", b"keepttl"];

impl CommandSpec {
    /// Starts an entry: a command without flags, keys or subcommands.
    pub(crate) const fn new(name: &'static str, arity: i16, group: Group, since: &'static str) -> Self {
        Self {
            name,
            arity,
            flags: Flags::empty(),
            keys: &[],
            finder: KeyFinder::Specs,
            first_key: 0,
            single_key: false,
            legacy_keys: LegacyKeys { first: 0, last: 0, step: 0 },
            timeout: TimeoutArg::None,
            secrets: SecretArgs::None,
            channels: ChannelArgs::None,
            databases: DatabaseArgs::Selected,
            spread: Spread::OneSlot,
            connection: ConnectionEffect::None,
            group,
            acl: AclCategories::SLOW,
            counterparts: None,
            since,
            summary: "",
            syntax: "",
            complexity: "",
            deprecated: None,
            subcommands: &[],
            tips: &[],
        }
    }

    /// Marks a command that only Rondache has. Only containers and HELP may have no counterpart.
    pub(crate) const fn counterparts(mut self, names: &'static [&'static str]) -> Self {
        self.counterparts = Some(names);
        self
    }

    /// Sets the flags, and the ACL categories that follow from them.
    pub(crate) const fn flags(mut self, flags: &[Flags]) -> Self {
        self.flags = Flags::union_of(flags);
        self.acl = AclCategories::implied_by(self.flags);
        if self.flags.contains(Flags::ADMIN) {
            self.flags = self.flags.union(Flags::AUDITED);
        }
        self
    }

    /// Adds ACL categories. Call it after [`flags`](Self::flags).
    pub(crate) const fn acl(mut self, categories: &[AclCategories]) -> Self {
        self.acl = self.acl.union(AclCategories::union_of(categories));
        self
    }

    /// Sets the key specs, and the fields that follow from them. Call it after [`flags`](Self::flags).
    pub(crate) const fn keys(mut self, keys: &'static [KeySpec]) -> Self {
        let (legacy_keys, movable) = legacy_keys(keys);
        self.keys = keys;
        self.legacy_keys = legacy_keys;
        if movable {
            self.flags = self.flags.union(Flags::MOVABLEKEYS);
        }

        if let [first, others @ ..] = keys {
            let (position, single) = match (first.begin, first.find) {
                (BeginSearch::Index(at), FindKeys::Range { last, .. }) => (at, last == 0),
                (BeginSearch::Index(at), FindKeys::Count { first, .. }) => (at + first, false),
                _ => (0, false),
            };
            self.first_key = position;
            self.single_key = single && others.is_empty();
        }
        self
    }

    /// Marks a command that runs other commands. Call it after [`flags`](Self::flags), which overwrites all flags.
    pub(crate) const fn runs_commands(mut self) -> Self {
        self.flags = self.flags.union(Flags::RUNS_COMMANDS);
        // As in Valkey, `+@read` allows no script.
        self.acl = self.acl.difference(AclCategories::READ);
        if !self.flags.contains(Flags::READONLY) {
            self.flags = self.flags.union(Flags::WRITE);
        }
        self
    }

    /// Sets the function that finds the keys, if key specs are not sufficient.
    pub(crate) const fn key_finder(mut self, finder: KeyFinder) -> Self {
        self.finder = finder;
        self
    }

    /// Marks a command with subcommands that write. Call it after [`flags`](Self::flags), which overwrites all flags.
    pub(crate) const fn contains_writes(mut self) -> Self {
        self.flags = self.flags.union(Flags::CONTAINS_WRITES).union(Flags::WRITE);
        self
    }

    /// Sets the arguments that must not appear in logs.
    pub(crate) const fn secrets(mut self, secrets: SecretArgs) -> Self {
        self.secrets = secrets;
        self
    }

    /// Sets the argument that is the timeout.
    pub(crate) const fn timeout(mut self, timeout: TimeoutArg) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the arguments that are channels.
    pub(crate) const fn channels(mut self, channels: ChannelArgs) -> Self {
        self.channels = channels;
        self
    }

    /// Sets the databases that the command uses, if that is not just the selected one. Call it after
    /// [`keys`](Self::keys), which overwrites `single_key`.
    pub(crate) const fn databases(mut self, databases: DatabaseArgs) -> Self {
        self.databases = databases;
        // Do not treat it as a single-key command: in the other database the same key name may have another slot.
        self.single_key = false;
        self
    }

    /// Sets where the command runs in a cluster.
    pub(crate) const fn spread(mut self, spread: Spread) -> Self {
        self.spread = spread;
        self
    }

    /// Sets the command's effect on the connection.
    pub(crate) const fn connection(mut self, connection: ConnectionEffect) -> Self {
        self.connection = connection;
        self
    }

    /// Sets the arguments, in the notation of `syntax.rs`.
    pub(crate) const fn syntax(mut self, syntax: &'static str) -> Self {
        self.syntax = syntax;
        self
    }

    /// Sets summary and complexity.
    pub(crate) const fn docs(mut self, summary: &'static str, complexity: &'static str) -> Self {
        self.summary = summary;
        self.complexity = complexity;
        self
    }

    /// Marks the command as deprecated.
    pub(crate) const fn deprecated(mut self, since: &'static str, replaced_by: &'static str) -> Self {
        self.deprecated = Some(Deprecation { since, replaced_by });
        self
    }

    /// Sets the hints for clients.
    pub(crate) const fn tips(mut self, tips: &'static [&'static str]) -> Self {
        self.tips = tips;
        self
    }

    /// Sets the subcommands.
    pub(crate) const fn subcommands(mut self, subcommands: &'static [Self]) -> Self {
        self.subcommands = subcommands;
        let mut index = 0;
        while index < subcommands.len() {
            let is_declared = self.counterparts.is_none() || subcommands[index].counterparts.is_some();
            assert!(is_declared, "a subcommand of Rondache's own command must name its counterparts");

            self.flags = self.flags.union(subcommands[index].flags.intersection(Flags::AUDITED));
            index += 1;
        }
        self
    }

    /// Whether `argc` arguments, including the name, are a valid number for the command.
    #[inline]
    #[must_use]
    pub const fn accepts_arg_count(&self, argc: usize) -> bool {
        let least = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { argc >= least } else { argc == least }
    }

    /// The subcommand with this name, in any case, and its index.
    #[must_use]
    pub fn subcommand(&self, name: &[u8]) -> Option<(usize, &'static Self)> {
        let named = |(_, sub): &(usize, &Self)| sub.name.as_bytes().eq_ignore_ascii_case(name);
        self.subcommands.iter().enumerate().find(named)
    }

    /// The counterparts of one call of the command.
    pub fn counterparts_of_call<'a>(&self, arg: impl Fn(usize) -> &'a [u8]) -> &'static [&'static str] {
        let is_deletion = self.name == "release" && arg(2).eq_ignore_ascii_case(b"all");
        if is_deletion { &["del"] } else { self.counterparts.unwrap_or_default() }
    }

    /// Whether the command deletes keys in all slots, like FLUSHALL and INVALIDATE.
    #[must_use]
    pub const fn is_flush(&self) -> bool {
        matches!(self.spread, Spread::AllSlots(Merge::Flushed))
    }

    /// Whether the entry node runs the command on the whole cluster even for Redis Cluster clients, which usually send
    /// a command to each node themselves. True for WAIT. True for Rondache's own reports, because these clients do not
    /// know to send them to each node. True for flushes, because flushing node by node would miss slots that move
    /// meanwhile.
    #[must_use]
    pub const fn spans_cluster_at_any_port(&self) -> bool {
        matches!(self.spread, Spread::AllSlots(Merge::Flushed) | Spread::AllNodes(Merge::Replicas | Merge::Report))
    }

    /// Whether concurrent identical calls may share one reply: the command reads one key, and its result is not random.
    #[inline]
    #[must_use]
    pub fn can_share_reply(&self) -> bool {
        self.flags.contains(Flags::READONLY)
            && self.single_key
            && !matches!(self.name, "srandmember" | "hrandfield" | "zrandmember" | "fetch")
    }

    /// Whether the command waits until replicas have the connection's writes.
    #[must_use]
    pub const fn waits_for_replicas(&self) -> bool {
        matches!(self.spread, Spread::AllNodes(Merge::Replicas))
    }

    /// Whether the command ends in key-value pairs, and a call with `argc` arguments lacks the last value.
    #[must_use]
    pub const fn has_key_without_value(&self, argc: usize) -> bool {
        matches!(self.legacy_keys, LegacyKeys { first: 1, last: -1, step: 2 }) && argc.is_multiple_of(2)
    }

    /// Whether the command names keys in its arguments.
    #[inline]
    #[must_use]
    pub const fn has_keys(&self) -> bool {
        !self.keys.is_empty()
    }

    /// The index of the argument that says how long a call may wait. `None`: the call does not wait.
    pub fn timeout_index<'a>(&self, argc: usize, arg: impl Fn(usize) -> &'a [u8]) -> Option<usize> {
        let index = match self.timeout {
            TimeoutArg::None => return None,
            TimeoutArg::Seconds(index) | TimeoutArg::Millis(index) => index,
            TimeoutArg::Block => return XreadOptionIndexes::find(argc, &arg).block_at,
        };
        let at = usize::try_from(index).ok().or_else(|| argc.checked_add_signed(isize::from(index)));
        at.filter(|at| *at < argc)
    }

    /// Whether [`legacy_keys`](Self::legacy_keys) finds all keys of any call, and the command uses no others.
    #[must_use]
    pub const fn has_fixed_key_positions(&self) -> bool {
        self.legacy_keys.first > 0
            && matches!(self.finder, KeyFinder::Specs)
            && matches!(self.databases, DatabaseArgs::Selected)
            && !self.flags.contains(Flags::MOVABLEKEYS)
            && !self.flags.contains(Flags::WHOLE_KEYSPACE)
    }

    /// Whether this call is safe to execute twice: the command is [`Flags::IDEMPOTENT`], and has no option such as NX,
    /// XX or GET. A value that is spelled like such an option also gives `false`, which is safe.
    pub fn is_idempotent_call<'a>(&self, argc: usize, arg: impl Fn(usize) -> &'a [u8]) -> bool {
        let is_condition = |index| NON_IDEMPOTENT_OPTIONS.iter().any(|word| arg(index).eq_ignore_ascii_case(word));
        self.flags.contains(Flags::IDEMPOTENT) && (self.flags.contains(Flags::READONLY) || !(2..argc).any(is_condition))
    }
}

/// Merges key specs into one range, as Redis does. The second value is true if the range does not cover all keys.
const fn legacy_keys(keys: &[KeySpec]) -> (LegacyKeys, bool) {
    if let [KeySpec { begin: BeginSearch::Index(at), find: FindKeys::Range { last, step, .. }, .. }] = keys {
        let last = if *last >= 0 { *at + *last } else { *last };
        return (LegacyKeys { first: *at, last, step: *step }, false);
    }

    let mut range = LegacyKeys { first: 0, last: 0, step: 0 };
    let mut movable = false;
    let mut index = 0;
    while index < keys.len() {
        match (keys[index].begin, keys[index].find) {
            // Only plain ranges that follow each other without a gap can be merged.
            (BeginSearch::Index(at), FindKeys::Range { last, step: 1, .. })
                if range.first == 0 || range.last == at - 1 =>
            {
                let first = if range.first == 0 { at } else { range.first };
                let last = if last >= 0 { at + last } else { last };
                range = LegacyKeys { first, last, step: 1 };
            }
            _ => movable = true,
        }
        index += 1;
    }
    (range, movable)
}
