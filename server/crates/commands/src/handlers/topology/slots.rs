//! SLOTS, SHARDS and NODES: owners and replicas of the slots, for cluster clients.

use std::{fmt::Write as _, net::SocketAddr, sync::Arc};

use rondache_cluster::member::{ClientAddrs, NamedAddr, WEIGHT_ONE};
use rondache_config::ports::ClientPorts;
use rondache_protocol::{resp::writer::ReplyWriter, time::UnixTime};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_status::{ClusterStatus, MemberState, MemberStatus, SlotRange};
use rondache_system::clock;

use super::replicas::{self, reported_master_addr};
use crate::handlers::ctx::Ctx;

/// The status from which clients get their slot map. After the error they ask another node, or keep their old map.
fn status_with_usable_map(ctx: &Ctx<'_, '_>) -> Result<Arc<ClusterStatus>, CommandError> {
    let status = ctx.node.cluster_status();
    if !ctx.node.cluster.status.is_fit_for_clients(&status, clock::instant()) {
        return Err(CommandError::coded("LOADING This node does not know the owners of all slots yet"));
    }
    Ok(status)
}

/// `CLUSTER SLOTS`
pub(super) fn slots(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    let status = status_with_usable_map(ctx)?;
    write_slots(ctx, &status);
    Ok(())
}

/// Lists owners with their redirect ports, replicas with their replica ports. Clients identify a node by its
/// address, and do not accept a known replica as an owner. So no address may be listed as both.
pub(super) fn write_slots(ctx: &mut Ctx<'_, '_>, status: &ClusterStatus) {
    let runs = merged_ranges_with_owners(status);
    ctx.reply.array(runs.len());
    for (run, owner) in runs {
        let replicas: Vec<_> = run.replicas.iter().filter_map(|place| Some((*place, status.member(*place)?))).collect();
        ctx.reply.array(3 + replicas.len());
        ctx.reply.integer(i64::from(run.first));
        ctx.reply.integer(i64::from(run.last));

        if let Some(member) = status.member(owner) {
            let addr = redirect_port_addr(ctx, status, owner, member);
            write_node_entry(ctx, member, &addr, &member.id);
        }
        for (place, member) in replicas {
            let addr = replica_port_addr(ctx, status, place, member);
            write_node_entry(ctx, member, &addr, &replicas::replica_port_id(member));
        }
    }
}

/// Writes one node: address, port, id, metadata.
fn write_node_entry(ctx: &mut Ctx<'_, '_>, member: &MemberStatus, addr: &NamedAddr, id: &str) {
    ctx.reply.array(4);
    ctx.reply.bulk(addr.host().as_bytes());
    ctx.reply.integer(i64::from(addr.port()));
    ctx.reply.bulk(id.as_bytes());
    write_node_metadata(ctx, member);
}
/// Metadata for clients that know Rondache: the main port, which serves all keys, and the zone, by which they choose a
/// replica. Other clients ignore it.
fn write_node_metadata(ctx: &mut Ctx<'_, '_>, member: &MemberStatus) {
    let addrs = member.addrs.for_clients(ctx.session.client.uses_tls());
    let mut pairs: Vec<_> = addrs.map(|addrs| ("main-port", addrs.main.port().to_string())).into_iter().collect();
    if !member.zone.is_empty() {
        pairs.push(("availability-zone", member.zone.clone()));
    }
    if member.weight != WEIGHT_ONE {
        pairs.push(("weight", (f64::from(member.weight) / f64::from(WEIGHT_ONE)).to_string()));
    }

    ctx.reply.map(pairs.len());
    for (name, value) in pairs {
        ctx.reply.bulk(name.as_bytes());
        ctx.reply.bulk(value.as_bytes());
    }
}

