//! Finds the keys among a command's arguments, and what the command does to each.

use super::spec::CommandSpec;
use bitflags::bitflags;

bitflags! {
    /// The access of a command to a key.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
    pub struct KeyAccess: u16 {
        /// Reads the value and changes it.
        const RW = 1;
        /// Reads the value.
        const RO = 1 << 1;
        /// Overwrites the value without looking at it.
        const OW = 1 << 2;
        /// Removes the key.
        const RM = 1 << 3;
        /// The command returns data from the value, or copies it to another key.
        const ACCESS = 1 << 4;
        /// The value may be replaced or changed.
        const UPDATE = 1 << 5;
        /// Adds to the value without changing what was there.
        const INSERT = 1 << 6;
        /// May remove data from the value.
        const DELETE = 1 << 7;
        /// Not a key, but in the position of one: a shard channel.
        const NOT_KEY = 1 << 8;
        /// The spec may not find all keys.
        const INCOMPLETE = 1 << 9;
        /// The command's options decide which of the access flags apply.
        const VARIABLE_FLAGS = 1 << 10;
    }
}

/// The names of key accesses in `COMMAND` replies.
const REPLY_NAMES: [(KeyAccess, &str); 11] = [
    (KeyAccess::RO, "RO"),
    (KeyAccess::RW, "RW"),
    (KeyAccess::OW, "OW"),
    (KeyAccess::RM, "RM"),
    (KeyAccess::ACCESS, "access"),
    (KeyAccess::UPDATE, "update"),
    (KeyAccess::INSERT, "insert"),
    (KeyAccess::DELETE, "delete"),
    (KeyAccess::NOT_KEY, "not_key"),
    (KeyAccess::INCOMPLETE, "incomplete"),
    (KeyAccess::VARIABLE_FLAGS, "variable_flags"),
];

impl KeyAccess {
    /// The names in `COMMAND INFO` and `COMMAND GETKEYSANDFLAGS`.
    pub fn reply_names(self) -> impl Iterator<Item = &'static str> {
        REPLY_NAMES.into_iter().filter(move |(access, _)| self.contains(*access)).map(|(_, name)| name)
    }

    /// The union of a list of access flags. Unlike `|`, it works in constants.
    #[must_use]
    pub const fn union_of(list: &[Self]) -> Self {
        let mut access = Self::empty();
        let mut index = 0;
        while index < list.len() {
            access = access.union(list[index]);
            index += 1;
        }
        access
    }
}

/// One rule to find keys: where they begin, and how to find the others from there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeySpec {
    /// The command's access to these keys.
    pub access: KeyAccess,
    /// Where the keys begin.
    pub begin: BeginSearch,
    /// How to find the further keys: their number and distance.
    pub find: FindKeys,
}

/// Where the keys of a [`KeySpec`] begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BeginSearch {
    /// At this argument.
    Index(i16),
    /// After the argument `word`. The search for it starts at `start_from` and goes forwards. A negative `start_from`
    /// counts from the end, and the search goes backwards.
    Keyword {
        /// The word, uppercase; arguments match it in any case.
        word: &'static str,
        /// Where the search begins.
        start_from: i16,
    },
    /// No simple rule.
    Unknown,
}

/// How to find the keys of a [`KeySpec`], starting where its `BeginSearch` points.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FindKeys {
    /// A run of keys.
    Range {
        /// The last key: relative to the first, or counted from the last argument (-1) if negative.
        last: i16,
        /// Distance between keys.
        step: i16,
        /// If above 1, only the first 1/`limit` of the range are keys. XREAD has 2: the keys, then as many ids.
        limit: i16,
    },
    /// One of the arguments contains the number of keys.
    Count {
        /// The position of the argument with the number of keys, relative to where `BeginSearch` points.
        count_at: i16,
        /// The position of the first key, relative to where `BeginSearch` points.
        first: i16,
        /// Distance between keys.
        step: i16,
    },
    /// No simple rule.
    Unknown,
}

