//! Says which prefixes lose their collections to eviction, what that breaks, and which `keep` ends it.
//!
//! `CONFIG SET keep` replaces the whole setting. So the members' reports are merged, and give one command.

use std::collections::{BTreeMap, BTreeSet};

use rondache_advice::{AdvisedCommand, show_name};
use serde::{Deserialize, Serialize};

use crate::problems::{Problem, problem};

/// The advised prefixes may have this share of the memory together. At a half, writes to kept keys get `OOM`.
const KEPT_SHARE_MAX: f64 = 0.4;
/// A prefix with a larger share of the memory in strings and hashes may cover cached values, which would fill that half.
const VALUES_SHARE_MAX: f64 = 0.02;

/// The sets, sorted sets, lists and streams that were evicted lately, as one user may see them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Evictions {
    /// By prefix. The empty one stands for keys without a family, and for those that the user may not read.
    pub prefixes: BTreeMap<String, Evicted>,
    /// The setting `keep`. `None`: it has prefixes that the user may not read.
    pub keep: Option<String>,
}

/// The evicted collections with one prefix.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Evicted {
    /// Their types, as TYPE names them.
    pub kinds: BTreeSet<String>,
    /// The prefix's share of a node's memory for keys.
    pub share: f64,
    /// The same for the strings and hashes with the prefix.
    pub values_share: f64,
}

/// Whether `keep` reads the text as this one prefix, and not as several, or as databases.
fn is_word_of_keep(prefix: &str) -> bool {
    prefix.contains(char::is_alphabetic) && !prefix.contains([' ', ','])
}

/// Names the evicted keys, and the harm.
fn describe(prefixes: &[(&String, &Evicted)]) -> String {
    let names = prefixes.iter().map(|(prefix, evicted)| {
        let kinds = Vec::from_iter(evicted.kinds.iter().map(|kind| kind.replace("zset", "sorted set") + "s"));
        let place = if prefix.is_empty() { String::new() } else { format!(" of `{}`", show_name(prefix)) };
        kinds.join(" and ") + &place
    });
    let mut text = format!("eviction has removed {}", Vec::from_iter(names).join(", "));

    let has = |kind: &str| prefixes.iter().any(|(_, evicted)| evicted.kinds.contains(kind));
    if has("set") || has("zset") {
        text += ". If a set is a tag or an index, a flush no longer finds its keys, and they stay stale";
    }
    if has("list") || has("stream") || has("zset") {
        text += ". A queue loses its jobs";
    }
    text
}

impl Evictions {
    /// Adds another member's report. Of two shares the larger one counts, because each node has its own limit.
    pub fn merge(&mut self, other: Self) {
        self.keep = self.keep.take().or(other.keep);

        for (prefix, evicted) in other.prefixes {
            let merged = self.prefixes.entry(prefix).or_default();
            merged.kinds.extend(evicted.kinds);
            merged.share = merged.share.max(evicted.share);
            merged.values_share = merged.values_share.max(evicted.values_share);
        }
    }

    /// One hint for all prefixes that can be kept, and one for each other prefix.
    pub fn hints(&self) -> Vec<Problem> {
        let mut smallest_first = Vec::from_iter(&self.prefixes);
        smallest_first.sort_by(|(_, a), (_, b)| a.share.total_cmp(&b.share));

        let mut hints = Vec::new();
        let mut to_keep = Vec::new();
        let mut kept_share = 0.0;
        for (prefix, evicted) in smallest_first {
            let remedy = if !is_word_of_keep(prefix) {
                "unless they are cached values, name their database or a plain prefix in the setting 'keep'"
            } else if evicted.values_share > VALUES_SHARE_MAX {
                "the prefix also has strings or hashes. If none is a cached value, name it in the setting 'keep'. \
                 Otherwise give the collections a prefix of their own, and keep that"
            } else if prefix.ends_with(char::is_alphanumeric) {
                "the setting 'keep' takes prefixes, so this name would also keep every key that begins with it. Add it \
                 if no cached value ever does. Otherwise give the collections a prefix of their own, and keep that"
            } else if kept_share + evicted.share > KEPT_SHARE_MAX {
                "unless they are cached values, add memory, and then name the prefix in the setting 'keep'. Now they \
                 would hardly fit into the half of maxmemory that kept keys may use"
            } else {
                kept_share += evicted.share;
                to_keep.push((prefix, evicted));
                continue;
            };
            hints.push(problem(describe(&[(prefix, evicted)]), remedy));
        }

        if !to_keep.is_empty() {
            to_keep.sort_by_key(|(prefix, _)| *prefix);
            hints.push(self.hint_to_keep(&to_keep));
        }
        hints
    }

    fn hint_to_keep(&self, prefixes: &[(&String, &Evicted)]) -> Problem {
        const REMEDY: &str = "name them in the setting 'keep', but leave out cached values. Kept keys get OOM beyond half \
            of maxmemory, so they need a TTL or must be emptied. Then delete the values that may have lost their tags";

        let command = self.keep.as_ref().map(|present| {
            let words = present.split_ascii_whitespace().chain(prefixes.iter().map(|(prefix, _)| prefix.as_str()));
            AdvisedCommand::call("CONFIG SET keep", &Vec::from_iter(words).join(" "), "")
        });
        Problem { command, ..problem(describe(prefixes), REMEDY) }
    }
}
