//! One set of permissions: which commands on which keys, channels and databases.

use std::{ops::Range, sync::LazyLock};

use bitflags::bitflags;
use rondache_common::{DATABASES, arguments::Arguments, glob, number};
use rondache_protocol::command::{
    self, AclCategories, ChannelArgs, CommandSpec, DatabaseArgs, Flags, KeyAccess, KeyFinder, for_each_key, numbers,
};

use crate::call::{Call, Denial};

bitflags! {
    /// The rights of a user to keys.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(crate) struct KeyRights: u8 {
        /// May read the keys' values.
        const READ = 1;
        /// May change or remove the keys.
        const WRITE = 1 << 1;
    }
}

impl KeyRights {
    /// The rights that a command needs for a key. A command that only tests whether something exists needs neither.
    #[inline]
    const fn needed_for(access: KeyAccess) -> Self {
        const WRITES: KeyAccess = KeyAccess::INSERT.union(KeyAccess::UPDATE).union(KeyAccess::DELETE);
        let read = if access.contains(KeyAccess::ACCESS) { Self::READ } else { Self::empty() };
        if access.intersects(WRITES) { read.union(Self::WRITE) } else { read }
    }
}

/// Keys that a user may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyPattern {
    pub(crate) rights: KeyRights,
    pub(crate) pattern: Pattern,
}

/// A rule about commands as it was written, for ACL LIST.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CommandRule {
    pub(crate) allows: bool,
    /// `get`, `config|get`, `select|0` or `@read`.
    pub(crate) name: Box<str>,
}

/// Databases that a user may select.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AllowedDatabases {
    All,
    /// Sorted. May contain databases that this node does not have.
    Only(Vec<u32>),
}

/// One set of permissions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Selector {
    /// The commands that the rules allow, by name or by category.
    commands: CommandSet,
    /// Those of `commands` that Redis has, too. They need no check of counterparts.
    redis_commands: CommandSet,
    /// The commands that a rule allows by name, and that no later rule denies.
    pub(crate) named_commands: CommandSet,
    /// Rules such as `+select|0`: a command's bit in `CommandSet`, and a first argument with which it is allowed.
    first_args: Vec<(u16, Box<str>)>,
    /// Whether the rules begin with `+@all`, and not with `-@all`.
    pub(crate) begins_with_all: bool,
    pub(crate) command_rules: Vec<CommandRule>,
    pub(crate) all_keys: bool,
    pub(crate) keys: Vec<KeyPattern>,
    pub(crate) all_channels: bool,
    pub(crate) channels: Vec<Pattern>,
    pub(crate) databases: AllowedDatabases,
}

impl Selector {
    /// A selector that allows no commands and no keys, all databases, and channels only if `all_channels` is set.
    pub(crate) fn new(all_channels: bool) -> Self {
        Self {
            commands: CommandSet::NONE,
            redis_commands: CommandSet::NONE,
            named_commands: CommandSet::NONE,
            first_args: Vec::new(),
            begins_with_all: false,
            command_rules: Vec::new(),
            all_keys: false,
            keys: Vec::new(),
            all_channels,
            channels: Vec::new(),
            databases: AllowedDatabases::All,
        }
    }