/// Which function finds a command's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyFinder {
    /// The key specs are sufficient.
    Specs,
    /// SET: its options decide what it does to the key.
    Set,
    /// BITFIELD: its operations decide what it does to the key.
    BitField,
    /// SORT: STORE may be anywhere among the options. Keys that result from BY and GET patterns cannot be known.
    Sort,
    /// GEORADIUS: of several STORE or STOREDIST options, the last one counts.
    GeoRadius,
    /// XREAD and XREADGROUP: their options must be parsed, because a group or a consumer may be named "STREAMS".
    Streams,
}

impl KeySpec {
    const fn range_at(index: i16, last: i16, step: i16, access: &[KeyAccess]) -> Self {
        let find = FindKeys::Range { last, step, limit: 0 };
        Self { access: KeyAccess::union_of(access), begin: BeginSearch::Index(index), find }
    }

    /// The argument at `index`.
    pub(crate) const fn one(index: i16, access: &[KeyAccess]) -> Self {
        Self::range_at(index, 0, 1, access)
    }

    /// Keys that begin at argument `index` and are `step` apart. `last` is the last key's offset from `index`, or
    /// counts from the last argument (-1) if negative.
    pub(crate) const fn range(index: i16, last: i16, step: i16, access: &[KeyAccess]) -> Self {
        Self::range_at(index, last, step, access)
    }

    /// As many keys as the argument at `count_at` says. They follow that argument.
    pub(crate) const fn counted(count_at: i16, access: &[KeyAccess]) -> Self {
        let find = FindKeys::Count { count_at: 0, first: 1, step: 1 };
        Self { access: KeyAccess::union_of(access), begin: BeginSearch::Index(count_at), find }
    }

    /// As [`counted`](Self::counted), with a value after each key.
    pub(crate) const fn counted_pairs(count_at: i16, access: &[KeyAccess]) -> Self {
        Self { find: FindKeys::Count { count_at: 0, first: 1, step: 2 }, ..Self::counted(count_at, access) }
    }

    /// The first half of the arguments after a word. The second half has one value for each key, like the ids of XREAD.
    pub(crate) const fn first_half_after_keyword(word: &'static str, start_from: i16, access: &[KeyAccess]) -> Self {
        let begin = BeginSearch::Keyword { word, start_from };
        Self { access: KeyAccess::union_of(access), begin, find: FindKeys::Range { last: -1, step: 1, limit: 2 } }
    }

    /// The argument after a word.
    pub(crate) const fn after_keyword(word: &'static str, start_from: i16, access: &[KeyAccess]) -> Self {
        let begin = BeginSearch::Keyword { word, start_from };
        Self { access: KeyAccess::union_of(access), begin, find: FindKeys::Range { last: 0, step: 1, limit: 0 } }
    }

    /// At an unknown position.
    pub(crate) const fn unknown(access: &[KeyAccess]) -> Self {
        Self { access: KeyAccess::union_of(access), begin: BeginSearch::Unknown, find: FindKeys::Unknown }
    }
}

/// One key of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyArgument {
    /// The argument's index. The command's name has index 0.
    pub index: usize,
    /// The command's access to the key.
    pub access: KeyAccess,
}

/// The arguments contradict the command's syntax, so its keys cannot be found. Executing the command returns the exact
/// error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Invalid arguments specified for command")]
pub struct KeysError;

/// Finds the keys of a call with `argc` arguments. `arg` returns the argument at an index below `argc`.
///
/// Shard channels are included, with [`KeyAccess::NOT_KEY`].
///
/// # Errors
/// [`KeysError`] if the arguments contradict the command's syntax, for example if a count of keys exceeds the
/// arguments.
pub fn keys_of<'a>(
    spec: &CommandSpec,
    argc: usize,
    arg: impl Fn(usize) -> &'a [u8],
) -> Result<Vec<KeyArgument>, KeysError> {
    let mut keys = Vec::new();
    for_each_key(spec, argc, arg, |key| keys.push(key))?;
    Ok(keys)
}