/// The contiguous ranges of slots that have an owner, with their owners and their live replicas.
fn merged_ranges_with_owners(status: &ClusterStatus) -> Vec<(SlotRange, u16)> {
    let lives = |place: &u16| status.member(*place).is_some_and(|member| !member.state.is_gone());
    let mut runs: Vec<(SlotRange, u16)> = Vec::new();
    for range in &status.ranges {
        let Some(owner) = range.owner.filter(|owner| status.member(*owner).is_some()) else { continue };
        let mut replicas: Vec<u16> = range.replicas.iter().copied().filter(lives).collect();
        // Sort the replicas, so that more neighbouring slot ranges are equal and can be merged. Clients ignore the
        // order.
        replicas.sort_unstable();

        match runs.last_mut() {
            Some((run, known)) if *known == owner && run.replicas == replicas && run.last + 1 == range.first => {
                run.last = range.last;
            }
            _ => runs.push((SlotRange { replicas, ..range.clone() }, owner)),
        }
    }
    runs
}

/// `CLUSTER SHARDS`: every node is the master of its own shard. Only nodes that replicate all of its slots are listed
/// as replicas.
///
/// go-redis refuses commands on all masters while one of them is not online. So a member without slots is listed only
/// if it is healthy and stays.
pub(super) fn shards(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    let status = status_with_usable_map(ctx)?;
    let complete = replicas::full_replica_owner_pairs(&status);
    let shards: Vec<_> = status
        .known_members()
        .map(|(place, member)| (place, member, ranges_owned_by(&status, place)))
        .filter(|(_, member, runs)| {
            !runs.is_empty() || matches!(member.state, MemberState::Joining | MemberState::Active)
        })
        .collect();

    ctx.reply.array(shards.len());
    for (place, member, runs) in shards {
        let of_this = complete.iter().filter(|(_, owner)| *owner == place);
        let replicas: Vec<_> = of_this.filter_map(|(place, _)| Some((*place, status.member(*place)?))).collect();
        let reply = &mut ctx.reply;
        reply.map(2);
        reply.bulk(b"slots");
        reply.array(runs.len() * 2);
        for (first, last) in runs {
            reply.integer(i64::from(first));
            reply.integer(i64::from(last));
        }
        reply.bulk(b"nodes");
        reply.array(1 + replicas.len());
        let addr = redirect_port_addr(ctx, &status, place, member);
        describe_shard_member(ctx, member, &addr, &member.id, "master");
        for (place, member) in replicas {
            let addr = replica_port_addr(ctx, &status, place, member);
            describe_shard_member(ctx, member, &addr, &replicas::replica_port_id(member), "replica");
        }
    }
    Ok(())
}

fn describe_shard_member(ctx: &mut Ctx<'_, '_>, member: &MemberStatus, addr: &NamedAddr, id: &str, role: &str) {
    // A joining member is not `loading`: it serves each slot from the moment that it owns it.
    let health = if member.state.is_gone() { "fail" } else { "online" };
    let uses_tls = ctx.session.client.uses_tls();

    let reply = &mut ctx.reply;
    reply.map(7 + usize::from(uses_tls) + usize::from(addr.hostname.is_some()));
    let text = |reply: &mut ReplyWriter<'_>, name: &str, value: &str| {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    };
    text(reply, "id", id);
    reply.bulk(b"port");
    reply.integer(i64::from(addr.port()));
    if uses_tls {
        reply.bulk(b"tls-port");
        reply.integer(i64::from(addr.port()));
    }
    text(reply, "ip", &addr.addr.ip().to_string());
    text(reply, "endpoint", &addr.host());
    if let Some(name) = &addr.hostname {
        text(reply, "hostname", name);
    }
    text(reply, "role", role);
    reply.bulk(b"replication-offset");
    reply.integer(0);
    text(reply, "health", health);
}

/// `CLUSTER NODES`
pub(super) fn nodes(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    let status = status_with_usable_map(ctx)?;
    let is_replica = replicas::reported_master_addr(ctx, &status).is_some();

    let mut text = String::new();
    for (place, member) in status.known_members() {
        let addr = redirect_port_addr(ctx, &status, place, member);
        let is_myself = place == status.myself && !is_replica;
        text.push_str(&cluster_nodes_line(
            &status,
            member,
            &NodeRole { id: &member.id, addr, master: None, is_myself },
        ));
        for (first, last) in ranges_owned_by(&status, place) {
            // Writing to a String cannot fail.
            let _ = if first == last { write!(text, " {first}") } else { write!(text, " {first}-{last}") };
        }
        text.push('\n');
    }

    for (_, line) in replica_lines(ctx, &status) {
        text.push_str(&line);
        text.push('\n');
    }

    ctx.reply.verbatim(*b"txt", text.as_bytes());
    Ok(())
}

