//! Reports executed commands to the logs of large commands, and to the detection of hot keys.
//!
//! Both are behind one comparison of sizes. While hot keys are detected, the size to reach is 0.

use rondache_protocol::command::{CommandSpec, KeyAccess, for_each_key};

use super::{Session, caller::Caller, execute::Executor};
use crate::{command::args::Args, config::settings::Settings};

/// The size of request or reply from which [`Executor::observe`] must be called.
pub(crate) fn observed_bytes_min(settings: &Settings) -> u64 {
    if settings.hot_keys.top_k > 0 { 0 } else { settings.request_log.amount_min().min(settings.reply_log.amount_min()) }
}

impl Executor<'_, '_> {
    #[cold]
    pub(super) fn observe(&mut self, session: &Session, spec: &CommandSpec, args: &Args<'_>, reply_len: usize) {
        if self.caller == Caller::Replication {
            return;
        }
        let (logs, settings) = (&self.node.command_logs, self.settings);
        if args.encoded_len_bound() as u64 >= settings.request_log.amount_min() {
            logs.large_requests.offer(spec, args, &session.client, args.encoded_len() as u64, settings.request_log);
        }
        logs.large_replies.offer(spec, args, &session.client, reply_len as u64, settings.reply_log);
        if settings.hot_keys.top_k > 0 && self.rng.u64(..100) < settings.hot_keys.sampling_percent {
            let arg = |index| args.get(index);
            let _ = for_each_key(spec, args.len(), arg, |key| {
                if !key.access.contains(KeyAccess::NOT_KEY) {
                    self.node.hot_keys.add(session.db, arg(key.index), settings.hot_keys, self.ks.now_ms());
                }
            });
        }
    }
}