    /// Whether the selector allows everything.
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.commands == CommandSet::ALL
            && self.all_keys
            && self.all_channels
            && self.databases == AllowedDatabases::All
    }

    /// Checks a call.
    ///
    /// # Errors
    /// Why the call is denied.
    #[inline]
    pub(crate) fn check(&self, call: &Call<'_>) -> Result<(), Denial> {
        if let AllowedDatabases::Only(allowed) = &self.databases {
            check_databases(allowed, call)?;
        }
        if !self.redis_commands.contains(call.slot) {
            self.check_special_command(call)?;
        }
        if !self.all_keys {
            self.check_keys(call)?;
        }
        if !self.all_channels && call.spec.channels != ChannelArgs::None {
            self.check_channels(call)?;
        }
        Ok(())
    }

    /// Quickly allows a call with one key. `false` is not a denial: [`Selector::check`] must then decide.
    #[inline(always)]
    pub(crate) fn allows_fast_path(&self, index: u16, spec: &CommandSpec, args: &impl Arguments) -> bool {
        let ([only], true, KeyFinder::Specs) = (spec.keys, spec.single_key, spec.finder) else { return false };
        matches!((&self.databases, spec.channels), (AllowedDatabases::All, ChannelArgs::None))
            && self.redis_commands.contains(index)
            && (self.all_keys || self.allows_key(args.get(usize::from(spec.first_key.unsigned_abs())), only.access))
    }

    /// Checks a command that is Rondache's own, or that `commands` lacks.
    #[cold]
    fn check_special_command(&self, call: &Call<'_>) -> Result<(), Denial> {
        if !self.allows_own_command(call) && !self.allows_as_login_or_by_first_arg(call) {
            return Err(Denial::Command);
        }

        let deletes_prefix = call.slot == const { command::index_of("invalidate") };
        if deletes_prefix && !self.writes_all_keys_with_prefix(call.args.get(1)) {
            return Err(Denial::Key(1));
        }
        Ok(())
    }

    /// Rules that were written for Redis cannot deny Rondache's own commands. So a category allows such a command only
    /// together with its counterparts. A rule that names the command was written for Rondache, and is enough.
    fn allows_own_command(&self, call: &Call<'_>) -> bool {
        let counterparts = call.spec.counterparts_of_call(|index| call.args.get(index));

        self.commands.contains(call.slot)
            && (self.named_commands.contains(call.slot) || counterparts.iter().all(|name| self.has_command(name)))
    }

    fn has_command(&self, name: &str) -> bool {
        ResolvedCommand::find(name).is_some_and(|found| self.commands.contains(found.slot))
    }

    fn writes_all_keys_with_prefix(&self, prefix: &[u8]) -> bool {
        let covers = |keys: &KeyPattern| keys.rights.contains(KeyRights::WRITE) && keys.pattern.covers_prefix(prefix);
        self.all_keys || self.keys.iter().any(covers)
    }

    /// Whether a call is allowed although `commands` lacks it: it needs no login (AUTH), or matches a rule such as
    /// `+select|0`.
    #[cold]
    fn allows_as_login_or_by_first_arg(&self, call: &Call<'_>) -> bool {
        let argument = call.args.get(1);
        call.spec.flags.contains(Flags::NO_AUTH)
            || self.first_args.iter().any(|(slot, first)| {
                *slot == call.slot && call.args.len() > 1 && argument.eq_ignore_ascii_case(first.as_bytes())
            })
    }

    #[inline]
    fn check_keys(&self, call: &Call<'_>) -> Result<(), Denial> {
        let spec = call.spec;
        let args = call.args;
        if let ([only], true, KeyFinder::Specs) = (spec.keys, spec.single_key, spec.finder) {
            let index = usize::from(spec.first_key.unsigned_abs());
            let is_allowed = only.access.contains(KeyAccess::NOT_KEY) || self.allows_key(args.get(index), only.access);
            return if is_allowed { Ok(()) } else { Err(Denial::Key(index)) };
        }

        let mut denied = None;
        // Ignore malformed arguments: the handler then returns an error before it uses any key.
        let _ = for_each_key(
            spec,
            args.len(),
            |index| args.get(index),
            |key| {
                if denied.is_none()
                    && !key.access.contains(KeyAccess::NOT_KEY)
                    && !self.allows_key(args.get(key.index), key.access)
                {
                    denied = Some(key.index);
                }
            },
        );
        denied.map_or(Ok(()), |index| Err(Denial::Key(index)))
    }

    #[inline(always)]
    fn allows_key(&self, key: &[u8], access: KeyAccess) -> bool {
        let needed = KeyRights::needed_for(access);
        self.keys.iter().any(|allowed| allowed.rights.contains(needed) && allowed.pattern.matches(key))
    }

    /// Whether every key may be read. SORT needs that for BY and GET patterns, whose keys are not known in advance.
    pub(crate) fn reads_all_keys(&self) -> bool {
        self.all_keys
            || self
                .keys
                .iter()
                .any(|allowed| allowed.rights.contains(KeyRights::READ) && allowed.pattern.matches_everything())
    }

    fn check_channels(&self, call: &Call<'_>) -> Result<(), Denial> {
        let is_pattern = call.spec.channels == ChannelArgs::Patterns;
        let denied =
            call.spec.channels.indexes(call.args.len()).find(|at| !self.allows_channel(call.args.get(*at), is_pattern));
        denied.map_or(Ok(()), |index| Err(Denial::Channel(index)))
    }

    /// Whether a channel may be used. A PSUBSCRIBE pattern must equal an allowed pattern exactly.
    pub(crate) fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.all_channels
            || self.channels.iter().any(|allowed| match is_pattern {
                true => allowed.text().as_bytes() == name,
                false => allowed.matches(name),
            })
    }

    /// Allows or denies all commands, also those of later versions.
    pub(crate) fn set_all_commands(&mut self, allows: bool) {
        self.commands = if allows { CommandSet::ALL } else { CommandSet::NONE };
        self.redis_commands = self.commands.without_own_commands();
        self.named_commands = CommandSet::NONE;
        self.begins_with_all = allows;
        self.first_args.clear();
        self.command_rules.clear();
    }

    /// Allows or denies a category.
    pub(crate) fn set_category(&mut self, category: AclCategories, allows: bool) {
        self.commands.set(command_bits_of(category), allows);
        self.redis_commands = self.commands.without_own_commands();
        self.first_args.retain(|(slot, _)| !command_bits_of(category).any(|of_category| of_category == *slot));
    }

    /// Allows or denies a command with its subcommands, or one subcommand.
    pub(crate) fn set_command(&mut self, named: &ResolvedCommand, allows: bool) {
        self.commands.set(named.bit_indexes(), allows);
        self.redis_commands = self.commands.without_own_commands();
        self.named_commands.set(named.bit_indexes(), allows);
        self.first_args.retain(|(slot, _)| *slot != named.slot);
    }

    /// Allows a command if its first argument is `argument` (case-insensitive), as in `+select|0`.
    pub(crate) fn allow_first_arg(&mut self, named: &ResolvedCommand, argument: &str) {
        let allowed = (named.slot, argument.to_ascii_lowercase().into_boxed_str());
        self.first_args.retain(|known| *known != allowed);
        self.first_args.push(allowed);
    }

    /// Records a rule's text for ACL LIST. It replaces earlier rules about the same command or its subcommands.
    pub(crate) fn record_command_rule(&mut self, name: &str, allows: bool) {
        let name = name.to_ascii_lowercase();
        let is_replaced = |rule: &CommandRule| {
            rule.name.strip_prefix(name.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        };
        self.command_rules.retain(|rule| !is_replaced(rule));
        self.command_rules.push(CommandRule { allows, name: name.into() });
    }
}

