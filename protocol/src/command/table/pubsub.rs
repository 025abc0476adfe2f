//! Publish/subscribe.

use crate::command::{
    ChannelArgs, CommandSpec, ConnectionEffect, Flags as F, Group, KeyAccess as A, KeySpec as K, Merge, Spread,
};

const fn command(name: &'static str, arity: i16, since: &'static str) -> CommandSpec {
    CommandSpec::new(name, arity, Group::PubSub, since)
}

/// The family's commands.
pub(super) const COMMANDS: &[CommandSpec] = &[
    command("psubscribe", -2, "2.0.0")
        .syntax("pattern…")
        .flags(&[F::PUBSUB, F::NOSCRIPT, F::LOADING, F::STALE])
        .channels(ChannelArgs::Patterns)
        .connection(ConnectionEffect::Subscribes)
        .docs("Subscribes to the channels whose names match patterns.", "O(N) for N patterns"),
    command("publish", 3, "2.0.0")
        .syntax("channel message")
        .flags(&[F::PUBSUB, F::LOADING, F::STALE, F::FAST, F::MAY_REPLICATE])
        .channels(ChannelArgs::First)
        .docs("Sends a message to a channel.", "O(N+M) for N subscribers and M patterns"),
    command("pubsub", -2, "2.8.0")
        .docs("Container for the commands that show the state of publish/subscribe.", "By subcommand")
        .subcommands(PUBSUB_SUBCOMMANDS),
    command("punsubscribe", -1, "2.0.0")
        .syntax("[pattern]…")
        .flags(&[F::PUBSUB, F::NOSCRIPT, F::LOADING, F::STALE])
        .connection(ConnectionEffect::Subscribes)
        .docs("Unsubscribes from patterns, or from all of them.", "O(N) for N patterns"),
    command("spublish", 3, "7.0.0")
        .syntax("shardchannel message")
        .flags(&[F::PUBSUB, F::LOADING, F::STALE, F::FAST, F::MAY_REPLICATE])
        .keys(&[K::one(1, &[A::NOT_KEY])])
        .channels(ChannelArgs::First)
        .docs("Sends a message to a shard channel.", "O(N) for N subscribers"),
    command("ssubscribe", -2, "7.0.0")
        .syntax("shardchannel…")
        .flags(&[F::PUBSUB, F::NOSCRIPT, F::LOADING, F::STALE])
        .keys(&[K::range(1, -1, 1, &[A::NOT_KEY])])
        .channels(ChannelArgs::All)
        .connection(ConnectionEffect::Subscribes)
        .docs("Subscribes to shard channels.", "O(N) for N shard channels"),
    command("subscribe", -2, "2.0.0")
        .syntax("channel…")
        .flags(&[F::PUBSUB, F::NOSCRIPT, F::LOADING, F::STALE])
        .channels(ChannelArgs::All)
        .connection(ConnectionEffect::Subscribes)
        .docs("Subscribes to channels.", "O(N) for N channels"),
    command("sunsubscribe", -1, "7.0.0")
        .syntax("[shardchannel]…")
        .flags(&[F::PUBSUB, F::NOSCRIPT, F::LOADING, F::STALE])
        .keys(&[K::range(1, -1, 1, &[A::NOT_KEY])])
        .connection(ConnectionEffect::Subscribes)
        .docs("Unsubscribes from shard channels, or from all of them.", "O(N) for N shard channels"),
    command("unsubscribe", -1, "2.0.0")
        .syntax("[channel]…")
        .flags(&[F::PUBSUB, F::NOSCRIPT, F::LOADING, F::STALE])
        .connection(ConnectionEffect::Subscribes)
        .docs("Unsubscribes from channels, or from all of them.", "O(N) for N channels"),
];

/// The subcommands of PUBSUB.
const PUBSUB_SUBCOMMANDS: &[CommandSpec] = &[
    command("channels", -2, "2.8.0")
        .spread(Spread::AllNodes(Merge::Union))
        .syntax("[pattern]")
        .flags(&[F::PUBSUB, F::LOADING, F::STALE])
        .docs("Lists the channels that have subscribers.", "O(N) for N channels"),
    command("help", 2, "6.2.0").flags(&[F::LOADING, F::STALE]).docs("Explains the subcommands.", "O(1)"),
    command("numpat", 2, "2.8.0")
        .flags(&[F::PUBSUB, F::LOADING, F::STALE])
        .docs("Counts the patterns that have subscribers.", "O(1)"),
    command("numsub", -2, "2.8.0")
        .spread(Spread::AllNodes(Merge::Counts))
        .syntax("[channel]…")
        .flags(&[F::PUBSUB, F::LOADING, F::STALE])
        .docs("Counts the subscribers of channels.", "O(N) for N channels requested"),
    command("shardchannels", -2, "7.0.0")
        .spread(Spread::AllNodes(Merge::Union))
        .syntax("[pattern]")
        .flags(&[F::PUBSUB, F::LOADING, F::STALE])
        .docs("Lists the shard channels that have subscribers.", "O(N) for N shard channels"),
    command("shardnumsub", -2, "7.0.0")
        .spread(Spread::AllNodes(Merge::Counts))
        .syntax("[channel]…")
        .flags(&[F::PUBSUB, F::LOADING, F::STALE])
        .docs("Counts the subscribers of shard channels.", "O(N) for N shard channels requested"),
];
