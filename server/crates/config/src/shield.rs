//! The shield's rules as text: `page: EARLY 10s LOADS 20 user:`.
//!
//! A rule is a prefix, followed by the options that differ from the defaults, in the words of `SHIELD SET`. Bytes of a
//! prefix that would be ambiguous are written as `\x20`, and the empty prefix as `*`.

use rondache_common::shield::rules::{LAG_MS_MAX, LEASE_MS_MAX, Options, RULES_MAX, Rules};

use crate::sizes;

/// The longest prefix in bytes.
const PREFIX_LEN_MAX: usize = 128;
const DAY_MS: u32 = 24 * 3600 * 1000;

/// The form of an option's value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OptionUnit {
    /// A duration in ms.
    Ms,
    /// A duration in ms, or `auto`.
    MsOrAuto,
    Count,
}

/// An option of a shield rule, such as `LEASE`. In `get` and `set`, `None` stands for `auto`.
struct RuleOption {
    name: &'static str,
    unit: OptionUnit,
    max: u32,
    get: fn(&Options) -> Option<u32>,
    set: fn(&mut Options, Option<u32>),
}

const RULE_OPTIONS: [RuleOption; 7] = [
    RuleOption {
        name: "EARLY",
        unit: OptionUnit::Ms,
        max: DAY_MS,
        get: |o| Some(o.early_ms),
        set: |o, ms| o.early_ms = ms.unwrap_or(0),
    },
    RuleOption {
        name: "WAIT",
        unit: OptionUnit::MsOrAuto,
        max: LEASE_MS_MAX,
        get: |o| o.wait_ms,
        set: |o, ms| o.wait_ms = ms,
    },
    RuleOption {
        name: "LEASE",
        unit: OptionUnit::MsOrAuto,
        max: LEASE_MS_MAX,
        get: |o| o.lease_ms,
        set: |o, ms| o.lease_ms = ms,
    },
    RuleOption {
        name: "STALE",
        unit: OptionUnit::Ms,
        max: DAY_MS,
        get: |o| Some(o.stale_ms),
        set: |o, ms| o.stale_ms = ms.unwrap_or(0),
    },
    RuleOption {
        name: "LOADS",
        unit: OptionUnit::Count,
        max: 1_000_000,
        get: |o| Some(o.loads_max),
        set: |o, max| o.loads_max = max.unwrap_or(0),
    },
    RuleOption {
        name: "JITTER",
        unit: OptionUnit::Count,
        max: 100,
        get: |o| Some(o.jitter_percent.into()),
        set: |o, percent| o.jitter_percent = percent.unwrap_or(0) as u8,
    },
    RuleOption {
        name: "LAG",
        unit: OptionUnit::Ms,
        max: LAG_MS_MAX,
        get: |o| Some(o.lag_ms),
        set: |o, ms| o.lag_ms = ms.unwrap_or(0),
    },
];

fn find_rule_option(word: &str) -> Option<&'static RuleOption> {
    RULE_OPTIONS.iter().find(|field| field.name.eq_ignore_ascii_case(word))
}

/// Sets one option of a rule.
///
/// # Errors
/// There is no such option, or its value is invalid.
pub fn set_option(options: &mut Options, name: &str, value: &str) -> Result<(), String> {
    let field = find_rule_option(name).ok_or_else(|| {
        format!("unknown option '{name}', must be one of {}", RULE_OPTIONS.map(|field| field.name).join(", "))
    })?;

    let parsed = match field.unit {
        OptionUnit::MsOrAuto if value.eq_ignore_ascii_case("auto") => {
            (field.set)(options, None);
            return Ok(());
        }
        OptionUnit::Count => value.parse().ok(),
        _ => sizes::parse_duration_ms(value),
    };

    let parsed = parsed.and_then(|number| u32::try_from(number).ok()).filter(|number| *number <= field.max);
    let number = parsed.ok_or_else(|| match field.unit {
        OptionUnit::Count => format!("{} must be a number from 0 to {}", field.name, field.max),
        _ => {
            format!("{} must be a duration with a unit, such as 500ms or 10s, up to {}s", field.name, field.max / 1000)
        }
    })?;

    (field.set)(options, Some(number));
    Ok(())
}

/// The names and values of all options.
pub fn formatted_options(options: &Options) -> impl Iterator<Item = (&'static str, String)> {
    let options = *options;
    RULE_OPTIONS.iter().map(move |field| (field.name, show_option_value(field, (field.get)(&options))))
}

fn show_option_value(field: &RuleOption, number: Option<u32>) -> String {
    match number {
        None => "auto".to_owned(),
        Some(number) if field.unit == OptionUnit::Count => number.to_string(),
        Some(ms) if ms > 0 && ms.is_multiple_of(1000) => format!("{}s", ms / 1000),
        Some(ms) => format!("{ms}ms"),
    }
}

/// Checks that a prefix was not meant as a pattern, which would match no key.
///
/// # Errors
/// The prefix contains `*`.
pub fn check_no_wildcard(prefix: &[u8]) -> Result<(), String> {
    match prefix.iter().position(|byte| *byte == b'*') {
        Some(at) => Err(format!("a prefix is not a pattern: write \"{}\", without the *", prefix[..at].escape_ascii())),
        None => Ok(()),
    }
}

