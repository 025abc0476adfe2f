//! The rules of the redirect port, which are those of Redis Cluster: all keys of a command must be in one slot, and
//! only its owner executes the command. Other nodes reply with `MOVED` and the owner's address. `ASK` is never used.
//!
//! **Handoffs.** A client is never sent to a node that has not accepted the slot yet, because that node would send it
//! back. Until then commands and transactions are forwarded, as at the main port.
//!
//! **The replica port.** To a cluster client, a server is either a master or a replica, and is identified by its
//! address. A Rondache node is both, so it has one port for each role, and `CLUSTER SLOTS` lists the replica port for
//! slots that the node replicates. After READONLY, that port serves reads of this node's own slots and replicas, and
//! forwards other reads. It must not reply with `MOVED` to a read: ioredis sends a redirected read to a replica of the
//! same slot again, which is the same port until the client has updated its slot table. Everything else is redirected.
//!
//! **Shard channels.** Every node gets their messages, so a subscription outlasts a move of its slot. Their commands
//! are never forwarded, and `MOVED` only spreads the clients over the nodes.
//!
//! The route is read while the slot's shard is locked, so that it stays valid until the command has run.

use rondache_cluster::member::NamedAddr;
use rondache_node::{Node, session::Session};
use rondache_peers::routing::Route;
use rondache_protocol::{
    command::{ChannelArgs, CommandSpec, Flags, Group},
    slot::Database,
};
use rondache_request::{
    args::Args,
    error::CommandError,
    failure::ForwardFailure,
    keys::{HashedKeys, for_each_slot, subcommand_or_own_spec},
};

use super::execute::{Executor, PreparedCommand};

/// The error for keys in several slots, in Redis's words.
pub(crate) const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

/// The treatment of a command on the redirect port and the replica port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RedirectDecision {
    /// Execute it here: this node owns the slot, or there is no key.
    Here,
    /// Execute it on this node's replica: it only reads, and the client has sent READONLY.
    OnReplica,
    /// Let it wait, or forward it. This happens if the slot has no owner yet or has just moved. It also happens for a
    /// read at the replica port if this node has no copy of the slot.
    Proxied(u16),
    /// Refuse it with `MOVED` or `CROSSSLOT`.
    Refused(CommandError),
}

/// Where a command runs whose keys are all in `slot`.
pub(crate) fn decide_redirect(node: &Node, session: &Session, flags: Flags, slot: u16) -> RedirectDecision {
    let routing = &node.cluster.routing;
    let reads = flags.contains(Flags::READONLY);
    let replica_may_serve =
        || routing.is_replica(slot) && !flags.contains(Flags::BLOCKING) && session.pushes.tracking.is_none();

    match routing.route(slot) {
        Route::Mine if session.caller.is_on_replica_port() && !reads => {
            return RedirectDecision::Refused(moved_error_for_own_redirect_port(node, session, slot));
        }
        Route::Mine => return RedirectDecision::Here,
        Route::Parked | Route::Down => return RedirectDecision::Proxied(slot),
        Route::Peer(_) if !session.modes.reads_replicas || !reads => {}
        // Serve the read from the local replica, unless it can block: only the owner wakes blocked clients. A client
        // with tracking needs the owner, too: it can get an invalidation before the replica has the new value.
        Route::Peer(_) if replica_may_serve() => return RedirectDecision::OnReplica,
        Route::Peer(_) if session.caller.is_on_replica_port() => return RedirectDecision::Proxied(slot),
        Route::Peer(_) => {}
    }

    moved_error_for_owner(node, session, slot).map_or(RedirectDecision::Proxied(slot), RedirectDecision::Refused)
}

/// The `MOVED` error that points to the slot's owner. `None` if no other live node is known to serve the slot, or if the
/// owner has no port of the client's kind (TLS or plain).
fn moved_error_for_owner(node: &Node, session: &Session, slot: u16) -> Option<CommandError> {
    if node.cluster.routing.is_in_transit(slot) {
        return None;
    }

    let Route::Peer(peer) = node.cluster.routing.route(slot) else { return None };
    let owner = node.cluster.routing.peer(peer).filter(|peer| !peer.is_dead)?;
    let addrs = owner.addrs.for_clients(session.client.uses_tls())?;
    Some(moved_to(slot, &NamedAddr::new(addrs.redirect, owner.hostname.as_deref())))
}

/// `MOVED` from the replica port to the redirect port of the same node.
#[cold]
fn moved_error_for_own_redirect_port(node: &Node, session: &Session, slot: u16) -> CommandError {
    let settings = node.settings.load();
    let ports = settings.client_ports(session.client.uses_tls());
    let addr = settings.addr_reachable_by_client(&ports.redirect, session.client.local_addr.ip());
    moved_to(slot, &NamedAddr::new(addr, settings.advertised_hostname()))
}

