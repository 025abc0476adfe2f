//! Chooses how a command is executed. Groups the commands of a batch by owner, sends the groups in parallel, and
//! returns the replies in order.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use rondache_protocol::{
    command::{Merge, Spread},
    resp::{decoder::ReplyDecoder, value::Value},
};

use crate::{
    Cmd,
    attempts::{ASKING, Attempts},
    call::{LARGE_REQUEST_BYTES, reply_to_result},
    conn::{Outcome, Payload, refusal_error, request_error},
    error::ClientError,
    inner::Inner,
    join::join_all,
    request::{Purpose, ResendRule, Routing},
    topology::NodeLink,
};

/// A command of a batch.
struct BatchEntry<'a> {
    cmd: &'a Cmd,
    slot: Option<u16>,
    attempts: Attempts,
    /// Whether the current attempt sends ASKING before the command.
    is_asking: bool,
    result: Option<Result<Value, ClientError>>,
}

/// The commands for one node, as indexes in the batch.
struct NodeBatch {
    link: Arc<NodeLink>,
    places: Vec<usize>,
}

impl Inner {
    /// Executes any command.
    pub(crate) async fn execute(
        self: &Arc<Self>,
        cmd: &Cmd,
        started: Instant,
        deadline: Instant,
    ) -> Result<Value, ClientError> {
        self.check_len(cmd)?;
        cmd.check_safe_on_shared_connection()?;
        if cmd.is_blocking() {
            return self.execute_blocking(cmd, started, deadline).await;
        }

        let routing = cmd.routing(self.database())?;
        if matches!(routing, Routing::Slot(_))
            && let Some(value) = self.execute_locally(cmd)
        {
            return reply_to_result(value);
        }

        self.wait_until_ready(deadline).await?;
        match routing {
            Routing::Slot(slot)
                if self.reads_replicas() && cmd.is_read_only() && cmd.purpose == Purpose::Application =>
            {
                Box::pin(self.read_by_policy(cmd, slot, started, deadline)).await
            }
            Routing::Slot(slot) => self.call_with_retries(cmd, Some(slot), started, deadline).await,
            // INVALIDATE or a flush may take minutes, so give it a connection of its own. A multiplexed connection
            // would mistake the long silence for a frozen node, and close.
            Routing::Any
                if deadline - started > self.config.link.silence_max
                    && cmd.spec().is_some_and(|spec| spec.spread == Spread::AllSlots(Merge::Flushed)) =>
            {
                Box::pin(self.execute_blocking(cmd, started, deadline)).await
            }
            Routing::Any => self.call_with_retries(cmd, None, started, deadline).await,
            // Boxed to keep the future of a usual call small.
            Routing::Split => Box::pin(self.execute_split(cmd, started, deadline)).await,
        }
    }

    /// Executes a command on the node in this process. Returns `None` if there is no such node, or if the node did not
    /// execute the command.
    fn execute_locally(&self, cmd: &Cmd) -> Option<Value> {
        let local = self.config.local.as_ref()?;
        // The local executor serves only database 0.
        if self.is_closed() || self.config.link.db != 0 {
            return None;
        }

        let mut request = Vec::new();
        cmd.encode_to(&mut request);
        let mut reply = Vec::new();
        if !local.execute(cmd.name(), &request, &mut reply) {
            return None;
        }

        let decoded = ReplyDecoder::new(self.config.link.limits.clone()).decode(&reply);
        let value = decoded.ok().and_then(|decoded| decoded.value);
        // Turn an incomplete reply into an error. `None` would make the caller send the executed command again.
        Some(
            value.unwrap_or_else(|| Value::Error(bytes::Bytes::from_static(b"ERR the local node gave no whole reply"))),
        )
    }

    /// Executes several commands. Those for the same node are sent together, in their order. Commands that must be
    /// split or that block are executed alone, after the earlier commands and before the later ones.
    pub(crate) async fn execute_batch(
        self: &Arc<Self>,
        cmds: &[Cmd],
        started: Instant,
        mut deadline: Instant,
    ) -> Vec<Result<Value, ClientError>> {
        let mut entries: Vec<BatchEntry<'_>> = Vec::with_capacity(cmds.len());
        let mut alone: Vec<usize> = Vec::new();
        for cmd in cmds {
            let mut entry =
                BatchEntry { cmd, slot: None, attempts: Attempts::default(), is_asking: false, result: None };
            match self.slot_if_batchable(cmd) {
                Ok(Some(slot)) => entry.slot = slot,
                Ok(None) => alone.push(entries.len()),
                Err(error) => entry.result = Some(Err(error)),
            }
            entries.push(entry);
        }

        let mut pending: Vec<usize> = (0..entries.len())
            .filter(|place| !alone.contains(place) && entries.get(*place).is_some_and(|entry| entry.result.is_none()))
            .collect();
        pending.iter().for_each(|_| self.retry_budget.deposit());
        if !pending.is_empty()
            && let Err(error) = self.wait_until_ready(deadline).await
        {
            for place in pending.drain(..) {
                entries[place].result = Some(Err(error.clone()));
            }
        }

        for place in alone.into_iter().chain([entries.len()]) {
            let mut before = Vec::from_iter(pending.drain(..pending.partition_point(|other| *other < place)));
            while !before.is_empty() {
                before = self.send_pending(&mut entries, before, deadline).await;
            }

            if let Some(entry) = entries.get_mut(place) {
                let began = Instant::now();
                entry.result = Some(Box::pin(self.execute(entry.cmd, started, deadline)).await);
                if entry.cmd.is_blocking() {
                    deadline += began.elapsed();
                }
            }
        }

        entries.into_iter().map(|entry| entry.result.unwrap_or(Err(ClientError::Closed))).collect()
    }