/// `CLUSTER REPLICAS node-id`: the replicas that `CLUSTER NODES` lists.
pub(super) fn replicas(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    requested_member_state(ctx, args)?;
    let status = ctx.node.cluster_status();
    let wanted = status.member_index_of(&String::from_utf8_lossy(args.get(2)));
    let mut lines = replica_lines(ctx, &status);
    lines.retain(|(owner, _)| Some(*owner) == wanted);
    ctx.reply.array(lines.len());
    lines.iter().for_each(|(_, line)| ctx.reply.bulk(line.as_bytes()));
    Ok(())
}

/// The lines of `CLUSTER NODES` for the members that are shown as replicas. Each line comes with the member index of
/// that replica's owner.
fn replica_lines(ctx: &Ctx<'_, '_>, status: &ClusterStatus) -> Vec<(u16, String)> {
    let describe = |(place, owner): (u16, u16)| {
        let member = status.member(place)?;
        let master = status.member(owner)?;
        let addr = replica_port_addr(ctx, status, place, member);
        let is_myself = place == status.myself && ctx.session.caller.is_on_replica_port();
        let role = NodeRole { id: &replicas::replica_port_id(member), addr, master: Some(&master.id), is_myself };
        Some((owner, cluster_nodes_line(status, member, &role)))
    };
    replicas::full_replica_owner_pairs(status).into_iter().filter_map(describe).collect()
}

/// `CLUSTER COUNT-FAILURE-REPORTS node-id`
pub(super) fn count_failure_reports(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let state = requested_member_state(ctx, args)?;
    ctx.reply.integer(i64::from(matches!(state, MemberState::Suspect | MemberState::Dead)));
    Ok(())
}

/// The state of the member whose id is the third argument.
fn requested_member_state(ctx: &Ctx<'_, '_>, args: &Args<'_>) -> Result<MemberState, CommandError> {
    let id = String::from_utf8_lossy(args.get(2));
    let status = ctx.node.cluster_status();
    let member = status.member_index_of(&id).and_then(|place| status.member(place));
    member.map(|member| member.state).ok_or_else(|| {
        let shown: String = id.chars().take(128).collect();
        CommandError::err(format_args!("Unknown node {shown}"))
    })
}

/// A node as cluster clients see it: a master at its redirect port, and a replica at its replica port.
struct NodeRole<'a> {
    id: &'a str,
    addr: NamedAddr,
    /// The replica's master. `None` for a master.
    master: Option<&'a str>,
    /// Whether the asking client is connected to `addr`. `CLUSTER NODES` shows this as the flag `myself`.
    is_myself: bool,
}

/// A line of `CLUSTER NODES` without its slots: id, address, flags, master, ping sent, pong received, epoch, link.
fn cluster_nodes_line(status: &ClusterStatus, member: &MemberStatus, role: &NodeRole<'_>) -> String {
    let myself = if role.is_myself { "myself," } else { "" };
    let kind = if role.master.is_some() { "slave" } else { "master" };
    let health = match member.state {
        _ if role.is_myself => "",
        MemberState::Dead | MemberState::Left => ",fail",
        MemberState::Suspect => ",fail?",
        MemberState::Joining | MemberState::Active | MemberState::Leaving => "",
    };
    let heard_at = if role.is_myself || member.state.is_gone() { UnixTime::ZERO } else { clock::unix_time() };
    let link = if member.state.is_gone() { "disconnected" } else { "connected" };
    // The name also replaces the IP address, because some clients ignore the field after the comma.
    let hostname = role.addr.hostname.as_ref().map(|name| format!(",{name}")).unwrap_or_default();

    format!(
        "{} {}:{}@{}{hostname} {myself}{kind}{health} {} 0 {heard_at} {} {link}",
        role.id,
        role.addr.host(),
        role.addr.port(),
        member.addrs.bus.port(),
        role.master.unwrap_or("-"),
        status.epoch,
    )
}