fn moved_to(slot: u16, addr: &NamedAddr) -> CommandError {
    CommandError::Other(format!("MOVED {slot} {}:{}", addr.host(), addr.port()).into())
}

/// The slot of a command's keys. `None` if there are no keys.
///
/// # Errors
/// The keys are in several slots.
pub(crate) fn single_slot_of_keys(
    db: Database,
    spec: &'static CommandSpec,
    args: &Args<'_>,
    hashed: &HashedKeys<'_>,
) -> Result<Option<u16>, CommandError> {
    if spec.single_key
        && let Some(first) = &hashed.first
    {
        return Ok(Some(first.slot));
    }
    if !hashed.all.is_empty() {
        return require_same_slot(hashed.all.iter().map(|key| key.slot));
    }

    let mut slots = Vec::new();
    for_each_slot(db, spec, args, |slot| slots.push(slot));
    require_same_slot(slots.into_iter())
}

fn require_same_slot(mut slots: impl Iterator<Item = u16>) -> Result<Option<u16>, CommandError> {
    let Some(first) = slots.next() else { return Ok(None) };
    if slots.all(|slot| slot == first) { Ok(Some(first)) } else { Err(CommandError::coded(CROSS_SLOT)) }
}

/// A subscription belongs to the client's connection, and a message reaches its subscribers from any node.
fn may_be_forwarded(spec: &CommandSpec) -> bool {
    spec.group != Group::PubSub
}

/// Whether a command on shard channels is exempt from `MOVED`. A subscription must end where it began, and replicas
/// serve shard channels without READONLY, as in Redis Cluster.
fn runs_at_any_node(session: &Session, spec: &CommandSpec) -> bool {
    let unsubscribes = matches!(spec.channels, ChannelArgs::None);
    spec.group == Group::PubSub && (unsubscribes || session.caller.is_on_replica_port())
}

impl Executor<'_, '_> {
    /// Applies Redis Cluster's rules to a command whose shards are locked. `None`: it runs here. `Some`: forward it to
    /// the owner of this slot, or wait for one. Fails with `MOVED` or `CROSSSLOT`.
    pub(super) fn check_redirect(
        &mut self,
        session: &Session,
        spec: &'static CommandSpec,
        planned: &PreparedCommand<'_>,
    ) -> Result<Option<u16>, CommandError> {
        let Some(slot) = single_slot_of_keys(self.ks.database(), spec, &planned.args, &planned.hashed)? else {
            return Ok(None);
        };
        match decide_redirect(self.node, session, subcommand_or_own_spec(spec, &planned.args).flags, slot) {
            // Defer the command, so that it does not overtake an earlier request of the batch that waits for this slot.
            RedirectDecision::Here | RedirectDecision::OnReplica if self.scratch.refused.contains(slot) => {
                Ok(may_be_forwarded(spec).then_some(slot))
            }
            RedirectDecision::Here => Ok(None),
            RedirectDecision::OnReplica => {
                self.read_as_replica();
                Ok(None)
            }
            RedirectDecision::Proxied(slot) => Ok(may_be_forwarded(spec).then_some(slot)),
            RedirectDecision::Refused(_) if runs_at_any_node(session, spec) => Ok(None),
            RedirectDecision::Refused(error) => Err(error),
        }
    }

    /// Applies Redis Cluster's rules to a transaction's commands, whose keys must all be in one slot. A refusal is
    /// returned as the error.
    pub(super) fn check_transaction_redirect<'a>(
        &self,
        session: &Session,
        commands: impl Iterator<Item = (Database, &'static CommandSpec, Args<'a>)>,
    ) -> Result<RedirectDecision, CommandError> {
        let mut only = None;
        let mut writes = false;
        for (db, spec, args) in commands {
            let Some(slot) = single_slot_of_keys(db, spec, &args, &HashedKeys::default())? else { continue };
            if runs_at_any_node(session, spec) {
                continue;
            }
            if *only.get_or_insert(slot) != slot {
                return Err(CommandError::coded(CROSS_SLOT));
            }
            writes |= !subcommand_or_own_spec(spec, &args).flags.contains(Flags::READONLY);
        }

        let Some(slot) = only else { return Ok(RedirectDecision::Here) };
        let flags = if writes { Flags::WRITE } else { Flags::READONLY };
        match decide_redirect(self.node, session, flags, slot) {
            RedirectDecision::Refused(error) => Err(error),
            _ if self.node.cluster.routing.route(slot) == Route::Down => Err(ForwardFailure::Down.into()),
            // The transaction must not overtake an earlier request of the batch that waits for this slot.
            _ if self.scratch.refused.contains(slot) => Ok(RedirectDecision::Proxied(slot)),
            decision => Ok(decision),
        }
    }
}

