//! The logs of slow commands, of large requests and of large replies. A node logs the commands that it executes.

use std::collections::VecDeque;

use parking_lot::Mutex;
use rondache_config::settings::CommandLogLimits;
use rondache_protocol::command::{CommandSpec, Flags};
use rondache_request::args::Args;
use rondache_system::clock;

use super::redact;

/// The most arguments that are stored. If a command has more, the last stored one is `... (N more arguments)`.
const ARGS_MAX: usize = 32;
/// The number of bytes that are stored of each argument.
const ARG_LEN_MAX: usize = 128;

/// The three logs.
#[derive(Debug, Default)]
pub struct CommandLogs {
    /// Commands whose duration in µs has reached the threshold. This is also the log of SLOWLOG.
    pub slow: CommandLog,
    /// Commands whose request size in bytes has reached the threshold.
    pub large_requests: CommandLog,
    /// Commands whose reply size in bytes has reached the threshold.
    pub large_replies: CommandLog,
}

/// A logged command.
#[derive(Clone, Debug)]
pub struct LoggedCommand {
    /// Counts up from 0 since the start of the node.
    pub id: u64,
    /// When the command was executed (Unix time in seconds).
    pub time_s: u64,
    /// The command's duration or size.
    pub amount: u64,
    /// The command's arguments, shortened.
    pub args: Vec<Vec<u8>>,
    /// The client's address.
    pub client_addr: String,
    /// The client's name.
    pub client_name: String,
}

/// One log. Bound: [`CommandLogLimits::len_max`]. The oldest entry is removed first.
#[derive(Debug, Default)]
pub struct CommandLog {
    /// Guards the entries. Locked only for commands that are logged.
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    next_id: u64,
    /// The latest first.
    entries: VecDeque<LoggedCommand>,
}

impl CommandLog {
    /// Adds a command if its duration or size reaches the threshold. `client` returns its sender's address and name.
    pub fn add_if_over_threshold(
        &self,
        spec: &CommandSpec,
        args: &Args<'_>,
        client: impl FnOnce() -> (String, String),
        amount: u64,
        limits: CommandLogLimits,
    ) {
        if amount < limits.effective_threshold() || spec.flags.contains(Flags::SKIP_SLOWLOG) {
            return;
        }

        let time_s = clock::unix_time().as_secs();
        let args = truncate_and_redact_args(spec, args);
        let (client_addr, client_name) = client();

        let mut inner = self.inner.lock();
        let id = inner.next_id;
        inner.next_id += 1;
        inner.entries.push_front(LoggedCommand { id, time_s, amount, args, client_addr, client_name });
        inner.entries.truncate(limits.len_max);
    }

    /// The latest entries.
    pub fn newest(&self, count: usize) -> Vec<LoggedCommand> {
        self.inner.lock().entries.iter().take(count).cloned().collect()
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.inner.lock().entries.len()
    }

    /// Removes all entries. Their ids are not used again.
    pub fn reset(&self) {
        self.inner.lock().entries.clear();
    }
}

fn truncate_and_redact_args(spec: &CommandSpec, args: &Args<'_>) -> Vec<Vec<u8>> {
    let kept = if args.len() > ARGS_MAX { ARGS_MAX - 1 } else { args.len() };
    let mut out: Vec<Vec<u8>> = (0..kept)
        .map(|index| {
            let whole = |arg: &[u8]| (arg[..arg.len().min(ARG_LEN_MAX)].to_vec(), arg.len());
            let (mut bytes, len) = match args.long_arg_at(index) {
                _ if redact::is_secret_arg(spec, args, index) => whole(redact::REDACTED_PLACEHOLDER),
                // Copy only the start of a long value. Joining all of its pieces would copy megabytes.
                Some(long) => (long.pieces().flatten().take(ARG_LEN_MAX).copied().collect(), long.len()),
                None => whole(args.get(index)),
            };
            if len > ARG_LEN_MAX {
                bytes.extend_from_slice(format!("... ({} more bytes)", len - ARG_LEN_MAX).as_bytes());
            }
            bytes
        })
        .collect();

    if kept < args.len() {
        out.push(format!("... ({} more arguments)", args.len() - kept).into_bytes());
    }
    out
}

#[cfg(test)]
mod tests {
    use rondache_protocol::command;
    use rondache_request::args::OwnedArgs;

    use super::*;

    fn trimmed_text(parts: &[&str]) -> Vec<String> {
        let args = OwnedArgs::from_parts(parts);
        let spec = command::spec(command::lookup(parts[0].as_bytes()).unwrap());
        truncate_and_redact_args(spec, &args.as_args()).into_iter().map(|arg| String::from_utf8(arg).unwrap()).collect()
    }

    #[test]
    fn long_arguments_and_many_are_trimmed() {
        let long = "x".repeat(130);
        assert_eq!(trimmed_text(&["get", &long])[1], format!("{}... (2 more bytes)", "x".repeat(128)));
        let many: Vec<_> = std::iter::once("del").chain(std::iter::repeat_n("k", 39)).collect();
        let kept = trimmed_text(&many);
        assert_eq!((kept.len(), kept[31].as_str()), (32, "... (9 more arguments)"));
    }

    #[test]
    fn passwords_are_left_out() {
        assert_eq!(trimmed_text(&["config", "set", "requirepass", "x", "hz", "1"])[3..], ["(redacted)", "hz", "1"]);
        assert_eq!(trimmed_text(&["auth", "u", "p"])[1..], ["(redacted)", "(redacted)"]);
        assert_eq!(trimmed_text(&["hello", "3", "auth", "u", "p"])[1..], ["3", "auth", "(redacted)", "(redacted)"]);
    }
}
