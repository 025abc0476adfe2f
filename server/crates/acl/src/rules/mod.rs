//! The rules by which users are described: text to user, and user to text.
//!
//! ```text
//! on #2bb8… ~cache:* %R~user:* resetchannels &news db=0,1 -@all +@read (~* resetchannels -@all +ping)
//! ```
//! A description lists state, password hashes, keys, channels, databases and commands, and then further sets of
//! permissions (selectors) in parentheses. The rules are those of [Redis and Valkey](https://valkey.io/topics/acl/).
//! [`describe`] writes them in this order.

pub mod absent;

use std::fmt::{self, Write as _};

use crate::{
    selector::{
        AllowedDatabases, CommandSet, KeyPattern, KeyRights, Pattern, ResolvedCommand, Selector, category,
        command_bits_of,
    },
    user::{PasswordHash, User},
};

/// Why a rule cannot be applied, in Valkey's words.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    /// There is no such rule, or its text contains blanks.
    #[error("Syntax error")]
    Syntax,
    /// The command, subcommand or category does not exist.
    #[error("Unknown command or category name in ACL")]
    UnknownCommand,
    /// A key pattern has no effect, because all keys are allowed.
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try \
         'resetkeys' to start with an empty list of patterns"
    )]
    AfterAllKeys,
    /// A channel pattern has no effect, because all channels are allowed.
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. Try \
         'resetchannels' to start with an empty list of channels"
    )]
    AfterAllChannels,
    /// The user does not have the password that is to be removed.
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    /// Not a SHA-256 hash.
    #[error("The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters")]
    NoHash,
    /// A rule restricts the first argument of a subcommand, such as `+config|get|port`.
    #[error("Allowing first-arg of a subcommand is not supported")]
    FirstArgOfSubcommand,
    /// A negative or too large number of a database.
    #[error("The provided database ID is out of range")]
    DatabaseOutOfRange,
}

/// Why a list of rules cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RulesError {
    /// A selector has no closing parenthesis.
    #[error("Unmatched parenthesis in acl selector starting at '{0}'.")]
    Unmatched(String),
    /// One rule is wrong.
    #[error("Error in ACL SETUSER modifier '{rule}': {error}")]
    Rule {
        /// The rule's text, which may contain a password.
        rule: String,
        /// Why the rule is invalid.
        error: RuleError,
    },
}

/// Applies rules to a user, one after the other. With `all_channels` a reset user and a new selector may use all
/// channels. After an error some rules may have been applied.
///
/// # Errors
/// The first rule that is wrong.
pub fn apply_rules(user: &mut User, rules: &[&[u8]], all_channels: bool) -> Result<(), RulesError> {
    for rule in join_split_selectors(rules)? {
        apply_user_rule(user, &rule, all_channels)
            .map_err(|error| RulesError::Rule { rule: String::from_utf8_lossy(&rule).into_owned(), error })?;
    }
    Ok(())
}

/// Rejoins each parenthesised selector that was split into several arguments at its spaces.
fn join_split_selectors(rules: &[&[u8]]) -> Result<Vec<Vec<u8>>, RulesError> {
    let mut joined: Vec<Vec<u8>> = Vec::new();
    let mut open: Option<&[u8]> = None;
    for &rule in rules {
        match (open, joined.last_mut()) {
            (Some(_), Some(selector)) => {
                selector.push(b' ');
                selector.extend_from_slice(rule);
            }
            _ => {
                joined.push(rule.to_vec());
                open = rule.starts_with(b"(").then_some(rule);
            }
        }
        if rule.ends_with(b")") {
            open = None;
        }
    }

    match open {
        Some(begin) => Err(RulesError::Unmatched(String::from_utf8_lossy(begin).into_owned())),
        None => Ok(joined),
    }
}