/// Checks the databases that a call uses. An invalid database number passes, because the command's handler rejects it.
#[cold]
fn check_databases(allowed: &[u32], call: &Call<'_>) -> Result<(), Denial> {
    let is_allowed = |db: usize| u32::try_from(db).is_ok_and(|db| allowed.binary_search(&db).is_ok());
    if call.spec.databases == DatabaseArgs::All && !(0..DATABASES).all(is_allowed)
        || call.spec.uses_selected_database() && !is_allowed(call.db)
    {
        return Err(Denial::Database(0));
    }

    let mut denied = None;
    call.spec.databases.for_each_index(
        call.args.len(),
        |index| call.args.get(index),
        |index| {
            let db = number::parse_i64(call.args.get(index)).and_then(|db| usize::try_from(db).ok());
            if denied.is_none() && db.is_some_and(|db| db < DATABASES && !is_allowed(db)) {
                denied = Some(index);
            }
        },
    );
    denied.map_or(Ok(()), |index| Err(Denial::Database(index)))
}

/// A glob pattern. Most patterns have the form `prefix*`, and are matched as prefixes, which is much faster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pattern {
    text: Box<str>,
    form: PatternKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PatternKind {
    Literal,
    Prefix,
    Glob,
}

impl Pattern {
    pub(crate) fn new(text: &str) -> Self {
        let form = match text.strip_suffix('*') {
            _ if glob::is_literal(text.as_bytes()) => PatternKind::Literal,
            Some(prefix) if glob::is_literal(prefix.as_bytes()) => PatternKind::Prefix,
            _ => PatternKind::Glob,
        };
        Self { text: text.into(), form }
    }

    /// The pattern as it was written.
    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// Whether the pattern matches every text.
    pub(crate) fn matches_everything(&self) -> bool {
        &*self.text == "*"
    }

    /// Whether the pattern is sure to match every text that begins with `prefix`.
    fn covers_prefix(&self, prefix: &[u8]) -> bool {
        // After an escape, or in a class that is never closed, the last star may be no wildcard.
        let ends_in_wildcard = self
            .text
            .strip_suffix('*')
            .is_some_and(|head| !head.ends_with('\\') && !head.contains("\\]") && head.rfind('[') <= head.rfind(']'));
        ends_in_wildcard && self.matches(prefix)
    }

    #[inline]
    pub(crate) fn matches(&self, text: &[u8]) -> bool {
        let own = self.text.as_bytes();
        match self.form {
            PatternKind::Literal => text == own,
            PatternKind::Prefix => text.starts_with(&own[..own.len() - 1]),
            PatternKind::Glob => glob::matches(own, text, false),
        }
    }
}

/// The number of 64-bit words in a `CommandSet`: room for twice the existing commands and subcommands. A test checks
/// that.
const COMMAND_SET_WORDS: usize = 16;

/// A set of commands and subcommands. Each has one bit, at the index of its counter: see
/// [`numbers::subcommand_counter_index`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CommandSet([u64; COMMAND_SET_WORDS]);

impl CommandSet {
    pub(crate) const ALL: Self = Self([u64::MAX; COMMAND_SET_WORDS]);
    pub(crate) const NONE: Self = Self([0; COMMAND_SET_WORDS]);

    #[inline]
    pub(crate) fn contains(&self, slot: u16) -> bool {
        self.0.get(usize::from(slot / 64)).is_some_and(|word| word & 1 << (slot % 64) != 0)
    }

