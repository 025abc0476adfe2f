//! Commands for HyperLogLogs, which estimate the number of distinct elements in 12 KB, with a standard error of 0.81 %.

use super::commands;
use crate::{Cmd, ToArg, ToArgs};

commands! {
    /// Adds elements, and returns whether the estimate changed.
    pfadd(key: impl ToArg, things: impl ToArgs) -> bool = Cmd::new("PFADD").arg(key).add_args(things);
    /// Returns the estimated number of distinct elements under one key, or under several keys of one slot together.
    pfcount(keys: impl ToArgs) -> u64 = Cmd::new("PFCOUNT").add_args(keys);
    /// Adds the elements of other keys in the same slot to `to`.
    pfmerge(to: impl ToArg, from: impl ToArgs) -> () = Cmd::new("PFMERGE").arg(to).add_args(from);
}