/// The error for a transaction that can neither run here nor be forwarded. Nothing was executed.
pub(super) fn unforwardable_transaction_error(node: &Node, session: &Session, slot: u16) -> CommandError {
    moved_error_for_owner(node, session, slot).unwrap_or_else(|| ForwardFailure::BetweenOwners.into())
}

#[cfg(test)]
mod tests {
    use rondache_cluster::member::{Addrs, ClientAddrs};
    use rondache_peers::routing::{Peer, Route};
    use rondache_protocol::{
        bus::identity::{Identity, NodeId},
        slot::slot_of,
    };

    use crate::executor::harness::Harness;

    /// A connection at the redirect port of a node that shares the slots with one other node. The other node owns the
    /// slot of `theirs`.
    fn harness_with_peer_owning(theirs: &str, is_replica: bool) -> Harness {
        let harness = Harness::on_redirect_port();
        let at = |port| ([127, 0, 0, 1], port).into();
        let peer = Peer {
            identity: Identity { generation: 1, id: NodeId(7) },
            addrs: Addrs {
                client: at(7001),
                redirect: at(8001),
                replica: at(10_001),
                bus: at(17_001),
                admin: at(9001),
                tls: Some(ClientAddrs { main: at(7101), redirect: at(8101), replica: at(10_101) }),
            },
            hostname: None,
            is_dead: false,
        };

        let routing = &harness.node().cluster.routing;
        let index = routing.put_peer(peer).unwrap();
        routing.set(slot_of(theirs.as_bytes()), Route::Peer(index), is_replica);
        routing.set_clustered(true);
        harness
    }

    #[test]
    fn a_key_of_another_node_is_redirected_to_its_redirect_port() {
        let mut harness = harness_with_peer_owning("foo", false);
        assert_eq!(harness.run("SET foo 1"), "-MOVED 12182 127.0.0.1:8001|");
        assert_eq!(harness.run("MGET foo foo"), "-MOVED 12182 127.0.0.1:8001|");
        assert_eq!(harness.run("OBJECT ENCODING foo"), "-MOVED 12182 127.0.0.1:8001|");
        assert_eq!(harness.run("SET bar 1"), "+OK|");
        assert_eq!(harness.run("PING"), "+PONG|");
    }

    #[test]
    fn client_with_tls_is_redirected_to_the_port_with_tls() {
        let mut harness = harness_with_peer_owning("foo", false);
        harness.node().clients.all()[0].publish_uses_tls(true);
        assert_eq!(harness.run("GET foo"), "-MOVED 12182 127.0.0.1:8101|");
    }

    #[test]
    fn keys_in_several_slots_are_refused_even_if_this_node_owns_them() {
        let mut harness = Harness::on_redirect_port();
        for line in ["MGET a b", "MSET a 1 b 2", "DEL a b", "SUNION a b", "ZUNION 2 a b", "RENAME a b"] {
            assert!(harness.run(line).starts_with("-CROSSSLOT "), "{line}");
        }
        assert_eq!(harness.run("MSET {t}a 1 {t}b 2"), "+OK|");
    }

    #[test]
    fn a_slot_between_owners_is_not_redirected() {
        let mut harness = harness_with_peer_owning("bar", false);
        harness.node().cluster.routing.set(slot_of(b"foo"), Route::Parked, false);
        assert!(harness.run("GET foo").starts_with("-TRYAGAIN "));
    }

    #[test]
    fn replica_serves_reads_after_readonly() {
        let mut harness = harness_with_peer_owning("foo", true);
        assert!(harness.run("GET foo").starts_with("-MOVED "));
        assert_eq!(harness.run("READONLY"), "+OK|");
        assert_eq!(harness.run("GET foo"), "$-1|");
        assert!(harness.run("SET foo 1").starts_with("-MOVED "));
        assert_eq!(harness.run("READWRITE"), "+OK|");
        assert!(harness.run("GET foo").starts_with("-MOVED "));
    }

    #[test]
    fn the_replica_port_serves_reads_of_any_slot_and_redirects_everything_else() {
        let mut harness = harness_with_peer_owning("foo", true).on_replica_port();
        assert!(harness.run("GET foo").starts_with("-MOVED 12182 127.0.0.1:8001"), "there was no READONLY");
        harness.run("READONLY");
        assert_eq!(harness.run("GET foo"), "$-1|", "a replica");
        assert_eq!(harness.run("GET bar"), "$-1|", "a slot of its own");
        assert!(harness.run("SET foo 1").starts_with("-MOVED 12182 127.0.0.1:8001|"));
        assert_eq!(harness.run("SET bar 1"), "-MOVED 5061 127.0.0.1:7379|", "its own redirect port");

        let mut harness = harness_with_peer_owning("foo", false).on_replica_port();
        harness.run("READONLY");
        assert!(harness.run("GET foo").starts_with("-TRYAGAIN "), "without other nodes to forward it to");

        harness.run("MULTI");
        assert_eq!(harness.run("GET foo"), "+QUEUED|");
        assert!(harness.run("SET foo 1").starts_with("-MOVED 12182 "));
    }