fn apply_user_rule(user: &mut User, rule: &[u8], all_channels: bool) -> Result<(), RuleError> {
    match rule {
        [] => return Ok(()),
        [b'>', password @ ..] => add_password(user, PasswordHash::of(password)),
        [b'#', hash @ ..] => add_password(user, PasswordHash::parse(hash).ok_or(RuleError::NoHash)?),
        [b'<', password @ ..] => remove_password(user, PasswordHash::of(password))?,
        [b'!', hash @ ..] => remove_password(user, PasswordHash::parse(hash).ok_or(RuleError::NoHash)?)?,
        [b'(', inner @ .., b')'] => user.selectors.push(parse_selector(inner, all_channels)?),
        _ => {
            let rule = std::str::from_utf8(rule).map_err(|_| RuleError::Syntax)?;
            match rule.to_ascii_lowercase().as_str() {
                "on" => user.is_on = true,
                "off" => user.is_on = false,
                "nopass" => {
                    user.accepts_any_password = true;
                    user.passwords.clear();
                }
                "resetpass" => {
                    user.accepts_any_password = false;
                    user.passwords.clear();
                }
                "clearselectors" => user.selectors.clear(),
                "reset" => *user = User::new(&user.name, all_channels),
                // Accepted without effect: RESTORE always validates its payload.
                "sanitize-payload" | "skip-sanitize-payload" => {}
                _ => apply_selector_rule(&mut user.root, rule)?,
            }
        }
    }
    Ok(())
}

fn add_password(user: &mut User, hash: PasswordHash) {
    user.accepts_any_password = false;
    if !user.passwords.contains(&hash) {
        user.passwords.push(hash);
    }
}

fn remove_password(user: &mut User, hash: PasswordHash) -> Result<(), RuleError> {
    let at = user.passwords.iter().position(|known| *known == hash).ok_or(RuleError::NoSuchPassword)?;
    user.passwords.remove(at);
    Ok(())
}

fn parse_selector(rules: &[u8], all_channels: bool) -> Result<Selector, RuleError> {
    let rules = std::str::from_utf8(rules).map_err(|_| RuleError::Syntax)?;
    let mut selector = Selector::new(all_channels);
    for rule in rules.split_ascii_whitespace() {
        // Reject a rule that ends in `)`: it would close the selector early when the output of ACL LIST is parsed
        // again.
        if rule.ends_with(')') {
            return Err(RuleError::Syntax);
        }
        apply_selector_rule(&mut selector, rule)?;
    }
    Ok(selector)
}

/// Applies a rule about keys, channels, commands or databases.
fn apply_selector_rule(selector: &mut Selector, rule: &str) -> Result<(), RuleError> {
    match rule.to_ascii_lowercase().as_str() {
        "allkeys" | "~*" => {
            selector.all_keys = true;
            selector.keys = Vec::new();
        }
        "resetkeys" => {
            selector.all_keys = false;
            selector.keys = Vec::new();
        }
        "allchannels" | "&*" => {
            selector.all_channels = true;
            selector.channels = Vec::new();
        }
        "resetchannels" => {
            selector.all_channels = false;
            selector.channels = Vec::new();
        }
        "allcommands" | "+@all" => selector.set_all_commands(true),
        "nocommands" | "-@all" => selector.set_all_commands(false),
        "alldbs" => selector.databases = AllowedDatabases::All,
        "resetdbs" => selector.databases = AllowedDatabases::Only(Vec::new()),
        lower => match (lower.as_bytes(), rule.get(1..)) {
            ([b'~', ..], Some(pattern)) => add_key_pattern(selector, KeyRights::all(), pattern)?,
            ([b'%', ..], Some(rest)) => {
                let (rights, pattern) = rest.split_once('~').unwrap_or((rest, ""));
                add_key_pattern(selector, parse_key_rights(rights)?, pattern)?;
            }
            ([b'&', ..], Some(pattern)) => add_channel_pattern(selector, pattern)?,
            ([b'+', ..], Some(name)) => apply_command_rule(selector, name, true)?,
            ([b'-', ..], Some(name)) => apply_command_rule(selector, name, false)?,
            _ => match lower.strip_prefix("db=") {
                Some(list) => selector.databases = parse_allowed_databases(list)?,
                None => return Err(RuleError::Syntax),
            },
        },
    }
    Ok(())
}

/// Parses the `R`, `W` or `RW` of a rule such as `%RW~key` (case-insensitive).
fn parse_key_rights(text: &str) -> Result<KeyRights, RuleError> {
    let mut rights = KeyRights::empty();
    for letter in text.chars() {
        let right = match letter.to_ascii_uppercase() {
            'R' => KeyRights::READ,
            'W' => KeyRights::WRITE,
            _ => return Err(RuleError::Syntax),
        };
        if rights.contains(right) {
            return Err(RuleError::Syntax);
        }
        rights |= right;
    }

    if rights.is_empty() { Err(RuleError::Syntax) } else { Ok(rights) }
}

