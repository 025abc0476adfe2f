//! NODES and REPLICAS: lists of nodes as lines of text.

use std::{fmt::Write as _, net::SocketAddr};

use super::{
    super::{CommandError, CommandResult, args::Args, ctx::Ctx},
    endpoint, replicas,
};
use crate::{
    cluster::status::{ClusterStatus, MemberState, MemberStatus},
    node::clock,
};

/// `CLUSTER NODES`
pub(super) fn nodes(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    let status = ctx.node.cluster_status();
    let is_replica = replicas::master_of(ctx, &status).is_some();
    let mut text = String::new();
    for (place, member) in status.known_members() {
        let addr = endpoint::redirect(ctx, &status, place, member);
        let is_myself = place == status.myself && !is_replica;
        text.push_str(&line(&status, member, &Role { id: &member.id, addr, master: None, is_myself }));
        for (first, last) in runs_of(&status, place) {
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
    ctx.session.adds_up_nodes = true;
    Ok(())
}

/// `CLUSTER REPLICAS node-id`: the replicas that `CLUSTER NODES` lists.
pub(super) fn replicas(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    known(ctx, args)?;
    let status = ctx.node.cluster_status();
    let wanted = status.place_of(&String::from_utf8_lossy(args.get(2)));
    let mut lines = replica_lines(ctx, &status);
    lines.retain(|(owner, _)| Some(*owner) == wanted);
    ctx.reply.array(lines.len());
    lines.iter().for_each(|(_, line)| ctx.reply.bulk(line.as_bytes()));
    Ok(())
}

/// The nodes that replicate all slots of an owner, each as the owner's place and the replica's line.
fn replica_lines(ctx: &Ctx<'_, '_>, status: &ClusterStatus) -> Vec<(u16, String)> {
    let describe = |(place, owner): (u16, u16)| {
        let (member, master) = (status.member(place)?, status.member(owner)?);
        let addr = endpoint::replica(ctx, status, place, member);
        let is_myself = place == status.myself && ctx.session.caller.is_on_replica_port();
        let role = Role { id: &replicas::id(member), addr, master: Some(&master.id), is_myself };
        Some((owner, line(status, member, &role)))
    };
    replicas::complete(status).into_iter().filter_map(describe).collect()
}

/// `CLUSTER COUNT-FAILURE-REPORTS node-id`
pub(super) fn count_failure_reports(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let state = known(ctx, args)?;
    ctx.reply.integer(i64::from(matches!(state, MemberState::Suspect | MemberState::Dead)));
    Ok(())
}

/// The state of the member whose id is the third argument.
fn known(ctx: &Ctx<'_, '_>, args: &Args<'_>) -> Result<MemberState, CommandError> {
    let id = String::from_utf8_lossy(args.get(2));
    let status = ctx.node.cluster_status();
    let member = status.place_of(&id).and_then(|place| status.member(place));
    member.map(|member| member.state).ok_or_else(|| {
        let shown: String = id.chars().take(128).collect();
        CommandError::err(format_args!("Unknown node {shown}"))
    })
}

/// A node as cluster clients see it: a master at its redirect port, and a replica at its replica port.
struct Role<'a> {
    id: &'a str,
    addr: SocketAddr,
    /// The replica's master. `None` for a master.
    master: Option<&'a str>,
    /// Whether the client is connected to this port.
    is_myself: bool,
}

/// A line without slots: id, address, flags, master, ping sent, pong received, epoch, link.
fn line(status: &ClusterStatus, member: &MemberStatus, role: &Role<'_>) -> String {
    let myself = if role.is_myself { "myself," } else { "" };
    let kind = if role.master.is_some() { "slave" } else { "master" };
    let health = match member.state {
        _ if role.is_myself => "",
        MemberState::Dead | MemberState::Left => ",fail",
        MemberState::Suspect => ",fail?",
        MemberState::Joining | MemberState::Active | MemberState::Leaving => "",
    };
    let heard_ms = if role.is_myself || member.state.is_gone() { 0 } else { clock::unix_ms() };
    let link = if member.state.is_gone() { "disconnected" } else { "connected" };
    format!(
        "{} {}:{}@{} {myself}{kind}{health} {} 0 {heard_ms} {} {link}",
        role.id,
        role.addr.ip(),
        role.addr.port(),
        member.addrs.bus.port(),
        role.master.unwrap_or("-"),
        status.epoch,
    )
}

/// A member's slots as the longest possible runs. The status also divides its ranges by their replicas. Nodes learn of
/// new replicas at different times, and tools that compare the output of several nodes would report a disagreement.
fn runs_of(status: &ClusterStatus, place: u16) -> Vec<(u16, u16)> {
    let mut runs: Vec<(u16, u16)> = Vec::new();
    for range in status.ranges.iter().filter(|range| range.owner == Some(place)) {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == range.first => *last = range.last,
            _ => runs.push((range.first, range.last)),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use crate::{cluster::status::tests::three, session::harness::Harness};

    #[test]
    fn single_node_is_one_line() {
        let mut harness = Harness::unjittered();
        let id = harness.node().cluster.identity.id.to_string();
        let line = harness.call("CLUSTER NODES");
        assert_eq!(
            line,
            format!("{id} 127.0.0.1:7379@16379 myself,master - 0 0 0 connected 0-16383\\n").replace("\\n", "\n")
        );
    }

    #[test]
    fn other_members_are_listed_with_their_state() {
        let mut harness = Harness::unjittered();
        let mut status = three();
        status.members[2].state = crate::cluster::status::MemberState::Dead;
        harness.node().cluster.status.publish(status);
        let text = harness.call("CLUSTER NODES");
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[1].contains(" 127.0.0.1:8002@17002 master - 0 "), "{text}");
        assert!(lines[1].ends_with(" connected 5462-10923"), "{text}");
        assert!(lines[2].contains(" master,fail - 0 0 ") && lines[2].ends_with(" disconnected 10924-16383"), "{text}");
    }

    #[test]
    fn slots_with_different_replicas_are_one_run() {
        let mut harness = Harness::unjittered();
        let mut status = three();
        let mut rest = status.ranges[1].clone();
        (status.ranges[1].last, rest.first, rest.copies) = (5999, 6000, vec![0, 2]);
        status.ranges.insert(2, rest);
        harness.node().cluster.status.publish(status);
        let text = harness.call("CLUSTER NODES");
        assert!(text.contains(" connected 5462-10923"), "{text}");
    }

    #[test]
    fn unknown_node_ids_are_refused() {
        let mut harness = Harness::unjittered();
        let id = harness.node().cluster.identity.id.to_string();
        assert_eq!(harness.run(&format!("CLUSTER REPLICAS {id}")), "*0|");
        assert_eq!(harness.run(&format!("CLUSTER COUNT-FAILURE-REPORTS {id}")), ":0|");
        assert_eq!(harness.run("CLUSTER REPLICAS x"), "-ERR Unknown node x|");
    }
}
