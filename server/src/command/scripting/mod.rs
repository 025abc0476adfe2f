//! Commands for scripts and functions: <https://valkey.io/commands/?group=scripting>. [`crate::script`] runs them.

mod function;
mod script;

use rondache_protocol::command::CommandSpec;

use super::{CommandError, CommandResult, args::Args, registry::HandlerList};
use crate::{
    node::Node,
    script::{
        Call, call_function, eval,
        flags::{ScriptFlags, read_first_line},
    },
};

/// The family's handlers.
pub(super) const HANDLERS: HandlerList = &[
    ("eval", |ctx, args| eval(ctx, args, Call { is_by_digest: false, reads_only: false })),
    ("eval_ro", |ctx, args| eval(ctx, args, Call { is_by_digest: false, reads_only: true })),
    ("evalsha", |ctx, args| eval(ctx, args, Call { is_by_digest: true, reads_only: false })),
    ("evalsha_ro", |ctx, args| eval(ctx, args, Call { is_by_digest: true, reads_only: true })),
    ("fcall", |ctx, args| call_function(ctx, args, false)),
    ("fcall_ro", |ctx, args| call_function(ctx, args, true)),
    ("function", function::function),
    ("script", script::script),
];

/// Whether a command runs a script or a function with the flag `no-writes`.
pub(crate) fn declares_no_writes(node: &Node, spec: &CommandSpec, args: &Args<'_>) -> bool {
    let flags = match spec.name {
        "eval" => read_first_line(args.get(1)).ok().map(|(flags, _)| flags),
        "evalsha" => node.scripts.flags_of_script(args.get(1)),
        "fcall" => node.scripts.flags_of_function(args.get(1)),
        _ => None,
    };
    flags.is_some_and(|flags| flags.contains(ScriptFlags::NO_WRITES))
}

/// Checks the option of a FLUSH, ASYNC or SYNC. It has no effect, because there is little to free.
fn check_flush(args: &Args<'_>, refusal: CommandError) -> CommandResult {
    match args.len() {
        2 => Ok(()),
        3 if args.is(2, "sync") || args.is(2, "async") => Ok(()),
        _ => Err(refusal),
    }
}
