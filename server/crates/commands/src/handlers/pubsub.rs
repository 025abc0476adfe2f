//! Publish and subscribe: <https://valkey.io/commands/?group=pubsub>.

use rondache_connections::hub::channels::{SubscriptionKind, Subscriptions};
use rondache_node::session::ReplyMode;
use rondache_protocol::{bus::forward::ChannelKind, resp::writer::ReplyWriter};
use rondache_request::{args::Args, error::CommandResult};

use super::{
    ctx::{Ctx, HandlerList},
    help, resolve_subcommand,
};

/// The handlers of this command family, by command name.
pub(super) const HANDLERS: HandlerList = &[
    ("psubscribe", psubscribe),
    ("publish", publish),
    ("pubsub", pubsub),
    ("punsubscribe", punsubscribe),
    ("spublish", spublish),
    ("ssubscribe", ssubscribe),
    ("subscribe", subscribe),
    ("sunsubscribe", sunsubscribe),
    ("unsubscribe", unsubscribe),
];

/// `SUBSCRIBE channel [channel …]`
fn subscribe(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    add_subscriptions(ctx, args, SubscriptionKind::Channel, "subscribe")
}

/// `PSUBSCRIBE pattern [pattern …]`
fn psubscribe(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    add_subscriptions(ctx, args, SubscriptionKind::Pattern, "psubscribe")
}

/// `SSUBSCRIBE shardchannel [shardchannel …]`
fn ssubscribe(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    add_subscriptions(ctx, args, SubscriptionKind::Shard, "ssubscribe")
}

/// `UNSUBSCRIBE [channel …]`
fn unsubscribe(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    remove_subscriptions(ctx, args, SubscriptionKind::Channel, "unsubscribe")
}

/// `PUNSUBSCRIBE [pattern …]`
fn punsubscribe(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    remove_subscriptions(ctx, args, SubscriptionKind::Pattern, "punsubscribe")
}

/// `SUNSUBSCRIBE [shardchannel …]`
fn sunsubscribe(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    remove_subscriptions(ctx, args, SubscriptionKind::Shard, "sunsubscribe")
}

fn add_subscriptions(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, kind: SubscriptionKind, verb: &str) -> CommandResult {
    let mut own = ctx.session.pushes.subscriptions.take().unwrap_or_default();
    for name in args.from(1) {
        ctx.session.channels(&ctx.node.hub).subscribe(&ctx.session.client, &mut own, kind, name);
        confirm_subscription_change(ctx, verb, Some(name), subscription_count(&own, kind));
    }
    ctx.session.pushes.subscriptions = Some(own);
    ctx.session.on_subscriptions_changed();
    Ok(())
}

fn remove_subscriptions(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, kind: SubscriptionKind, verb: &str) -> CommandResult {
    let mut own = ctx.session.pushes.subscriptions.take().unwrap_or_default();
    let names: Vec<Box<[u8]>> = if args.len() > 1 {
        args.from(1).map(Box::from).collect()
    } else {
        own.names_of(kind).map(Box::from).collect()
    };
    if names.is_empty() {
        confirm_subscription_change(ctx, verb, None, subscription_count(&own, kind));
    }
    for name in names {
        let channels = ctx.session.channels(&ctx.node.hub);
        ctx.session.pushes.is_withdrawing |= channels.unsubscribe(ctx.session.client.id, &mut own, kind, &name);

        // Write the pending messages first, so that none follows the unsubscribe confirmation. With CLIENT REPLY OFF
        // that is not needed: the confirmation is queued behind them in the mailbox.
        let writes_here = !ctx.waiting.is_in_transaction_or_script() && ctx.session.modes.reply_mode == ReplyMode::On;
        if writes_here && ctx.session.client.mailbox.has_pending() {
            let mailbox = &ctx.session.client.mailbox;
            mailbox.take_up_to(mailbox.received_count(), ctx.reply.buf());
        }
        confirm_subscription_change(ctx, verb, Some(&name), subscription_count(&own, kind));
    }
    ctx.session.pushes.subscriptions = Some(own);
    ctx.session.on_subscriptions_changed();
    Ok(())
}