/// As [`keys_of`], but calls `visit` for each key instead of collecting them.
///
/// # Errors
/// As [`keys_of`]. Some keys may have been visited before.
pub fn for_each_key<'a>(
    spec: &CommandSpec,
    argc: usize,
    arg: impl Fn(usize) -> &'a [u8],
    mut visit: impl FnMut(KeyArgument),
) -> Result<(), KeysError> {
    if !spec.subcommands.is_empty() && argc > 1 {
        return match spec.subcommand(arg(1)) {
            Some((_, subcommand)) => for_each_key(subcommand, argc, arg, visit),
            None => Ok(()),
        };
    }

    match spec.finder {
        // SUNSUBSCRIBE without arguments, or a command without keys.
        KeyFinder::Specs if argc < 2 => Ok(()),
        KeyFinder::Specs => {
            spec.keys.iter().try_for_each(|key_spec| visit_keys_of_spec(key_spec, argc, &arg, &mut visit))
        }
        KeyFinder::Set => visit_first_arg_as_key(argc, set_command_access(argc, &arg), &mut visit),
        KeyFinder::BitField => visit_first_arg_as_key(argc, bitfield_access(argc, &arg), &mut visit),
        KeyFinder::Sort => {
            visit_first_arg_as_key(argc, KeyAccess::RO | KeyAccess::ACCESS, &mut visit)?;
            if let Some(index) = sort_destination(argc, &arg) {
                visit(KeyArgument { index, access: KeyAccess::OW | KeyAccess::UPDATE });
            }
            Ok(())
        }
        KeyFinder::GeoRadius => {
            visit_first_arg_as_key(argc, KeyAccess::RO | KeyAccess::ACCESS, &mut visit)?;
            if let Some(index) = geo_destination(argc, &arg) {
                visit(KeyArgument { index, access: KeyAccess::OW | KeyAccess::UPDATE });
            }
            Ok(())
        }
        KeyFinder::Streams => {
            let first = XreadOptionIndexes::find(argc, &arg).streams_at.ok_or(KeysError)?;
            if !(argc - first).is_multiple_of(2) {
                return Err(KeysError);
            }
            let access = KeyAccess::RO | KeyAccess::ACCESS;
            (first..first + (argc - first) / 2).for_each(|index| visit(KeyArgument { index, access }));
            Ok(())
        }
    }
}

fn visit_first_arg_as_key(
    argc: usize,
    access: KeyAccess,
    visit: &mut impl FnMut(KeyArgument),
) -> Result<(), KeysError> {
    if argc < 2 {
        return Err(KeysError);
    }
    visit(KeyArgument { index: 1, access });
    Ok(())
}

fn visit_keys_of_spec<'a>(
    spec: &KeySpec,
    argc: usize,
    arg: &impl Fn(usize) -> &'a [u8],
    visit: &mut impl FnMut(KeyArgument),
) -> Result<(), KeysError> {
    let begin = match spec.begin {
        BeginSearch::Index(index) => usize::try_from(index).map_err(|_| KeysError)?,
        BeginSearch::Keyword { word, start_from } => match index_after_keyword(word, start_from, argc, arg) {
            Some(index) => index,
            None => return Ok(()),
        },
        BeginSearch::Unknown => return Ok(()),
    };

    let relative = |offset: i16| begin.checked_add_signed(isize::from(offset)).ok_or(KeysError);
    let (first, end, step) = match spec.find {
        FindKeys::Range { last, step, limit } => {
            let last = if last >= 0 {
                relative(last)?
            } else {
                argc.checked_add_signed(isize::from(last)).ok_or(KeysError)?
            };
            if begin == argc && last + 1 == argc {
                // A range that reaches the last argument may be empty, for example PFMERGE's sources. Where it must not
                // be, the arity check refuses the call.
                return Ok(());
            }
            if last < begin || last >= argc {
                return Err(KeysError);
            }

            let span = last - begin + 1;
            let span = if limit > 1 { span / usize::from(limit.unsigned_abs()) } else { span };
            (begin, begin + span, step)
        }
        FindKeys::Count { count_at, first, step } => {
            let count_at = relative(count_at)?;
            let count = if count_at < argc { parse_count(arg(count_at)) } else { None };
            let count = count.ok_or(KeysError)?;
            let first = relative(first)?;
            let span = count.checked_mul(usize::from(step.unsigned_abs())).ok_or(KeysError)?;
            (first, first.checked_add(span).filter(|end| *end <= argc).ok_or(KeysError)?, step)
        }
        FindKeys::Unknown => return Ok(()),
    };

    for index in (first..end).step_by(usize::from(step.unsigned_abs()).max(1)) {
        visit(KeyArgument { index, access: spec.access });
    }
    Ok(())
}

