//! Which arguments are secrets and must not appear in logs.

use rondache_config::parameters;
use rondache_protocol::command::{CommandSpec, SecretArgs};
use rondache_request::args::Args;

/// The text that replaces a secret.
pub(crate) const REDACTED_PLACEHOLDER: &[u8] = b"(redacted)";

/// Whether the argument at `index` is a secret.
pub(crate) fn is_secret_arg(spec: &CommandSpec, args: &Args<'_>, index: usize) -> bool {
    match spec.subcommand(args.get(1)).map_or(spec.secrets, |(_, subcommand)| subcommand.secrets) {
        SecretArgs::From(first) => index >= usize::from(first),
        SecretArgs::AfterAuth => (index.saturating_sub(2).max(2)..index).any(|before| args.is(before, "auth")),
        SecretArgs::Settings => index >= 3 && index % 2 == 1 && is_secret_parameter(args.get(index - 1)),
        SecretArgs::None => false,
    }
}

/// An unknown name counts as secret: it may be `masterauth`, or a mistyped `requirepass`.
fn is_secret_parameter(name: &[u8]) -> bool {
    parameters::lookup(&String::from_utf8_lossy(name)).is_none_or(|parameter| parameter.is_secret)
}
