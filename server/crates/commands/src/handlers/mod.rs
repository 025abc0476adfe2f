//! The commands, with one module per family.
//!
//! A handler takes a [`Ctx`](ctx::Ctx) and its [`Args`](rondache_request::args::Args), reads or changes the keyspace, and
//! writes its reply. Before it runs, the arity was checked, and the shards of all keys that the command table names were
//! locked.
//!
//! **Rules for handlers**
//!
//! - *Keys.* `ctx.key(args, 1)` returns a key. Use only keys that the command table finds in the arguments, because
//!   only their shards are locked.
//! - *Reads.* `ctx.ks.read_string`, `read_collection::<Set>` and `read` count as accesses. `peek`, `exists`, `kind` and
//!   `deadline` do not. All of them hide expired keys.
//! - *Writes.* `put_string`, `put_object`, `collection_mut`, `collection_or_insert`, `remove`, `set_deadline` and others delete
//!   an expired key first. After removing members, call `ctx.ks.remove_if_empty::<List>(&key)`.
//!   A changed collection is stored when its `CollectionMut` is dropped.
//! - *Events.* After each change call `ctx.notify_changed(&key, EventClass::LIST, "lpush")`. It also aborts transactions that
//!   watch the key, serves blocked clients, and invalidates clients' caches.
//! - *Errors.* All checks come before the first change, so that a failed command changes nothing. If a handler returns
//!   `Err`, what it has written to `ctx.reply` is discarded.
//! - *Effects.* Replicas execute the command itself. If that is not deterministic (relative TTLs, random choices,
//!   floating point), or if it writes to several slots, record the result instead: `ctx.ks.record_effect(&key, &[b"SREM", …])`,
//!   once per slot, with absolute deadlines. `executor/harness.rs` tests effects without a socket.
//! - *Deadlines.* Read a TTL with `Expiry::parse` (`expire_args`), convert it with `ctx.deadline`, and record
//!   that deadline in the effect. If the deadline has passed, call `ctx.delete_as_expired`.
//! - *Blocking.* If there is nothing to return, call `ctx.block(keys, timeout_ms, …)` and return `Ok(())`. The command
//!   runs again from its start when one of the keys changes. Before a blocking command takes an element, it calls
//!   `ctx.must_yield_to_earlier_waiters(&key)`: if other clients wait already, it treats the key as empty.
//! - *Time and randomness* are `ctx.now()` and `ctx.rng`.

pub(crate) mod acl;
pub mod all_slots;
pub(crate) mod bitmap;
pub(crate) mod byte_range;
pub(crate) mod connection;
pub mod ctx;
pub(crate) mod deadline;
pub(crate) mod expire_args;
pub(crate) mod expiry;
pub mod generic;
pub(crate) mod geo;
pub(crate) mod growth;
pub(crate) mod hash;
pub(crate) mod help;
pub(crate) mod hyperloglog;
pub(crate) mod list;
pub mod long_replies;
#[cfg(feature = "testing")]
pub mod next_version;
pub(crate) mod pubsub;
pub mod registry;
pub(crate) mod scan_args;
pub mod scripting;
pub(crate) mod sentinel;
pub mod server;
pub(crate) mod set;
pub(crate) mod shield;
mod sources;
pub(crate) mod stream;
pub(crate) mod string;
pub mod timing;
pub(crate) mod topology;
pub(crate) mod transaction;
pub(crate) mod zset;

use rondache_config::source;
use rondache_request::{args, error::CommandError};

/// The error for an unknown command. It contains the start of the request, as in Redis, and a similar name if there is
/// one.
pub(crate) fn unknown_command_error(args: &args::Args<'_>) -> CommandError {
    const SHOWN_LEN_MAX: usize = 128;
    let cut = |arg: &[u8], len_max: usize| String::from_utf8_lossy(&arg[..arg.len().min(len_max)]).into_owned();
    let name = cut(args.get(0), SHOWN_LEN_MAX);

    let mut shown = String::new();
    for arg in args.from(1) {
        if shown.len() >= SHOWN_LEN_MAX {
            break;
        }
        shown.push_str(&format!("'{}' ", cut(arg, SHOWN_LEN_MAX - shown.len())));
    }

    // A command that `rename-command` has removed must not suggest itself.
    let is_other = |known: &&str| !known.eq_ignore_ascii_case(&name);
    let hint = match name.to_ascii_lowercase().as_str() {
        "sync" | "psync" => "(no server can replicate this one; 'rondache export' copies its keys)".to_owned(),
        _ => source::did_you_mean_hint(&name, rondache_protocol::command::all().map(|spec| spec.name).filter(is_other)),
    };
    CommandError::err(format_args!("unknown command '{name}', with args beginning with: {shown}{}", hint.trim_start()))
}

/// The error for an unknown subcommand, or for one with too many arguments.
pub(crate) fn unknown_subcommand_error(
    spec: &'static rondache_protocol::command::CommandSpec,
    args: &args::Args<'_>,
) -> CommandError {
    let name = args.get(1);
    CommandError::err(format_args!(
        "unknown subcommand '{}'. Try {} HELP.",
        String::from_utf8_lossy(&name[..name.len().min(128)]),
        spec.name.to_uppercase()
    ))
}

/// The subcommand in the second argument, such as `config|get`, after a check of its arity.
///
/// # Errors
/// Unknown subcommand, or wrong number of arguments.
pub(crate) fn resolve_subcommand(
    spec: &'static rondache_protocol::command::CommandSpec,
    args: &args::Args<'_>,
) -> Result<&'static rondache_protocol::command::CommandSpec, CommandError> {
    let Some((_, found)) = spec.subcommand(args.get(1)) else {
        return Err(unknown_subcommand_error(spec, args));
    };
    if !found.accepts_arg_count(args.len()) {
        return Err(CommandError::Arity(format!("{}|{}", spec.name, found.name).into()));
    }
    Ok(found)
}
