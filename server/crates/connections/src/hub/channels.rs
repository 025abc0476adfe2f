//! Subscriptions to channels and patterns.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use dashmap::DashMap;
use hashbrown::{HashMap, hash_map::Entry};
use parking_lot::Mutex;
use rondache_protocol::resp::writer::ReplyWriter;
use rondache_store::{types::hashing::KeyedMap, util::glob};

use super::{
    HubContext, SharedMessage,
    counts::{Announcements, ClientShare, Ticket},
};
use crate::client::Client;

/// Kinds of subscription. Nodes send each other their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriptionKind {
    /// SUBSCRIBE
    Channel = 0,
    /// PSUBSCRIBE
    Pattern = 1,
    /// SSUBSCRIBE
    Shard = 2,
}

impl SubscriptionKind {
    pub(super) const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::Shard];
}

/// Channels or patterns. Those with a ticket are announced to the other nodes.
type Names = KeyedMap<Box<[u8]>, Option<Ticket>>;

/// The subscriptions of one client.
#[derive(Debug, Default)]
pub struct Subscriptions {
    names: [Names; 3],
    share: ClientShare,
}

impl Subscriptions {
    /// The subscribed channels or patterns of one kind.
    pub fn names_of(&self, kind: SubscriptionKind) -> impl Iterator<Item = &[u8]> {
        self.names[kind as usize].keys().map(|name| &**name)
    }

    /// The number of subscriptions of one kind.
    #[inline]
    pub fn len_of(&self, kind: SubscriptionKind) -> usize {
        self.names[kind as usize].len()
    }

    /// Whether there are no subscriptions of any kind.
    pub fn is_empty(&self) -> bool {
        self.names.iter().all(Names::is_empty)
    }
}

type Subscribers = HashMap<u64, Arc<Client>>;

/// Channels, patterns and shard channels with their subscribers.
///
/// All subscribers get a channel's messages in the same order, because the channel's entry is locked while a message is
/// delivered. Bound: one entry per subscription that a client has requested.
#[derive(Debug)]
pub struct Channels {
    plain: DashMap<Box<[u8]>, Subscribers>,
    shard: DashMap<Box<[u8]>, Subscribers>,
    /// One lock for all patterns, because a message is compared with every pattern.
    patterns: Mutex<KeyedMap<Box<[u8]>, Subscribers>>,
    /// The number of patterns, so that a publisher can skip their lock if there are none.
    patterns_len: AtomicUsize,
    /// The number of plain channels with subscribers.
    plain_len: AtomicUsize,
    /// `None` if no other node publishes to these channels.
    announcements: Option<Arc<Announcements>>,
    live: Arc<HubContext>,
}

impl Channels {
    pub(super) fn new(live: Arc<HubContext>, announcements: Option<Arc<Announcements>>) -> Self {
        Self {
            plain: DashMap::new(),
            shard: DashMap::new(),
            patterns: Mutex::default(),
            patterns_len: AtomicUsize::new(0),
            plain_len: AtomicUsize::new(0),
            announcements,
            live,
        }
    }

    /// Adds a subscription, if the client does not have it yet.
    pub fn subscribe(&self, client: &Arc<Client>, own: &mut Subscriptions, kind: SubscriptionKind, name: &[u8]) {
        let Entry::Vacant(entry) = own.names[kind as usize].entry(name.into()) else { return };
        entry.insert(self.announcements.as_ref().and_then(|all| all.add(&mut own.share, kind, name)));

        let id = client.id;
        let client = client.clone();
        match kind {
            SubscriptionKind::Channel => {
                let mut subscribers = self.plain.entry(name.into()).or_insert_with(|| {
                    self.plain_len.fetch_add(1, Ordering::Relaxed);
                    Subscribers::default()
                });
                subscribers.insert(id, client);
            }
            SubscriptionKind::Shard => {
                self.shard.entry(name.into()).or_default().insert(id, client);
            }
            SubscriptionKind::Pattern => {
                let mut patterns = self.patterns.lock();
                patterns.entry(name.into()).or_default().insert(id, client);
                self.patterns_len.store(patterns.len(), Ordering::Relaxed);
            }
        }
    }

