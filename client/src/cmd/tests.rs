//! Tests that each command of the command table has a function, or a listed reason why not.

use rondache_protocol::command::{self, CommandSpec, Group};

const COMMAND_SOURCE_FILES: [&str; 13] = [
    include_str!("bitmaps.rs"),
    include_str!("geo.rs"),
    include_str!("hashes.rs"),
    include_str!("hyperloglog.rs"),
    include_str!("keys.rs"),
    include_str!("lists.rs"),
    include_str!("pubsub.rs"),
    include_str!("scripts.rs"),
    include_str!("server.rs"),
    include_str!("sets.rs"),
    include_str!("sorted_sets.rs"),
    include_str!("streams.rs"),
    include_str!("strings.rs"),
];

/// Command families for which the client has no typed functions, each with the reason.
const FAMILIES_WITHOUT_FUNCTIONS: &[(Group, &str)] = &[
    (Group::Connection, "the client looks after its connections itself"),
    (Group::Cluster, "the client learns the topology itself, and the rest is for operators"),
    (Group::Transactions, "Client::transaction and Client::watch"),
    (Group::Server, "for operators"),
];

const COMMANDS_WITHOUT_FUNCTIONS: &[(&str, &str)] = &[
    ("expire", "expire, in milliseconds"),
    ("expireat", "expire_at, in milliseconds"),
    ("expiretime", "pexpire_time"),
    ("hexpire", "hexpire, in milliseconds"),
    ("hexpireat", "hexpire_at, in milliseconds"),
    ("hexpiretime", "hpexpire_time"),
    ("httl", "hpttl"),
    ("georadius", "geosearch"),
    ("georadiusbymember", "geosearch"),
    ("hscan", "Client::hscan"),
    ("fetch", "Table::get"),
    ("fill", "Table::get"),
    ("release", "Table::get"),
    ("invalidate", "Table::invalidate_all"),
    ("scan", "Client::scan"),
    ("sscan", "Client::sscan"),
    ("zscan", "Client::zscan"),
    ("pfdebug", "for tests of the server"),
    ("pfselftest", "for tests of the server"),
    ("psubscribe", "Client::psubscribe"),
    ("ssubscribe", "Client::ssubscribe"),
    ("subscribe", "Client::subscribe"),
    ("punsubscribe", "Subscription::remove"),
    ("sunsubscribe", "Subscription::remove"),
    ("unsubscribe", "Subscription::remove"),
    ("wait", "it concerns the writes of one connection, and calls share theirs"),
    ("waitaof", "it concerns the writes of one connection, and calls share theirs"),
    ("object refcount", "values are not shared between keys"),
    ("migrate", "nodes move keys themselves"),
    ("xsetid", "for tools that copy streams"),
    ("script debug", "for people at a terminal"),
    ("function stats", "for operators"),
];

/// Whether the source of the typed command functions contains `Cmd::new` for this command.
fn has_function(name: &str, subcommand: Option<&str>) -> bool {
    let built = match subcommand {
        None => format!("Cmd::new(\"{}\")", name.to_uppercase()),
        Some(sub) => format!("Cmd::new(\"{}\").arg(\"{}\")", name.to_uppercase(), sub.to_uppercase()),
    };
    COMMAND_SOURCE_FILES.iter().any(|source| source.contains(&built))
}

fn is_exempt(spec: &CommandSpec, full_name: &str) -> bool {
    spec.deprecated.is_some()
        || full_name.ends_with(" help")
        || FAMILIES_WITHOUT_FUNCTIONS.iter().any(|(group, _)| *group == spec.group)
        || COMMANDS_WITHOUT_FUNCTIONS.iter().any(|(name, _)| *name == full_name)
}

#[test]
fn every_command_has_a_function_or_a_reason_to_have_none() {
    let mut missing = Vec::new();
    for spec in command::all() {
        if spec.subcommands.is_empty() {
            if !has_function(spec.name, None) && !is_exempt(spec, spec.name) {
                missing.push(spec.name.to_owned());
            }
            continue;
        }

        for sub in spec.subcommands {
            let name = format!("{} {}", spec.name, sub.name);
            if !has_function(spec.name, Some(sub.name)) && !is_exempt(sub, &name) {
                missing.push(name);
            }
        }
    }

    assert!(missing.is_empty(), "add a function to a file of client/src/cmd/, or a reason to WITHOUT: {missing:?}");
}

#[test]
fn no_command_has_both_a_function_and_a_reason_to_have_none() {
    let is_both = |&&(name, _): &&(&str, &str)| {
        let (name, sub) = name.split_once(' ').map_or((name, None), |(name, sub)| (name, Some(sub)));
        has_function(name, sub)
    };
    let both: Vec<_> = COMMANDS_WITHOUT_FUNCTIONS.iter().filter(is_both).collect();
    assert!(both.is_empty(), "{both:?}");
}