/// Whether `text` has no whitespace and no NUL. Only such a name or pattern fits into a space-separated list of rules.
pub(crate) fn is_one_word(text: &str) -> bool {
    !text.contains(|char: char| char.is_ascii_whitespace() || matches!(char, '\0' | '\x0b'))
}

fn add_key_pattern(selector: &mut Selector, rights: KeyRights, pattern: &str) -> Result<(), RuleError> {
    if selector.all_keys {
        return Err(RuleError::AfterAllKeys);
    }
    if !is_one_word(pattern) {
        return Err(RuleError::Syntax);
    }
    match selector.keys.iter_mut().find(|known| known.pattern.text() == pattern) {
        Some(known) => known.rights |= rights,
        None => selector.keys.push(KeyPattern { rights, pattern: Pattern::new(pattern) }),
    }
    if selector.keys.iter().any(|known| known.pattern.matches_everything() && known.rights.is_all()) {
        selector.all_keys = true;
        selector.keys = Vec::new();
    }
    Ok(())
}

fn add_channel_pattern(selector: &mut Selector, pattern: &str) -> Result<(), RuleError> {
    if selector.all_channels {
        return Err(RuleError::AfterAllChannels);
    }
    if !is_one_word(pattern) {
        return Err(RuleError::Syntax);
    }
    if !selector.channels.iter().any(|known| known.text() == pattern) {
        selector.channels.push(Pattern::new(pattern));
    }
    Ok(())
}

fn parse_allowed_databases(list: &str) -> Result<AllowedDatabases, RuleError> {
    let mut databases = Vec::new();
    for number in list.split(',') {
        let is_number = number.strip_prefix('-').unwrap_or(number).bytes().all(|byte| byte.is_ascii_digit());
        if !is_number || number.is_empty() || number == "-" {
            return Err(RuleError::Syntax);
        }
        let db: i32 = number.parse().map_err(|_| RuleError::DatabaseOutOfRange)?;
        databases.push(u32::try_from(db).map_err(|_| RuleError::DatabaseOutOfRange)?);
    }
    databases.sort_unstable();
    databases.dedup();
    Ok(AllowedDatabases::Only(databases))
}

/// Applies a rule such as `+get` or `-@admin`. `name` is the text after the sign.
fn apply_command_rule(selector: &mut Selector, name: &str, allows: bool) -> Result<(), RuleError> {
    if absent::is_unsupported_name(name) {
        // The rule is kept for ACL LIST, and has no other effect.
    } else if let Some(of) = name.strip_prefix('@') {
        selector.set_category(category(of).ok_or(RuleError::UnknownCommand)?, allows);
    } else if let Some(named) = ResolvedCommand::find(name) {
        selector.set_command(&named, allows);
    } else {
        // Handle a rule such as `+select|0`, which allows a command only with this first argument.
        let (command, argument) = name.rsplit_once('|').filter(|_| allows).ok_or(RuleError::UnknownCommand)?;
        let named = ResolvedCommand::find(command).ok_or(RuleError::UnknownCommand)?;
        if named.is_subcommand {
            return Err(RuleError::FirstArgOfSubcommand);
        }
        if argument.is_empty() || !is_one_word(argument) {
            return Err(RuleError::Syntax);
        }
        if !named.subcommands.is_empty() {
            return Err(RuleError::UnknownCommand);
        }

        selector.allow_first_arg(&named, argument);
    }

    selector.record_command_rule(name, allows);
    if name.starts_with('@') {
        selector.named_commands = commands_allowed_by_name(selector);
    }
    Ok(())
}

/// The commands that a rule allows by name, and that no later rule denies. Only the recorded rules count, because other
/// nodes and the ACL file get no others.
fn commands_allowed_by_name(selector: &Selector) -> CommandSet {
    let mut commands = CommandSet::NONE;

    for rule in &selector.command_rules {
        if let Some(named) = ResolvedCommand::find(&rule.name) {
            commands.set(named.bit_indexes(), rule.allows);
        } else if !rule.allows
            && let Some(denied) = rule.name.strip_prefix('@').and_then(category)
        {
            commands.set(command_bits_of(denied), false);
        }
    }
    commands
}