    /// Removes a subscription. After it returns, no more messages of it reach the client's mailbox. Returns whether
    /// other nodes still count it.
    pub fn unsubscribe(&self, client_id: u64, own: &mut Subscriptions, kind: SubscriptionKind, name: &[u8]) -> bool {
        let Some(ticket) = own.names[kind as usize].remove(name) else { return false };
        self.remove(client_id, kind, name);

        let was_half_free = own.share.is_half_free(kind);
        let is_counted = self.withdraw(&mut own.share, kind, name, ticket);
        if !was_half_free && own.share.is_half_free(kind) {
            self.announce_overflow(own, kind);
        }
        is_counted
    }

    /// Announces the subscriptions for which the client's share had no room. It visits all, so it must run rarely.
    fn announce_overflow(&self, own: &mut Subscriptions, kind: SubscriptionKind) {
        let Some(announcements) = &self.announcements else { return };
        for (name, ticket) in own.names[kind as usize].iter_mut().filter(|(_, ticket)| ticket.is_none()) {
            *ticket = announcements.add(&mut own.share, kind, name);
            if ticket.is_none() {
                break;
            }
        }
    }

    /// Removes all subscriptions of a client. Returns whether other nodes still count any of them.
    pub fn unsubscribe_all(&self, client_id: u64, mut own: Subscriptions) -> bool {
        let mut is_counted = false;
        for (kind, names) in SubscriptionKind::ALL.into_iter().zip(own.names) {
            for (name, ticket) in names {
                self.remove(client_id, kind, &name);
                is_counted |= self.withdraw(&mut own.share, kind, &name, ticket);
            }
        }
        is_counted
    }

    fn withdraw(&self, share: &mut ClientShare, kind: SubscriptionKind, name: &[u8], ticket: Option<Ticket>) -> bool {
        self.announcements.as_ref().zip(ticket).is_some_and(|(all, ticket)| all.withdraw(share, kind, name, ticket))
    }

    fn remove(&self, client_id: u64, kind: SubscriptionKind, name: &[u8]) {
        let leave = |subscribers: &mut Subscribers| {
            subscribers.remove(&client_id);
            subscribers.is_empty()
        };

        match kind {
            SubscriptionKind::Channel => {
                if self.plain.remove_if_mut(name, |_, subscribers| leave(subscribers)).is_some() {
                    self.plain_len.fetch_sub(1, Ordering::Relaxed);
                }
            }
            SubscriptionKind::Shard => {
                self.shard.remove_if_mut(name, |_, subscribers| leave(subscribers));
            }
            SubscriptionKind::Pattern => {
                let mut patterns = self.patterns.lock();
                if let Some(subscribers) = patterns.get_mut(name) {
                    subscribers.remove(&client_id);
                    if subscribers.is_empty() {
                        patterns.remove(name);
                    }
                }
                self.patterns_len.store(patterns.len(), Ordering::Relaxed);
            }
        }
    }

    /// Whether a message on a plain channel could have any receiver.
    pub(crate) fn has_listeners(&self) -> bool {
        self.plain_len.load(Ordering::Relaxed) > 0 || self.patterns_len.load(Ordering::Relaxed) > 0
    }

    /// Sends a message to the subscribers of a channel and of matching patterns. Returns the number of receivers.
    pub fn publish(&self, channel: &[u8], message: &[u8]) -> usize {
        self.publish_where(channel, message, |_| true)
    }

    /// Publishes a keyspace event of another node, and returns the number of receivers. Skips clients at the redirect
    /// port: as in Redis Cluster, they subscribe to events at every node.
    pub fn publish_event_of_peer(&self, channel: &[u8], message: &[u8]) -> usize {
        self.publish_where(channel, message, |client| !client.is_redirecting.load(Ordering::Relaxed))
    }

    fn publish_where(&self, channel: &[u8], message: &[u8], is_receiver: fn(&Client) -> bool) -> usize {
        let mut sent = 0;
        if self.plain_len.load(Ordering::Relaxed) > 0 {
            let write = |reply: &mut ReplyWriter<'_>| write_message(reply, "message", channel, message);
            sent += self.send(&self.plain, channel, is_receiver, write);
        }
        if self.patterns_len.load(Ordering::Relaxed) > 0 {
            sent += self.publish_to_patterns(channel, message, is_receiver);
        }
        sent
    }

