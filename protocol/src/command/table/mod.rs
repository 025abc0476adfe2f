//! The entries, one file per family. Arity, flags, keys, categories and versions are those of Redis 7.2 and Valkey 8,
//! and for hash field expiration those of Redis 7.4 and 8.0.

mod acl;
mod bitmap;
mod client;
mod cluster;
mod connection;
mod expiry;
mod generic;
mod geo;
mod hash;
mod hyperloglog;
mod introspection;
mod list;
mod pubsub;
mod scripting;
mod server;
mod set;
mod shield;
mod stream;
mod string;
mod transaction;
mod zset;

use super::{CommandSpec, Group};

const FAMILIES: [&[CommandSpec]; 18] = [
    string::COMMANDS,
    bitmap::COMMANDS,
    generic::COMMANDS,
    expiry::COMMANDS,
    hash::COMMANDS,
    list::COMMANDS,
    set::COMMANDS,
    zset::COMMANDS,
    hyperloglog::COMMANDS,
    geo::COMMANDS,
    stream::COMMANDS,
    transaction::COMMANDS,
    scripting::COMMANDS,
    pubsub::COMMANDS,
    connection::COMMANDS,
    server::COMMANDS,
    cluster::COMMANDS,
    shield::COMMANDS,
];

/// The number of commands. Indices are below it.
pub const COUNT: usize = count_commands();

const fn count_commands() -> usize {
    let mut count = 0;
    let mut family = 0;
    while family < FAMILIES.len() {
        count += FAMILIES[family].len();
        family += 1;
    }
    count
}

/// All commands, family by family.
pub(super) static COMMANDS: [CommandSpec; COUNT] = concat_families();

const fn concat_families() -> [CommandSpec; COUNT] {
    let mut commands = [CommandSpec::new("", 0, Group::Generic, ""); COUNT];
    let mut filled = 0;
    let mut family = 0;
    while family < FAMILIES.len() {
        let mut index = 0;
        while index < FAMILIES[family].len() {
            commands[filled] = FAMILIES[family][index];
            filled += 1;
            index += 1;
        }
        family += 1;
    }
    commands
}

/// The index of the command with exactly this name.
pub(super) const fn index_of(name: &str) -> u16 {
    let mut before = 0;
    let mut family = 0;
    while family < FAMILIES.len() {
        let mut index = 0;
        while index < FAMILIES[family].len() {
            if bytes_equal(FAMILIES[family][index].name.as_bytes(), name.as_bytes()) {
                return (before + index) as u16;
            }
            index += 1;
        }
        before += FAMILIES[family].len();
        family += 1;
    }

    panic!("no command of that name")
}

/// Compares two byte slices in a `const fn`, where `==` is not available for slices.
const fn bytes_equal(a: &[u8], b: &[u8]) -> bool {
    if a.len() != b.len() {
        return false;
    }
    let mut index = 0;
    while index < a.len() {
        if a[index] != b[index] {
            return false;
        }
        index += 1;
    }
    true
}
