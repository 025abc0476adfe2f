//! Strings: <https://valkey.io/commands/?group=string>.

#[cfg(test)]
mod effect_tests;
mod get;
mod getex;
mod increment;
mod lcs;
mod many;
pub(crate) mod protected;
mod range;
mod set;
mod set_options;

use rondache_store::{key::Key, keyspace::Keyspace, object::WrongType, string::StringRef};

use super::{CommandError, registry::HandlerList};
use crate::config::settings::Settings;

/// The family's handlers.
pub(super) const HANDLERS: HandlerList = &[
    ("append", range::append),
    ("decr", increment::decr),
    ("decrby", increment::decrby),
    ("delex", set::delex),
    ("delifeq", set::delifeq),
    ("get", get::get),
    ("getdel", get::getdel),
    ("getex", getex::getex),
    ("getrange", range::getrange),
    ("getset", set::getset),
    ("incr", increment::incr),
    ("incrby", increment::incrby),
    ("incrbyfloat", increment::incrbyfloat),
    ("increx", increment::increx),
    ("lcs", lcs::lcs),
    ("mget", many::mget),
    ("mset", many::mset),
    ("msetex", many::msetex),
    ("msetnx", many::msetnx),
    ("psetex", set::psetex),
    ("set", set::set),
    ("setex", set::setex),
    ("setnx", set::setnx),
    ("setrange", range::setrange),
    ("strlen", get::strlen),
    ("substr", range::getrange),
];

/// Reads a string before a write, without counting an access. `None` if there is no such key.
///
/// # Errors
/// The key holds a collection.
pub(super) fn peek_string<'k>(ks: &'k Keyspace<'_>, key: &Key<'_>) -> Result<Option<StringRef<'k>>, WrongType> {
    match ks.peek(key) {
        None => Ok(None),
        Some(entry) => entry.value().as_string().map(Some).ok_or(WrongType),
    }
}

/// The sum of an offset (or a length) and a length, after a check of the limit.
///
/// # Errors
/// The string would be longer than `proto-max-bulk-len` allows.
pub(super) fn checked_len(settings: &Settings, offset: usize, len: usize) -> Result<usize, CommandError> {
    offset
        .checked_add(len)
        .filter(|&total| total <= settings.bulk_len_max)
        .ok_or(CommandError::coded("ERR string exceeds maximum allowed size (proto-max-bulk-len)"))
}