/// A count of keys: a positive decimal number.
fn parse_count(text: &[u8]) -> Option<usize> {
    let count = crate::resp::number::parse_i64(text)?;
    usize::try_from(count).ok().filter(|count| *count > 0)
}

fn index_after_keyword<'a>(
    word: &str,
    start_from: i16,
    argc: usize,
    arg: &impl Fn(usize) -> &'a [u8],
) -> Option<usize> {
    let matches = |index: &usize| arg(*index).eq_ignore_ascii_case(word.as_bytes());
    // If the word is the last argument, no key follows it.
    let last = argc.checked_sub(2)?;
    let found = match usize::try_from(start_from) {
        Ok(start) => (start..=last).find(matches),
        Err(_) => {
            let start = argc.checked_add_signed(isize::from(start_from))?;
            (1..=start.min(last)).rev().find(matches)
        }
    };
    found.map(|index| index + 1)
}

/// SET reads the key only with GET or IFEQ.
fn set_command_access<'a>(argc: usize, arg: &impl Fn(usize) -> &'a [u8]) -> KeyAccess {
    let reads = |index| arg(index).eq_ignore_ascii_case(b"get") || arg(index).eq_ignore_ascii_case(b"ifeq");
    if (3..argc).any(reads) {
        KeyAccess::RW | KeyAccess::ACCESS | KeyAccess::UPDATE
    } else {
        KeyAccess::OW | KeyAccess::UPDATE
    }
}

/// BITFIELD with GET operations only is a read.
fn bitfield_access<'a>(argc: usize, arg: &impl Fn(usize) -> &'a [u8]) -> KeyAccess {
    let mut index = 2;
    while index < argc {
        if !arg(index).eq_ignore_ascii_case(b"get") {
            return KeyAccess::RW | KeyAccess::ACCESS | KeyAccess::UPDATE;
        }
        index += 3;
    }
    KeyAccess::RO | KeyAccess::ACCESS
}

/// The argument after SORT's last STORE.
fn sort_destination<'a>(argc: usize, arg: &impl Fn(usize) -> &'a [u8]) -> Option<usize> {
    let is = |index: usize, word: &[u8]| arg(index).eq_ignore_ascii_case(word);
    let mut destination = None;
    let mut index = 2;
    while index < argc {
        // Each option is skipped together with its values, so that a value "STORE" is not mistaken for the option.
        index += if is(index, b"limit") {
            3
        } else if is(index, b"get") || is(index, b"by") {
            2
        } else if is(index, b"store") && index + 1 < argc {
            destination = Some(index + 1);
            2
        } else {
            1
        };
    }
    destination
}

/// The argument after GEORADIUS's last STORE or STOREDIST. Neither can be before argument 5.
fn geo_destination<'a>(argc: usize, arg: &impl Fn(usize) -> &'a [u8]) -> Option<usize> {
    let mut destination = None;
    let mut index = 5;
    while index + 1 < argc {
        if arg(index).eq_ignore_ascii_case(b"store") || arg(index).eq_ignore_ascii_case(b"storedist") {
            destination = Some(index + 1);
            // The next argument is a key, even if it is named like an option.
            index += 1;
        }
        index += 1;
    }
    destination
}

/// The argument indexes of the BLOCK and STREAMS options of XREAD and XREADGROUP.
#[derive(Debug, Default)]
pub(super) struct XreadOptionIndexes {
    /// The index of the timeout argument, which follows `BLOCK`.
    pub(super) block_at: Option<usize>,
    /// The index of the first key, which follows `STREAMS`.
    streams_at: Option<usize>,
}

impl XreadOptionIndexes {
    pub(super) fn find<'a>(argc: usize, arg: &impl Fn(usize) -> &'a [u8]) -> Self {
        let mut options = Self::default();
        let mut index = 1;
        while index + 1 < argc {
            let word = arg(index);
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            index += if is(b"streams") {
                options.streams_at = Some(index + 1);
                break;
            } else if is(b"block") {
                options.block_at = Some(index + 1);
                2
            } else if is(b"count") {
                2
            } else if is(b"group") {
                3
            } else if is(b"noack") {
                1
            } else {
                break;
            };
        }
        options
    }
}