/// Creates a user from rules that are separated by spaces.
///
/// # Errors
/// As [`apply_rules`].
pub fn parse_user(name: &str, rules: &str, all_channels: bool) -> Result<User, RulesError> {
    let mut user = User::new(name, all_channels);
    let rules: Vec<&[u8]> = rules.split_ascii_whitespace().map(str::as_bytes).collect();
    apply_rules(&mut user, &rules, all_channels)?;
    Ok(user)
}

/// The user's flags as rules: `on` or `off`, and `nopass` if it is set.
pub fn flags(user: &User) -> impl Iterator<Item = &'static str> {
    let state = if user.is_on { "on" } else { "off" };
    let nopass = user.accepts_any_password.then_some("nopass");
    [Some(state), nopass].into_iter().flatten()
}

/// The hashes of a user's passwords.
pub fn password_hashes(user: &User) -> impl Iterator<Item = String> {
    user.passwords.iter().map(PasswordHash::to_string)
}

/// The rules that make a new user the same as this one.
pub fn describe(user: &User) -> String {
    let mut text = flags(user).collect::<Vec<_>>().join(" ");
    for hash in &user.passwords {
        push(&mut text, format_args!(" #{hash}"));
    }
    push(&mut text, format_args!(" {}", SelectorDisplay(&user.root)));
    for selector in &user.selectors {
        push(&mut text, format_args!(" ({})", SelectorDisplay(selector)));
    }
    text
}

fn push(text: &mut String, part: fmt::Arguments<'_>) {
    // Writing to a String cannot fail.
    let _ = text.write_fmt(part);
}

/// Displays a selector as its rules.
struct SelectorDisplay<'a>(&'a Selector);

impl fmt::Display for SelectorDisplay<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let facts = SelectorFields::of(self.0);
        if !facts.keys.is_empty() {
            write!(f, "{} ", facts.keys)?;
        }
        if !self.0.all_channels {
            f.write_str("resetchannels ")?;
        }
        if !facts.channels.is_empty() {
            write!(f, "{} ", facts.channels)?;
        }

        match &self.0.databases {
            AllowedDatabases::All => {}
            AllowedDatabases::Only(none) if none.is_empty() => f.write_str("resetdbs ")?,
            AllowedDatabases::Only(_) => write!(f, "{} ", facts.databases)?,
        }
        f.write_str(&facts.commands)
    }
}

/// The fields of a selector in the reply of ACL GETUSER.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelectorFields {
    /// Rules such as `-@all +get`.
    pub commands: String,
    /// Patterns such as `~*` or `~a %R~b`.
    pub keys: String,
    /// Patterns such as `&news`.
    pub channels: String,
    /// `alldbs` or a rule such as `db=0,1`; empty: none.
    pub databases: String,
}

impl SelectorFields {
    /// The fields of the user's main permissions (`User::root`), followed by those of each selector in parentheses.
    pub fn of_user(user: &User) -> impl Iterator<Item = Self> {
        std::iter::once(&user.root).chain(&user.selectors).map(Self::of)
    }

    fn of(selector: &Selector) -> Self {
        let mut commands = if selector.begins_with_all { "+@all" } else { "-@all" }.to_owned();
        for rule in &selector.command_rules {
            push(&mut commands, format_args!(" {}{}", if rule.allows { '+' } else { '-' }, rule.name));
        }

        let keys = selector.keys.iter().map(|known| match known.rights {
            KeyRights::READ => format!("%R~{}", known.pattern.text()),
            KeyRights::WRITE => format!("%W~{}", known.pattern.text()),
            _ => format!("~{}", known.pattern.text()),
        });
        let channels = selector.channels.iter().map(|known| format!("&{}", known.text()));
        let databases = match &selector.databases {
            AllowedDatabases::All => "alldbs".to_owned(),
            AllowedDatabases::Only(none) if none.is_empty() => String::new(),
            AllowedDatabases::Only(some) => {
                format!("db={}", some.iter().map(u32::to_string).collect::<Vec<_>>().join(","))
            }
        };

        Self {
            commands,
            keys: if selector.all_keys { "~*".to_owned() } else { keys.collect::<Vec<_>>().join(" ") },
            channels: if selector.all_channels { "&*".to_owned() } else { channels.collect::<Vec<_>>().join(" ") },
            databases,
        }
    }
}

#[cfg(test)]
mod tests;