/// Checks the length of a prefix.
///
/// # Errors
/// The prefix is too long.
pub fn check_prefix_len(prefix: &[u8]) -> Result<(), String> {
    match prefix.len() > PREFIX_LEN_MAX {
        true => Err(format!("a prefix may have {PREFIX_LEN_MAX} bytes at most")),
        false => Ok(()),
    }
}

/// Replaces the rules. A rule keeps its counters if its prefix existed before.
///
/// # Errors
/// There are too many rules.
pub fn rebuild_rules(wanted: Vec<(Box<[u8]>, Options)>, before: &Rules) -> Result<Rules, String> {
    let rules = Rules::new(wanted, before);
    match rules.len() > RULES_MAX {
        true => Err(format!("there may be {RULES_MAX} rules at most")),
        false => Ok(rules),
    }
}

/// Parses rules.
///
/// # Errors
/// The text is invalid. The error says why.
pub(crate) fn read_rules(text: &str, before: &Rules) -> Result<Rules, String> {
    let mut wanted: Vec<(Box<[u8]>, Options)> = Vec::new();
    let mut words = text.split_ascii_whitespace();
    while let Some(word) = words.next() {
        if word == "DOUBT" {
            return Err("there is no option DOUBT any more: LEASE says how long a value in doubt lives".to_owned());
        }
        if find_rule_option(word).is_none() {
            let prefix = read_prefix(word)?;
            check_prefix_len(&prefix)?;
            wanted.push((prefix, Options::default()));
            continue;
        }

        let Some((_, options)) = wanted.last_mut() else {
            return Err(format!("a prefix must stand before '{word}', such as 'page: {word} …'"));
        };
        set_option(options, word, words.next().unwrap_or_default())?;
    }

    rebuild_rules(wanted, before)
}

/// Prints rules.
pub(crate) fn show_rules(rules: &Rules) -> String {
    Vec::from_iter(rules_as_text(rules).map(|(prefix, options)| prefix + &options)).join(" ")
}

/// Each rule as text: its prefix, and its non-default options, such as `" LOADS 20"` with the leading blank.
pub fn rules_as_text(rules: &Rules) -> impl Iterator<Item = (String, String)> {
    rules.iter().map(|rule| (show_prefix(&rule.prefix), show_options(&rule.options)))
}

/// Prints the options that differ from the defaults, each after a blank.
pub fn show_options(options: &Options) -> String {
    let differing = RULE_OPTIONS.iter().filter(|field| (field.get)(options) != (field.get)(&Options::default()));
    differing.map(|field| format!(" {} {}", field.name, show_option_value(field, (field.get)(options)))).collect()
}

/// Returns the rules with the rule for `prefix` set, or deleted if `options` is `None`. `prefix` and `options` are in
/// the notation of `rules_as_text`.
pub fn with_rule(rules: &Rules, prefix: &str, options: Option<&str>) -> Result<Rules, String> {
    let others = rules_as_text(rules).filter(|(other, _)| other != prefix).map(|(prefix, options)| prefix + &options);
    read_rules(&Vec::from_iter(others.chain(options.map(|options| format!("{prefix}{options}")))).join(" "), rules)
}

/// Parses `ttl-jitter-keys`, such as `all except session:`.
pub(crate) fn read_jitter_keys(text: &str) -> Result<Rules, String> {
    let mut wanted = Vec::<(Box<[u8]>, Options)>::new();
    let mut options = Options { lease_ms: Some(0), ..Options::default() };
    for word in text.split_ascii_whitespace() {
        match &*word.to_ascii_lowercase() {
            "except" => options.jitter_percent = 0,
            "all" => wanted.push((Box::default(), options)),
            word if is_reserved(word) || word.contains([',', '\'', '"']) => {
                return Err(format!(
                    "'{word}' is no prefix: write 'all', prefixes with blanks between them, or nothing"
                ));
            }
            _ => wanted.push((read_prefix(word)?, options)),
        }
    }

    let exempts_none = wanted.iter().all(|(_, options)| options.jitter_percent > 0);
    if exempts_none && wanted.len() > 1 && wanted.iter().any(|(prefix, _)| prefix.is_empty()) {
        return Err("'all' needs no further prefix: write 'all except PREFIX' to exempt one".to_owned());
    }
    wanted.iter().try_for_each(|(prefix, _)| check_prefix_len(prefix))?;
    rebuild_rules(wanted, &Rules::default())
}

/// Whether a word is not taken for a prefix in `ttl-jitter-keys`.
fn is_reserved(word: &str) -> bool {
    "all except yes no on off true false none".split(' ').any(|reserved| reserved.eq_ignore_ascii_case(word))
}