    /// Returns the slot of a command, or `Some(None)` if it has no keys. Returns `None` if the command must be executed
    /// separately.
    fn slot_if_batchable(&self, cmd: &Cmd) -> Result<Option<Option<u16>>, ClientError> {
        self.check_len(cmd)?;
        cmd.check_safe_on_shared_connection()?;
        if cmd.is_blocking() {
            return Ok(None);
        }
        Ok(match cmd.routing(self.database())? {
            Routing::Slot(slot) => Some(Some(slot)),
            Routing::Any => Some(None),
            Routing::Split => None,
        })
    }

    /// Sends the pending commands, and returns those that must be sent again.
    async fn send_pending(&self, entries: &mut [BatchEntry<'_>], pending: Vec<usize>, deadline: Instant) -> Vec<usize> {
        let groups = self.group_by_node(entries, &pending);
        let now = Instant::now();
        let until = deadline.min(now + self.config.attempt_timeout);
        let sent = groups.iter().map(|group| {
            let batch = || group.places.iter().filter_map(|place| entries.get(*place));
            let cmds: Vec<&Cmd> =
                batch().flat_map(|entry| entry.is_asking.then(|| &*ASKING).into_iter().chain([entry.cmd])).collect();

            // `attempt_timeout` applies only to small requests that can always be resent. All others may wait until the
            // call's deadline.
            let is_brief = Payload::Many(&cmds).encoded_len() < LARGE_REQUEST_BYTES;
            let until = if is_brief && batch().all(|entry| entry.cmd.resend_rule() == ResendRule::Always) {
                until
            } else {
                deadline
            };

            async move {
                let outcome = self.send(&group.link, Payload::Many(&cmds), until).await;
                (outcome, until.duration_since(now), now.elapsed())
            }
        });
        let outcomes = join_all(sent).await;

        let mut again = Vec::new();
        let mut pause = Duration::ZERO;
        for (group, (outcome, after, latency)) in groups.into_iter().zip(outcomes) {
            self.note_if_silent(&group.link, &outcome, latency);
            let name = group.link.name();
            let (mut replies, error) = match outcome {
                Ok(Outcome::Many(replies)) => (replies, ClientError::Closed),
                Ok(Outcome::One(reply)) => (vec![reply], ClientError::Closed),
                Ok(Outcome::Failed(mut failure)) => {
                    (std::mem::take(&mut failure.replies), request_error(&name, &failure, after))
                }
                Err(refusal) => (Vec::new(), refusal_error(&name, refusal)),
            };

            // Drop the replies to ASKING.
            let mut is_wanted = group
                .places
                .iter()
                .flat_map(|place| entries[*place].is_asking.then_some(false).into_iter().chain([true]));
            replies.retain(|_| is_wanted.next() == Some(true));

            let resends = resend_rules(entries, group.places.get(replies.len()..).unwrap_or_default());
            let is_gone = resends.values().any(|resend| *resend == ResendRule::IfNodeIsGone)
                && self.may_resend(ResendRule::IfNodeIsGone, &group.link, &error, deadline).await;

            let mut replies = replies.into_iter();
            for place in group.places {
                let Some(entry) = entries.get_mut(place) else {
                    continue;
                };
                let reply = replies.next().map_or_else(|| Err(error.clone()), reply_to_result);
                group.link.metrics.record(entry.cmd.command_table_index(), latency, reply.is_ok());

                let may_resend = resends.get(&place).is_some_and(|resend| {
                    *resend == ResendRule::Always || *resend == ResendRule::IfNodeIsGone && is_gone
                });
                if let Some(wait) = self.store_result_or_retry_delay(entry, &group.link, reply, may_resend, deadline) {
                    pause = pause.max(wait);
                    again.push(place);
                }
            }
        }

        // Restore the pipeline's order, which grouping by node has mixed up.
        again.sort_unstable();
        if !pause.is_zero() {
            self.wait_before_retry(pause).await;
        }
        again
    }

    /// Stores the result of a command. If the command must be sent again, returns how long to wait.
    fn store_result_or_retry_delay(
        &self,
        entry: &mut BatchEntry<'_>,
        link: &NodeLink,
        reply: Result<Value, ClientError>,
        may_resend: bool,
        deadline: Instant,
    ) -> Option<Duration> {
        let error = match reply {
            Ok(value) => {
                entry.result = Some(Ok(value));
                return None;
            }
            Err(error) => error,
        };

        let verdict = entry.attempts.retry_delay_or_error(self, may_resend, entry.slot, link, error.clone());
        match verdict {
            Ok(pause) if Instant::now() + pause < deadline => Some(pause),
            Ok(_) => {
                entry.result = Some(Err(entry.attempts.final_error(error)));
                None
            }
            Err(error) => {
                entry.result = Some(Err(error));
                None
            }
        }
    }

    fn group_by_node(&self, entries: &mut [BatchEntry<'_>], pending: &[usize]) -> Vec<NodeBatch> {
        let mut groups: Vec<NodeBatch> = Vec::new();
        // All commands for one owner take the same way, so that they keep their order. So do those without keys.
        let mut ways: Vec<(_, Arc<NodeLink>)> = Vec::new();
        let topology = self.topology();
        // Use replicas only if the whole pipeline is read-only: a read must see the pipeline's earlier writes.
        let reads_replicas = self.reads_replicas() && entries.iter().all(|entry| entry.cmd.is_read_only());

        for place in pending {
            let Some(entry) = entries.get_mut(*place) else {
                continue;
            };

            let owner = entry.slot.and_then(|slot| topology.owner(slot)).map(Arc::as_ptr);
            let is_redirected = entry.attempts.is_redirected();
            let replica = entry.slot.filter(|_| reads_replicas && entry.attempts.is_first());
            let target = replica.and_then(|slot| self.choose_read_node(&topology, slot)).or_else(|| {
                let link = entry.attempts.next_target(&topology, entry.slot)?;
                match ways.iter().find(|(to, _)| *to == owner) {
                    _ if is_redirected => {}
                    Some((_, earlier)) => return Some(earlier.clone()),
                    None => ways.push((owner, link.clone())),
                }
                Some(link)
            });
            entry.is_asking = entry.attempts.take_asking();

            let Some(link) = target else {
                entry.result = Some(Err(ClientError::Closed));
                continue;
            };
            match groups.iter_mut().find(|group| Arc::ptr_eq(&group.link, &link)) {
                Some(group) => group.places.push(*place),
                None => groups.push(NodeBatch { link, places: vec![*place] }),
            }
        }
        groups
    }

    /// Executes a command with keys in several slots as one command per slot, and combines the replies.
    async fn execute_split(
        self: &Arc<Self>,
        cmd: &Cmd,
        started: Instant,
        deadline: Instant,
    ) -> Result<Value, ClientError> {
        let split = cmd.split()?;
        let (cmds, positions): (Vec<Cmd>, Vec<Vec<usize>>) = split.parts.into_iter().unzip();
        let replies = self.execute_batch(&cmds, started, deadline).await;

        let mut merged = MergedReplies { sum: 0, places: vec![Value::Null; split.keys] };
        for (reply, positions) in replies.into_iter().zip(positions) {
            merged.add(split.merge, reply?, &positions)?;
        }

        Ok(match split.merge {
            Merge::Positions => Value::Array(merged.places),
            Merge::Sum => Value::Integer(merged.sum),
            _ => Value::Simple(bytes::Bytes::from_static(b"OK")),
        })
    }
}

/// Returns the retry rule for each unanswered command. A retry must not reorder the commands of one slot. Suppose
/// `GET k` and then `INCR k` got no reply. The INCR may have run, so a resent GET could see its effect. So a read is
/// not resent if a write follows it, and a write is resent only if all later writes can be resent, too.
fn resend_rules(entries: &[BatchEntry<'_>], unanswered: &[usize]) -> HashMap<usize, ResendRule> {
    let mut strictest_later = HashMap::new();
    let resend = |place: &usize| {
        let own = entries[*place].cmd.resend_rule();
        let later = strictest_later.entry(entries[*place].slot).or_insert(ResendRule::Always);
        let resend = if own <= *later { own } else { ResendRule::Never };
        *later = own.min(*later);
        (*place, resend)
    };
    unanswered.iter().rev().map(resend).collect()
}

/// The combined replies of a split command.
struct MergedReplies {
    sum: i64,
    places: Vec<Value>,
}

impl MergedReplies {
    fn add(&mut self, merge: Merge, reply: Value, positions: &[usize]) -> Result<(), ClientError> {
        match (merge, reply) {
            (Merge::AllOk, _) => {}
            (Merge::Sum, Value::Integer(count)) => self.sum = self.sum.saturating_add(count),
            (Merge::Positions, Value::Array(values)) if values.len() == positions.len() => {
                for (value, position) in values.into_iter().zip(positions) {
                    if let Some(place) = self.places.get_mut(*position) {
                        *place = value;
                    }
                }
            }
            (_, other) => return Err(crate::ConvertError::new("part of a split command's reply", &other).into()),
        }
        Ok(())
    }
}