/// The subscription count that a confirmation reports. Shard channels are counted separately.
fn subscription_count(own: &Subscriptions, kind: SubscriptionKind) -> usize {
    match kind {
        SubscriptionKind::Shard => own.len_of(SubscriptionKind::Shard),
        SubscriptionKind::Channel | SubscriptionKind::Pattern => {
            own.len_of(SubscriptionKind::Channel) + own.len_of(SubscriptionKind::Pattern)
        }
    }
}

/// Confirms the start or the end of a subscription. This is a message and not a reply, so CLIENT REPLY OFF does not
/// suppress it.
fn confirm_subscription_change(ctx: &mut Ctx<'_, '_>, verb: &str, name: Option<&[u8]>, count: usize) {
    let write = |reply: &mut ReplyWriter<'_>| {
        reply.push_message_header(3);
        reply.bulk(verb.as_bytes());
        reply.optional_bulk(name);
        reply.count(count);
    };
    if ctx.session.modes.reply_mode == ReplyMode::On {
        return write(&mut ctx.reply);
    }
    let mut message = Vec::new();
    write(&mut ReplyWriter::new(&mut message, ctx.session.resp));
    ctx.session.client.mailbox.push(message.into(), &ctx.settings.output_limits.pubsub);
}

/// `PUBLISH channel message`
fn publish(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let hub = &ctx.node.hub;
    let channel = args.get(1);
    let message = args.get(2);

    let mut receivers = hub.channels.publish(channel, message);
    let reaches_peers = hub.broadcasts.publish(ChannelKind::Plain, channel, message);
    // A cluster client expects the count of one node, as in Redis Cluster.
    if reaches_peers && !ctx.session.is_redirected(&ctx.node.store) {
        receivers += hub.peer_counts.of_channel(channel);
    }

    ctx.reply.count(receivers);
    Ok(())
}

/// `SPUBLISH shardchannel message`
fn spublish(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let hub = &ctx.node.hub;
    let channel = args.get(1);
    let message = args.get(2);

    let mut receivers = hub.channels.publish_to_shard_channel(channel, message);
    // A cluster client expects all subscribers at the slot's owner. They stay behind when the slot moves, so the other
    // nodes count at every port.
    if hub.broadcasts.publish(ChannelKind::Shard, channel, message) {
        receivers += hub.peer_counts.of_shard_channel(channel);
    }

    ctx.reply.count(receivers);
    Ok(())
}

const HELP: &[(&str, &str)] = &[
    ("CHANNELS [<pattern>]", "Names of channels that someone listens to."),
    ("NUMPAT", "How many patterns someone listens to."),
    ("NUMSUB [<channel> ...]", "How many clients listen to each channel."),
    ("SHARDCHANNELS [<pattern>]", "Names of shard channels that someone listens to."),
    ("SHARDNUMSUB [<shardchannel> ...]", "How many clients listen to each shard channel."),
];

/// `PUBSUB subcommand …`
fn pubsub(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    match resolve_subcommand(ctx.spec, args)?.name {
        "channels" => reply_channel_names(ctx, args, SubscriptionKind::Channel),
        "shardchannels" => reply_channel_names(ctx, args, SubscriptionKind::Shard),
        "numsub" => reply_subscriber_counts(ctx, args, SubscriptionKind::Channel),
        "shardnumsub" => reply_subscriber_counts(ctx, args, SubscriptionKind::Shard),
        "numpat" => {
            let patterns = ctx.node.hub.channels.len(SubscriptionKind::Pattern);
            ctx.reply.count(patterns);
            Ok(())
        }
        _ => {
            help::reply(ctx, args, HELP);
            Ok(())
        }
    }
}

fn reply_channel_names(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, kind: SubscriptionKind) -> CommandResult {
    if args.len() > 3 {
        return Err(super::unknown_subcommand_error(ctx.spec, args));
    }
    let names = ctx.node.hub.channels.names(kind, (args.len() == 3).then(|| args.get(2)));
    ctx.reply.array(names.len());
    names.iter().for_each(|name| ctx.reply.bulk(name));
    Ok(())
}

fn reply_subscriber_counts(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, kind: SubscriptionKind) -> CommandResult {
    ctx.reply.array(2 * (args.len() - 2));
    for name in args.from(2) {
        ctx.reply.bulk(name);
        ctx.reply.count(ctx.node.hub.channels.subscriber_count(kind, name));
    }
    Ok(())
}