/// Prints `ttl-jitter-keys`.
pub fn show_jitter_keys(keys: &Rules) -> String {
    let words = |is_exempt| {
        let rules = keys.iter().filter(move |rule| (rule.options.jitter_percent == 0) == is_exempt);
        rules.map(|rule| match show_prefix(&rule.prefix) {
            _ if rule.prefix.is_empty() => "all".to_owned(),
            word if is_reserved(&word) => format!("\\x{:02x}{}", rule.prefix[0], &word[1..]),
            word => word.replace(',', "\\x2c").replace('\'', "\\x27").replace('"', "\\x22"),
        })
    };
    let except = words(true).next().map(|_| "except".to_owned());
    Vec::from_iter(words(false).chain(except).chain(words(true))).join(" ")
}

/// Parses prefixes with blanks between them.
pub(crate) fn read_prefixes(text: &str) -> Result<Vec<Box<[u8]>>, String> {
    text.split_ascii_whitespace().map(read_prefix).collect()
}

/// Prints prefixes with blanks between them.
pub(crate) fn show_prefixes(prefixes: &[Box<[u8]>]) -> String {
    Vec::from_iter(prefixes.iter().map(|prefix| show_prefix(prefix))).join(" ")
}

fn read_prefix(word: &str) -> Result<Box<[u8]>, String> {
    if word == "*" {
        return Ok(Box::default());
    }
    check_no_wildcard(word.as_bytes())?;

    let mut prefix = Vec::new();
    let mut rest = word;
    while let Some((plain, escaped)) = rest.split_once('\\') {
        prefix.extend_from_slice(plain.as_bytes());
        let byte = escaped.strip_prefix('x').and_then(|hex| u8::from_str_radix(hex.get(..2)?, 16).ok());
        prefix.push(byte.ok_or_else(|| format!("'\\' in '{word}' must be followed by x and two hexadecimal digits"))?);
        rest = &escaped[3..];
    }
    prefix.extend_from_slice(rest.as_bytes());
    Ok(prefix.into())
}

/// Formats a rule's prefix so that it parses back: `*` if it is empty, and `\xNN` for bytes that could be misread.
pub fn show_prefix(prefix: &[u8]) -> String {
    if prefix.is_empty() {
        return "*".to_owned();
    }
    let is_ambiguous =
        std::str::from_utf8(prefix).is_ok_and(|word| find_rule_option(word).is_some() || word == "DOUBT");
    let mut shown = String::new();
    for (index, byte) in prefix.iter().enumerate() {
        match byte {
            b'!'..=b'~' if !(b"\\*".contains(byte) || is_ambiguous && index == 0) => shown.push(char::from(*byte)),
            _ => shown.push_str(&format!("\\x{byte:02x}")),
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(text: &str) -> Result<Rules, String> {
        read_rules(text, &Rules::default())
    }

    #[test]
    fn only_options_that_differ_from_the_defaults_are_shown() {
        let rules = read("user:  early 10s loads 20\npage: WAIT 1s jitter 0 * LEASE 0").unwrap();
        assert_eq!(show_rules(&rules), "* LEASE 0ms page: WAIT 1s JITTER 0 user: LOADS 20");
        assert_eq!(rules.matching_rule(b"page:1").unwrap().options.wait_ms, Some(1000));
    }

    #[test]
    fn refusal_says_what_is_expected() {
        for (text, expected) in [
            ("WAIT 1s", "a prefix must stand before 'WAIT'"),
            ("page: WAIT", "WAIT must be a duration"),
            ("page: LEASE 61s", "up to 60s"),
            ("page: LEASE 5", "with a unit"),
            ("user:*", "write \"user:\", without the *"),
            ("page: JITTER 101", "from 0 to 100"),
            (r"pa\ge:", "two hexadecimal digits"),
            (r"pa\x", "two hexadecimal digits"),
            (r"pa\xé", "two hexadecimal digits"),
        ] {
            let refusal = read(text).map(|_| ()).unwrap_err();
            assert!(refusal.contains(expected), "{text}: {refusal}");
        }

        assert!(read(&"x".repeat(PREFIX_LEN_MAX + 1)).is_err());
        let many: Vec<String> = (0..=RULES_MAX).map(|number| number.to_string()).collect();
        assert!(read(&many.join(" ")).is_err());
    }

    proptest! {
        #[test]
        fn printed_rules_read_as_the_same(
            prefixes in prop::collection::vec(prop_oneof![
                prop::collection::vec(any::<u8>(), 0..6),
                Just(b"wait".to_vec()),
                Just(b"All".to_vec()),
                Just(b"*".to_vec()),
            ], 0..5),
            early_ms in 0_u32..20_000,
        ) {
            let options = Options { early_ms, ..Options::default() };
            let rules = Rules::new(prefixes.into_iter().map(|prefix| (prefix.into(), options)), &Rules::default());

            let again = read(&show_rules(&rules)).unwrap();
            let plain = |rules: &Rules| rules.iter().map(|rule| (rule.prefix.clone(), rule.options)).collect::<Vec<_>>();
            prop_assert_eq!(plain(&again), plain(&rules));

            let named = read_jitter_keys(&format!("except {}", show_jitter_keys(&rules))).unwrap();
            prop_assert!(named.iter().map(|rule| &rule.prefix).eq(rules.iter().map(|rule| &rule.prefix)));
        }
    }
}
