//! The commands of the [shield](rondache_store::shield): its rules, and loads with tokens.

mod fetch;
pub(crate) mod rules;
#[cfg(test)]
mod tests;

use super::ctx::HandlerList;

/// The family's handlers.
pub(super) const HANDLERS: HandlerList =
    &[("fetch", fetch::fetch), ("fill", fetch::fill), ("release", fetch::release), ("shield", rules::shield)];
