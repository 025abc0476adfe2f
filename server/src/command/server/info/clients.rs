//! `# Clients`: the connections.

use std::sync::atomic::Ordering::Relaxed;

use super::Report;
use crate::{command::ctx::Ctx, session::client::ClientFacts};

pub(super) fn clients(report: &mut Report, ctx: &mut Ctx<'_, '_>) {
    let all = ctx.node.clients.all();
    let count = |of: &dyn Fn(&ClientFacts) -> bool| all.iter().filter(|client| of(&client.facts.lock())).count();
    let watched: usize = all.iter().map(|client| client.facts.lock().watched).sum();
    let waiting = all.iter().map(|client| client.mailbox.waiting_bytes()).max().unwrap_or(0);
    let (blocking_keys, blocking_keys_on_nokey) = ctx.node.blocked.count_keys();
    report.field("connected_clients", all.len());
    report.field("cluster_connections", 0);
    report.field("maxclients", ctx.node.settings.load().clients_max);
    let received = all.iter().map(|client| client.query.1.load(Relaxed)).max();
    report.field("client_recent_max_input_buffer", received.unwrap_or(0));
    report.field("client_recent_max_output_buffer", waiting);
    report.field("blocked_clients", ctx.node.blocked_clients());
    report.field("tracking_clients", ctx.node.hub.tracking.clients());
    report.field("pubsub_clients", all.iter().filter(|client| client.is_subscribed()).count());
    report.field("watching_clients", count(&|facts| facts.watched > 0));
    report.field("clients_in_timeout_table", 0);
    report.field("total_watched_keys", watched);
    report.field("total_blocking_keys", blocking_keys);
    report.field("total_blocking_keys_on_nokey", blocking_keys_on_nokey);
    let paused_ms = ctx.node.pause.remaining_ms(ctx.now_ms());
    let actions = if ctx.node.pause.holds(false, ctx.now_ms()) { "all" } else { "write" };
    report.field("paused_reason", paused_ms.map_or("none", |_| "client_pause"));
    report.field("paused_actions", paused_ms.map_or("none", |_| actions));
    report.field("paused_timeout_milliseconds", paused_ms.unwrap_or(0));
}