/// The slots that the member with index `place` owns, as the longest possible ranges. A range is not split where its
/// slots have different replicas. Nodes learn of new replicas at different times, so they would show different ranges,
/// and tools would report that the nodes disagree.
fn ranges_owned_by(status: &ClusterStatus, place: u16) -> Vec<(u16, u16)> {
    let mut runs: Vec<(u16, u16)> = Vec::new();
    for range in status.ranges.iter().filter(|range| range.owner == Some(place)) {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == range.first => *last = range.last,
            _ => runs.push((range.first, range.last)),
        }
    }
    runs
}

/// `ROLE`: reports this node as a master, with the nodes that replicate its slots. At the replica port it reports a
/// replica instead, if this node replicates all slots of some owner.
pub(super) fn role(ctx: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    let status = ctx.node.cluster_status();
    if let Some(master) = reported_master_addr(ctx, &status) {
        ctx.reply.array(5);
        ctx.reply.bulk(b"slave");
        ctx.reply.bulk(master.host().as_bytes());
        ctx.reply.integer(i64::from(master.port()));
        ctx.reply.bulk(b"connected");
        ctx.reply.integer(0);
        return Ok(());
    }

    let replica_members = replica_members(&status);
    ctx.reply.array(3);
    ctx.reply.bulk(b"master");
    ctx.reply.integer(0);
    ctx.reply.array(replica_members.len());
    for member in replica_members {
        let addr = main_port_addr(ctx, member);
        ctx.reply.array(3);
        ctx.reply.bulk(addr.host().as_bytes());
        ctx.reply.bulk_integer(i64::from(addr.port()));
        ctx.reply.bulk(b"0");
    }
    Ok(())
}

/// The live members that replicate slots of this node, for ROLE and INFO. Clients pass the list's length to WAIT, so
/// the list is cut to the lowest replica count of any slot. WAIT might never reach a higher count.
pub(in crate::handlers) fn replica_members(status: &ClusterStatus) -> Vec<&MemberStatus> {
    let mut places: Vec<u16> = status
        .ranges
        .iter()
        .filter(|range| range.owner == Some(status.myself))
        .flat_map(|range| range.replicas.iter().copied())
        .collect();
    places.sort_unstable();
    places.dedup();
    let members = places.into_iter().filter_map(|place| status.member(place));
    let reachable = status.ranges.iter().map(|range| range.replicas.len()).fold(status.replicas, usize::min);
    members.filter(|member| !member.state.is_gone()).take(reachable).collect()
}

/// The main port of another member: with TLS if this client uses TLS, and the member has such a port.
pub(in crate::handlers) fn main_port_addr(ctx: &Ctx<'_, '_>, member: &MemberStatus) -> NamedAddr {
    let addrs = member.addrs.for_clients(ctx.session.client.uses_tls());
    member.named(addrs.map_or(member.addrs.client, |addrs| addrs.main))
}

// The addresses at which cluster clients reach members.
//
// A client with TLS gets the TLS ports, and other clients get the plain ports. If a member has no such port, the client
// gets this node's address instead, and this node forwards the commands.

/// The address at which this client reaches the redirect port of `member`. `place` is the member's index in `status`.
pub(super) fn redirect_port_addr(
    ctx: &Ctx<'_, '_>,
    status: &ClusterStatus,
    place: u16,
    member: &MemberStatus,
) -> NamedAddr {
    peer_client_addrs(ctx, status, place, member)
        .map_or_else(|| own_reachable_addr(ctx, |ports| ports.redirect), |addrs| member.named(addrs.redirect))
}

/// The address at which this client reaches the replica port of `member`. `place` is the member's index in `status`.
pub(super) fn replica_port_addr(
    ctx: &Ctx<'_, '_>,
    status: &ClusterStatus,
    place: u16,
    member: &MemberStatus,
) -> NamedAddr {
    peer_client_addrs(ctx, status, place, member)
        .map_or_else(|| own_reachable_addr(ctx, |ports| ports.replica), |addrs| member.named(addrs.replica))
}

