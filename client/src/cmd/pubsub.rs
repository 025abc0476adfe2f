//! Commands for publishing messages. To subscribe, see [`Client::subscribe`](crate::Client::subscribe).

use super::commands;
use crate::{Cmd, ToArg, ToArgs};

commands! {
    /// Sends a message to the subscribers of a channel. Returns how many subscribers are connected to the node that
    /// received the command.
    publish(channel: impl ToArg, message: impl ToArg) -> u64 = Cmd::new("PUBLISH").arg(channel).arg(message);
    /// Sends a message to the subscribers of a shard channel, and returns their number.
    spublish(channel: impl ToArg, message: impl ToArg) -> u64 = Cmd::new("SPUBLISH").arg(channel).arg(message);
    /// Returns the channels that match a pattern and have subscribers.
    pubsub_channels(pattern: impl ToArg) -> Vec<String> = Cmd::new("PUBSUB").arg("CHANNELS").arg(pattern);
    /// Returns the number of subscribers of each channel.
    pubsub_numsub(channels: impl ToArgs) -> Vec<(String, u64)> = Cmd::new("PUBSUB").arg("NUMSUB").add_args(channels);
    /// Returns the number of patterns that have subscribers.
    pubsub_numpat() -> u64 = Cmd::new("PUBSUB").arg("NUMPAT");
    /// Returns the shard channels that match a pattern and have subscribers.
    pubsub_shard_channels(pattern: impl ToArg) -> Vec<String> =
        Cmd::new("PUBSUB").arg("SHARDCHANNELS").arg(pattern);
    /// Returns the number of subscribers of each shard channel.
    pubsub_shard_numsub(channels: impl ToArgs) -> Vec<(String, u64)> =
        Cmd::new("PUBSUB").arg("SHARDNUMSUB").add_args(channels);
}
