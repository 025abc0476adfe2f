//! The commands that Rondache advises. A node knows what is to be done. Only the tool that shows the advice knows
//! how its user reaches the cluster, so it makes the command line.

use serde::{Deserialize, Serialize};

use crate::quoting::{ESCAPED_FLAG, quote};

/// A command that carries out a piece of advice.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AdvisedCommand {
    /// Sends these words to one node. Their effect is the same at any.
    Call(Vec<String>),
    /// Sends these words to each node.
    CallAll(Vec<String>),
    /// Starts one more node with these flags.
    Join(Vec<String>),
    /// Lets a second node join.
    Admit,
    /// Takes a node out.
    Leave,
    /// Removes dead members.
    Forget {
        /// Their names.
        members: Vec<String>,
        /// Whether the node has no quorum.
        is_forced: bool,
    },
    /// Waits until every slot has its owner and its replicas.
    AwaitHealth,
}

impl AdvisedCommand {
    /// Sends the words of `command`, then `argument` as one word, and then the words of `options`.
    pub fn call(command: &str, argument: &str, options: &str) -> Self {
        Self::Call(command.split(' ').chain([argument]).chain(options.split_whitespace()).map(str::to_owned).collect())
    }

    pub(crate) fn set_maxmemory(mebibytes: u64) -> Self {
        Self::CallAll(["CONFIG", "SET", "maxmemory", &format!("{mebibytes}mb")].map(str::to_owned).into())
    }

    /// The line for any shell. `target` has the flags with which a tool reaches a node and logs in.
    pub fn line(&self, target: &[String]) -> String {
        let (tool, target, arguments): (_, _, &[String]) = match self {
            Self::Call(words) => (" call", target, words),
            Self::CallAll(words) => (" call --all", target, words),
            Self::Join(flags) => ("", &[], flags),
            Self::Admit => (" admit", target, &[]),
            Self::Leave => (" leave", target, &[]),
            Self::Forget { members, is_forced: false } => (" forget", target, members),
            Self::Forget { members, is_forced: true } => (" forget --force", target, members),
            Self::AwaitHealth => (" status --wait", target, &[]),
        };

        // A name must not be taken for one of the tool's flags.
        let looks_like_flag = !matches!(self, Self::Join(_)) && arguments.iter().any(|word| word.starts_with('-'));
        let end_of_flags = looks_like_flag.then(|| "--".to_owned());

        let words = target.iter().chain(&end_of_flags).chain(arguments);
        let rest = words.fold(tool.to_owned(), |line, word| line + " " + &quote(word));
        if rest.contains('\\') { format!("rondache {ESCAPED_FLAG}{rest}") } else { format!("rondache{rest}") }
    }
}
