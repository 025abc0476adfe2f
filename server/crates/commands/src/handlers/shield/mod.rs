//! The commands of the [shield](rondache_store::shield): its rules, loads with tokens, and INVALIDATE.

mod fetch;
mod invalidate;
pub(crate) mod rules;
#[cfg(test)]
mod tests;
mod waits;

use super::ctx::HandlerList;

/// The handlers of this command family, by command name.
pub(super) const HANDLERS: HandlerList = &[
    ("fetch", fetch::fetch),
    ("fill", fetch::fill),
    ("invalidate", invalidate::invalidate),
    ("release", fetch::release),
    ("shield", rules::shield),
];