/// Another member's TLS or plain addresses, whichever this client uses. `None` if the member has no such addresses, or
/// is this node.
fn peer_client_addrs(
    ctx: &Ctx<'_, '_>,
    status: &ClusterStatus,
    place: u16,
    member: &MemberStatus,
) -> Option<ClientAddrs> {
    let addrs = member.addrs.for_clients(ctx.session.client.uses_tls());
    addrs.filter(|_| place != status.myself)
}

fn own_reachable_addr(ctx: &Ctx<'_, '_>, choose: impl FnOnce(ClientPorts) -> Vec<SocketAddr>) -> NamedAddr {
    let client = &ctx.session.client;
    let settings = ctx.node.settings.load();
    let addr =
        settings.addr_reachable_by_client(&choose(settings.client_ports(client.uses_tls())), client.local_addr.ip());
    NamedAddr::new(addr, settings.advertised_hostname())
}

#[cfg(test)]
mod tests {
    use rondache_status::{MemberState, three_nodes};

    use super::*;
    use crate::executor::harness::Harness;

    #[test]
    fn single_node_owns_all_slots() {
        let reply = Harness::on_redirect_port().run("CLUSTER SLOTS");
        assert!(reply.starts_with("*1|*3|:0|:16383|*4|$9|127.0.0.1|:7379|$40|"), "{reply}");
        assert!(reply.ends_with("|*2|$9|main-port|$4|6379|"), "{reply}");
    }

    #[test]
    fn no_address_or_id_is_both_an_owner_and_a_replica() {
        let mut harness = Harness::on_redirect_port();
        harness.node().cluster.status.publish(three_nodes());
        let reply = harness.run("CLUSTER SLOTS");
        assert!(reply.starts_with("*3|*4|:0|:5461|*4|$9|127.0.0.1|:7379|$40|"), "{reply}");
        assert!(reply.contains(&format!("|:10002|$40|{:032x}00000002|", 2)), "{reply}");
        assert!(reply.contains(&format!("|:8002|$40|{:032x}00000000|", 2)), "{reply}");
        assert!(reply.contains("|:9379|"), "its own replica port: {reply}");
    }

    #[test]
    fn replicas_on_dead_nodes_are_left_out() {
        let mut status = three_nodes();
        status.members[1].state = MemberState::Dead;
        assert!(merged_ranges_with_owners(&status).iter().all(|(run, _)| !run.replicas.contains(&1)));
    }

    #[test]
    fn runs_with_the_same_replicas_are_merged() {
        let mut status = three_nodes();
        let mut rest = status.ranges[0].clone();
        status.ranges[0].last = 99;
        rest.first = 100;
        status.ranges[0].replicas = vec![1, 2];
        rest.replicas = vec![2, 1];
        status.ranges.insert(1, rest);
        assert_eq!(merged_ranges_with_owners(&status).len(), 3);
    }

    #[test]
    fn replica_of_all_slots_is_in_the_shard_of_its_owner() {
        let mut harness = Harness::on_redirect_port();
        harness.node().cluster.status.publish(three_nodes());
        let reply = harness.run("CLUSTER SHARDS");
        assert!(reply.starts_with("*3|*4|$5|slots|*2|:0|:5461|$5|nodes|*2|*14|$2|id|$40|"), "{reply}");
        assert!(reply.contains("|:10002|$2|ip|$9|127.0.0.1|$8|endpoint|$9|127.0.0.1|$4|role|$7|replica|"), "{reply}");
    }

    #[test]
    fn member_without_slots_is_an_online_shard_or_none() {
        for (state, count) in [(MemberState::Joining, 3), (MemberState::Leaving, 2), (MemberState::Dead, 2)] {
            let mut status = three_nodes();
            status.members[2].state = state;
            status.ranges[2].owner = Some(1);
            let mut harness = Harness::on_redirect_port();
            harness.node().cluster.status.publish(status);

            let reply = harness.run("CLUSTER SHARDS");
            assert!(reply.starts_with(&format!("*{count}|")), "{reply}");
            assert_eq!(reply.matches("|health|").count(), reply.matches("|online|").count(), "{reply}");
        }
    }

