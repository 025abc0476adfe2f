//! Commands that scripts and functions call. Their keys' shards are already locked.

use rondache_protocol::{
    command::Flags,
    resp::writer::{ReplyWriter, RespVersion},
};

use super::{long_replies::StringReplies, timing};
use crate::command::{
    CommandResult,
    args::Args,
    ctx::{Ctx, HashedKeys, Waiting},
    registry::Command,
};

impl Ctx<'_, '_> {
    /// Runs a command, and appends its reply to `out`. The shards of its keys must be locked. It never blocks.
    pub(crate) fn run_nested(
        &mut self,
        command: &Command,
        args: &Args<'_>,
        hashed: HashedKeys<'_>,
        version: RespVersion,
        out: &mut Vec<u8>,
    ) -> CommandResult {
        let (spec, reply_from) = (command.spec, out.len());
        self.ks.circumstances.db = self.session.db;
        let changes_before = self.ks.counts.changes;
        if self.node.hub.has_monitors() {
            self.node.show_nested(self.session, spec, args);
        }
        let mut nested = Ctx {
            reply: ReplyWriter::new(out, version),
            strings: StringReplies(None),
            ks: self.ks,
            session: self.session,
            node: self.node,
            settings: self.settings,
            rng: self.rng,
            stats: self.stats,
            spec,
            hashed,
            blocked: None,
            waiting: Waiting::Scripted,
        };
        let counted_as = timing::slot_of(command.index, spec, args);
        let began = timing::is_timed_nested(self.settings, spec).then(std::time::Instant::now);
        let result = (command.handler)(&mut nested, args);
        if let Some(began) = began {
            let ns = began.elapsed().as_nanos() as u64;
            self.stats.add_time(counted_as, ns, 1, self.settings.latency_tracking);
            timing::tell(self.node, self.settings, nested.session, spec, args, ns);
        }
        self.stats.count_call(counted_as);
        let changed = spec.flags.contains(Flags::WRITE) && result.is_ok() && nested.ks.counts.changes != changes_before;
        nested.conclude(args, changed, reply_from);
        if let Err(error) = &result {
            out.truncate(reply_from);
            self.stats.count_failure(counted_as, error);
        }
        result
    }
}