    /// Sends a message to the subscribers of a shard channel. Returns the number of receivers.
    pub fn publish_to_shard_channel(&self, channel: &[u8], message: &[u8]) -> usize {
        self.send(&self.shard, channel, |_| true, |reply| write_message(reply, "smessage", channel, message))
    }

    fn send(
        &self,
        registry: &DashMap<Box<[u8]>, Subscribers>,
        channel: &[u8],
        is_receiver: fn(&Client) -> bool,
        write: impl Fn(&mut ReplyWriter<'_>),
    ) -> usize {
        let limit = self.live.pubsub_output_limit();
        // Locked for writing, although nothing changes, so that all subscribers get the messages in the same order.
        let Some(subscribers) = registry.get_mut(channel) else { return 0 };

        let mut message = SharedMessage::new(write);
        let mut sent = 0;
        for client in subscribers.values().filter(|client| is_receiver(client)) {
            client.mailbox.push(message.encoded_for(client, &self.live), &limit);
            sent += 1;
        }
        sent
    }

    fn publish_to_patterns(&self, channel: &[u8], message: &[u8], is_receiver: fn(&Client) -> bool) -> usize {
        let limit = self.live.pubsub_output_limit();
        let mut sent = 0;
        let patterns = self.patterns.lock();
        for (pattern, subscribers) in patterns.iter().filter(|(pattern, _)| glob::matches(pattern, channel, false)) {
            let mut shared = SharedMessage::new(|reply| {
                reply.push_message_header(4);
                reply.bulk(b"pmessage");
                reply.bulk(pattern);
                reply.bulk(channel);
                reply.bulk(message);
            });
            for client in subscribers.values().filter(|client| is_receiver(client)) {
                client.mailbox.push(shared.encoded_for(client, &self.live), &limit);
                sent += 1;
            }
        }
        sent
    }

    /// Calls `visit` for every subscription, while the registry is locked.
    pub fn for_each(&self, mut visit: impl FnMut(SubscriptionKind, &[u8], &Client)) {
        let mut visit_all = |kind, name: &[u8], subscribers: &Subscribers| {
            subscribers.values().for_each(|client| visit(kind, name, client));
        };
        self.plain.iter().for_each(|entry| visit_all(SubscriptionKind::Channel, entry.key(), entry.value()));
        self.shard.iter().for_each(|entry| visit_all(SubscriptionKind::Shard, entry.key(), entry.value()));
        self.patterns
            .lock()
            .iter()
            .for_each(|(name, subscribers)| visit_all(SubscriptionKind::Pattern, name, subscribers));
    }

    /// The names with subscribers, restricted to those that match `pattern` if there is one.
    pub fn names(&self, kind: SubscriptionKind, pattern: Option<&[u8]>) -> Vec<Box<[u8]>> {
        let fits = |name: &[u8]| pattern.is_none_or(|pattern| glob::matches(pattern, name, false));
        match self.subscribers_by_channel(kind) {
            Some(registry) => {
                registry.iter().filter(|entry| fits(entry.key())).map(|entry| entry.key().clone()).collect()
            }
            None => self.patterns.lock().keys().filter(|name| fits(name)).cloned().collect(),
        }
    }

    /// The number of clients that have subscribed to exactly this channel or pattern.
    pub fn subscriber_count(&self, kind: SubscriptionKind, name: &[u8]) -> usize {
        match self.subscribers_by_channel(kind) {
            Some(registry) => registry.get(name).map_or(0, |subscribers| subscribers.len()),
            None => self.patterns.lock().get(name).map_or(0, HashMap::len),
        }
    }

    /// The number of names with subscribers.
    pub fn len(&self, kind: SubscriptionKind) -> usize {
        self.subscribers_by_channel(kind).map_or_else(|| self.patterns_len.load(Ordering::Relaxed), DashMap::len)
    }

    fn subscribers_by_channel(&self, kind: SubscriptionKind) -> Option<&DashMap<Box<[u8]>, Subscribers>> {
        match kind {
            SubscriptionKind::Channel => Some(&self.plain),
            SubscriptionKind::Shard => Some(&self.shard),
            SubscriptionKind::Pattern => None,
        }
    }
}

fn write_message(reply: &mut ReplyWriter<'_>, kind: &str, channel: &[u8], message: &[u8]) {
    reply.push_message_header(3);
    reply.bulk(kind.as_bytes());
    reply.bulk(channel);
    reply.bulk(message);
}