    #[test]
    fn transaction_on_a_replica_does_not_delete_expired_keys() {
        let mut harness = harness_with_peer_owning("bar", false);
        harness.run("SET foo 1 PX 10");
        harness.take_effects();

        let routing = &harness.node().cluster.routing;
        let Route::Peer(peer) = routing.route(slot_of(b"bar")) else { panic!("bar is the other node's") };
        routing.set(slot_of(b"foo"), Route::Peer(peer), true);
        harness.now += 11;

        for line in ["READONLY", "MULTI", "GET foo"] {
            harness.run(line);
        }
        assert_eq!(harness.run("EXEC"), "*1|$-1|");
        assert_eq!(harness.take_effects(), [""; 0]);

        harness.node().cluster.routing.set(slot_of(b"foo"), Route::Mine, false);
        assert_eq!(harness.run("GET foo"), "$-1|");
        assert_eq!(harness.take_effects(), ["DEL foo"], "it was still there for the owner to delete");
    }

    #[test]
    fn transaction_must_use_one_slot_of_this_node() {
        let mut harness = harness_with_peer_owning("foo", false);
        harness.run("MULTI");
        assert!(harness.run("SET foo 1").starts_with("-MOVED "));
        assert!(harness.run("EXEC").starts_with("-EXECABORT "));
        harness.run("MULTI");
        assert_eq!(harness.run("SET a 1"), "+QUEUED|");
        assert_eq!(harness.run("SET b 1"), "+QUEUED|");
        assert!(harness.run("EXEC").starts_with("-CROSSSLOT "));
        harness.run("MULTI");
        assert_eq!(harness.run("SET {a}1 1"), "+QUEUED|");
        assert_eq!(harness.run("SET {a}2 1"), "+QUEUED|");
        assert_eq!(harness.run_flattened("EXEC"), "+OK +OK");
    }

    #[test]
    fn transaction_on_a_slot_without_owner_is_queued_only_if_a_failover_is_possible() {
        let mut harness = harness_with_peer_owning("bar", false);
        harness.node().cluster.routing.set(slot_of(b"foo"), Route::Down, false);
        harness.run("MULTI");
        assert_eq!(harness.run("SET foo 1"), "+QUEUED|");

        harness.node().cluster.routing.set_refuses_writes(true);
        assert!(harness.run("SET foo 1").starts_with("-CLUSTERDOWN Hash slot not served"));
        assert!(harness.run("EXEC").starts_with("-EXECABORT "));
    }

    #[test]
    fn transaction_is_refused_if_its_slot_goes_down_before_exec() {
        let mut harness = harness_with_peer_owning("bar", false);
        harness.node().cluster.routing.set_refuses_writes(true);
        harness.run("MULTI");
        assert_eq!(harness.run("SET foo 1"), "+QUEUED|");
        let refusal = harness.run("EXEC");
        assert!(refusal.starts_with("-CLUSTERDOWN The cluster is down and only accepts read commands"), "{refusal}");
        harness.run("MULTI");
        assert_eq!(harness.run("SET foo 1"), "+QUEUED|");
        harness.node().cluster.routing.set(slot_of(b"foo"), Route::Down, false);
        let refusal = harness.run("EXEC");
        assert!(refusal.starts_with("-CLUSTERDOWN Hash slot not served"), "{refusal}");
    }

    #[test]
    fn replica_port_serves_shard_channels_without_readonly() {
        let mut harness = harness_with_peer_owning("foo", true).on_replica_port();
        assert_eq!(harness.run("SPUBLISH foo hello"), ":0|");
        assert_eq!(harness.run("SSUBSCRIBE foo"), "*3|$10|ssubscribe|$3|foo|:1|");
    }

    #[test]
    fn redirect_port_has_only_database_0() {
        let mut harness = Harness::on_redirect_port();
        assert_eq!(harness.run("SELECT 0"), "+OK|");
        assert!(harness.run("SELECT 1").starts_with("-ERR SELECT is not allowed"));
        assert!(harness.run("SWAPDB 0 1").starts_with("-ERR SWAPDB is not allowed"));
        assert!(harness.run("MOVE k 1").starts_with("-ERR MOVE is not allowed"));
    }
}