    fn without_own_commands(&self) -> Self {
        static OWN_COMMANDS: LazyLock<Vec<u16>> = LazyLock::new(|| {
            let specs = command::all().chain(command::all().flat_map(|spec| spec.subcommands));
            (0_u16..).zip(specs).filter(|(_, spec)| spec.counterparts.is_some()).map(|(slot, _)| slot).collect()
        });

        let mut rest = self.clone();
        rest.set(OWN_COMMANDS.iter().copied(), false);
        rest
    }

    pub(crate) fn set(&mut self, slots: impl Iterator<Item = u16>, is_in: bool) {
        for slot in slots {
            let Some(word) = self.0.get_mut(usize::from(slot / 64)) else { continue };
            match is_in {
                true => *word |= 1 << (slot % 64),
                false => *word &= !(1 << (slot % 64)),
            }
        }
    }
}

/// A command or subcommand that a rule names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ResolvedCommand {
    pub(crate) slot: u16,
    /// The bit indexes of the command's subcommands in a `CommandSet`.
    pub(crate) subcommands: Range<u16>,
    /// Whether the rule names a subcommand.
    pub(crate) is_subcommand: bool,
}

impl ResolvedCommand {
    /// Looks up `command` or `command|subcommand` in the command table (case-insensitive).
    pub(crate) fn find(name: &str) -> Option<Self> {
        let (command, subcommand) = name.split_once('|').map_or((name, None), |(name, sub)| (name, Some(sub)));
        let index = command::lookup(command.as_bytes())?;

        match subcommand {
            None => Some(Self {
                slot: index,
                subcommands: numbers::subcommand_counter_indexes(index),
                is_subcommand: false,
            }),
            Some(subcommand) => {
                let (place, _) = command::spec(index).subcommand(subcommand.as_bytes())?;
                let slot = numbers::subcommand_counter_indexes(index).start + place as u16;
                Some(Self { slot, subcommands: 0..0, is_subcommand: true })
            }
        }
    }

    /// The bit indexes of the command and of its subcommands.
    pub(crate) fn bit_indexes(&self) -> impl Iterator<Item = u16> + use<> {
        std::iter::once(self.slot).chain(self.subcommands.clone())
    }
}

/// The ACL category with this name (case-insensitive).
pub fn category(name: &str) -> Option<AclCategories> {
    AclCategories::from_name(&name.to_ascii_uppercase())
}

/// The `CommandSet` bits of an ACL category. If a command is in the category, so are all its subcommands, as in Redis.
pub(crate) fn command_bits_of(category: AclCategories) -> impl Iterator<Item = u16> {
    (0_u16..).zip(command::all()).flat_map(move |(index, spec)| {
        let own = spec.acl.contains(category);
        let subcommands = numbers::subcommand_counter_indexes(index).zip(spec.subcommands);
        let chosen = subcommands.filter(move |(_, sub)| own || sub.acl.contains(category)).map(|(slot, _)| slot);
        own.then_some(index).into_iter().chain(chosen)
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rondache_protocol::command::numbers;

    use super::*;

    proptest! {
        #[test]
        fn every_form_matches_as_the_glob_does(pattern in "[ab*?\\[\\]\\\\]{0,5}", text in "[ab*]{0,5}") {
            let matches = glob::matches(pattern.as_bytes(), text.as_bytes(), false);
            prop_assert_eq!(Pattern::new(&pattern).matches(text.as_bytes()), matches);
        }
    }

    #[test]
    fn every_command_and_subcommand_has_a_bit() {
        assert!(numbers::command_counter_count() * 2 <= COMMAND_SET_WORDS * 64, "{}", numbers::command_counter_count());
    }

    #[test]
    fn names_lead_to_the_counters_of_their_commands() {
        let names: Vec<(usize, String)> = numbers::counter_names().collect();
        for (slot, name) in names {
            let found = ResolvedCommand::find(&name.to_uppercase()).unwrap_or_else(|| panic!("{name}"));
            assert_eq!(usize::from(found.slot), slot, "{name}");
        }
        for unknown in ["", "gets", "config|", "config|gets", "get|key", "get|a|b", "config|get|a"] {
            assert_eq!(ResolvedCommand::find(unknown), None, "{unknown}");
        }
    }

    #[test]
    fn set_holds_what_was_put_in() {
        let mut set = CommandSet::NONE;
        set.set(command_bits_of(AclCategories::HASH), true);
        let has = |set: &CommandSet, name| set.contains(ResolvedCommand::find(name).unwrap().slot);
        assert!(has(&set, "hget") && !has(&set, "get"));
        set.set(ResolvedCommand::find("hget").unwrap().bit_indexes(), false);
        assert!(!has(&set, "hget") && has(&set, "hset"));
        assert!(CommandSet::ALL.contains(5) && !CommandSet::ALL.contains(u16::MAX));
    }
}