    #[test]
    fn single_node_is_one_shard() {
        let reply = Harness::on_redirect_port().run("CLUSTER SHARDS");
        assert!(reply.starts_with("*1|*4|$5|slots|*2|:0|:16383|$5|nodes|*1|*14|$2|id|$40|"), "{reply}");
        assert!(
            reply.contains("|$4|port|:7379|$2|ip|$9|127.0.0.1|$8|endpoint|$9|127.0.0.1|$4|role|$6|master|"),
            "{reply}"
        );
    }

    #[test]
    fn single_node_is_one_line() {
        let mut harness = Harness::on_redirect_port();
        let id = harness.node().cluster.identity.id.to_string();
        let line = harness.run_flattened("CLUSTER NODES");
        assert_eq!(
            line,
            format!("{id} 127.0.0.1:7379@16379 myself,master - 0 0 0 connected 0-16383\\n").replace("\\n", "\n")
        );
    }

    #[test]
    fn other_members_are_listed_with_their_state() {
        let mut harness = Harness::on_redirect_port();
        let mut status = three_nodes();
        status.members[2].state = rondache_status::MemberState::Dead;
        harness.node().cluster.status.publish(status);
        let text = harness.run_flattened("CLUSTER NODES");
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[1].contains(" 127.0.0.1:8002@17002 master - 0 "), "{text}");
        assert!(lines[1].ends_with(" connected 5462-10923"), "{text}");
        assert!(lines[2].contains(" master,fail - 0 0 ") && lines[2].ends_with(" disconnected 10924-16383"), "{text}");
    }

    #[test]
    fn slots_with_different_replicas_are_one_run() {
        let mut harness = Harness::on_redirect_port();
        let mut status = three_nodes();
        let mut rest = status.ranges[1].clone();
        status.ranges[1].last = 5999;
        rest.first = 6000;
        rest.replicas = vec![0, 2];
        status.ranges.insert(2, rest);
        harness.node().cluster.status.publish(status);
        let text = harness.run_flattened("CLUSTER NODES");
        assert!(text.contains(" connected 5462-10923"), "{text}");
    }

    #[test]
    fn client_with_tls_gets_only_the_ports_with_tls_of_other_members() {
        let mut status = ClusterStatus { replicas: 1, ..three_nodes() };
        let at = |port| ([127, 0, 0, 1], port).into();
        status.members[1].addrs.tls = Some(ClientAddrs { main: at(7102), redirect: at(8102), replica: at(10_102) });
        let mut harness = Harness::on_redirect_port();
        harness.node().cluster.status.publish(status);
        harness.node().clients.all()[0].publish_uses_tls(true);

        for (line, expected) in [
            ("ROLE", "|7102|"),
            ("INFO replication", ",port=7102,"),
            ("CLUSTER SLOTS", "|:10102|"),
            ("CLUSTER SHARDS", "|tls-port|:8102|"),
            ("CLUSTER NODES", ":8102@"),
        ] {
            let reply = harness.run(line);
            let mut words = reply.split(|letter: char| !letter.is_alphanumeric());
            assert!(reply.contains(expected), "{line}: {reply}");
            assert!(!words.any(|word| ["7002", "8002", "10002"].contains(&word)), "{line}: {reply}");
        }
    }

    #[test]
    fn unknown_node_ids_are_refused() {
        let mut harness = Harness::on_redirect_port();
        let id = harness.node().cluster.identity.id.to_string();
        assert_eq!(harness.run(&format!("CLUSTER REPLICAS {id}")), "*0|");
        assert_eq!(harness.run(&format!("CLUSTER COUNT-FAILURE-REPORTS {id}")), ":0|");
        assert_eq!(harness.run("CLUSTER REPLICAS x"), "-ERR Unknown node x|");
    }

    #[test]
    fn members_that_replicate_a_slot_are_replicas() {
        let mut harness = Harness::on_redirect_port();
        assert_eq!(harness.run_flattened("ROLE"), "master :0");
        harness.node().cluster.status.publish(ClusterStatus { replicas: 1, ..three_nodes() });
        assert_eq!(harness.run_flattened("ROLE"), "master :0 127.0.0.1 7002 0");
    }
}
