//! The shield's rules, which are part of the settings, and their counters. The store applies the rules.

pub mod load;
pub mod rules;
pub mod symptoms;
pub mod tally;
