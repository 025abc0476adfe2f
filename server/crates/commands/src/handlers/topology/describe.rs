//! INFO, MYID, MYSHARDID, LINKS, STATUS: the cluster's state.

use std::fmt::Write as _;

use rondache_peers::status::{GossipCount, GossipStats};
use rondache_protocol::slot::SLOTS;
use rondache_request::error::{CommandError, CommandResult};
use rondache_status::{ClusterStatus, MemberState};

use super::replicas;
use crate::handlers::ctx::Ctx;

/// `CLUSTER INFO`
pub(super) fn info(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    let status = ctx.node.cluster_status();
    let mut text = String::new();
    for (name, value) in cluster_info_fields(&status, &ctx.node.cluster.gossip_stats) {
        // Writing to a String cannot fail.
        let _ = write!(text, "{name}:{value}\r\n");
    }
    ctx.reply.verbatim(*b"txt", text.as_bytes());
    Ok(())
}

/// Redis's fields, followed by those that only Rondache has.
fn cluster_info_fields(status: &ClusterStatus, gossip: &GossipStats) -> Vec<(&'static str, String)> {
    let owned_in = |state: MemberState| -> u32 {
        status.members.iter().filter(|member| member.state == state).map(|member| member.slots_owned).sum()
    };
    let served = status.slots_served();
    let suspect = owned_in(MemberState::Suspect);
    let dead = owned_in(MemberState::Dead);
    let state = if served == u32::from(SLOTS) && !status.is_searching_for_cluster() { "ok" } else { "fail" };
    let size = status.members.iter().filter(|member| member.slots_owned > 0).count();
    let moving = &status.rebalancing;

    vec![
        ("cluster_state", state.to_owned()),
        ("cluster_slots_assigned", (served + dead).to_string()),
        ("cluster_slots_ok", served.saturating_sub(suspect).to_string()),
        ("cluster_slots_pfail", suspect.to_string()),
        ("cluster_slots_fail", dead.to_string()),
        ("cluster_known_nodes", status.known_members().count().to_string()),
        ("cluster_size", size.to_string()),
        ("cluster_current_epoch", status.epoch.to_string()),
        ("cluster_my_epoch", status.epoch.to_string()),
        ("cluster_stats_messages_sent", gossip.get(GossipCount::DatagramsSent).to_string()),
        ("cluster_stats_messages_received", gossip.get(GossipCount::DatagramsReceived).to_string()),
        ("total_cluster_links_buffer_limit_exceeded", "0".to_owned()),
        ("cluster_id", status.cluster_id.clone()),
        ("cluster_name", status.cluster_name.clone()),
        ("cluster_has_majority", u8::from(status.has_majority).to_string()),
        ("cluster_view_version", status.view_version.to_string()),
        ("cluster_plan_version", status.plan_version.to_string()),
        ("cluster_replicas", status.replicas.to_string()),
        ("cluster_slots_moving", moving.slots_moving.to_string()),
        ("cluster_slots_to_move", moving.slots_left.to_string()),
        ("cluster_takeovers_firm", status.takeovers.firm.to_string()),
        ("cluster_takeovers_provisional", status.takeovers.provisional.to_string()),
        ("cluster_takeovers_cold", status.takeovers.cold.to_string()),
    ]
}

/// `CLUSTER MYID`
pub(super) fn my_id(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    let status = ctx.node.cluster_status();
    let replica =
        status.me().filter(|_| replicas::reported_master_addr(ctx, &status).is_some()).map(replicas::replica_port_id);
    let id = replica.unwrap_or_else(|| ctx.node.cluster.identity.id.to_string());
    ctx.reply.bulk(id.as_bytes());
    Ok(())
}

/// `CLUSTER MYSHARDID`: the node's id with a different suffix, so that a shard id is never equal to a node id.
pub(super) fn my_shard_id(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    ctx.reply.bulk(format!("{:032x}00000001", ctx.node.cluster.identity.id.0).as_bytes());
    Ok(())
}

/// `CLUSTER LINKS`
pub(super) fn links(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    let status = ctx.node.cluster_status();
    let reply = &mut ctx.reply;
    reply.array(status.links.len());
    for link in &status.links {
        let waiting_bytes = i64::try_from(link.waiting_bytes).unwrap_or(i64::MAX);
        reply.map(6);
        reply.bulk(b"direction");
        reply.bulk(if link.is_outgoing { b"to" } else { b"from" });
        reply.bulk(b"node");
        reply.bulk(link.node.as_bytes());
        reply.bulk(b"create-time");
        reply.integer(i64::try_from(link.since.as_ms()).unwrap_or(i64::MAX));
        reply.bulk(b"events");
        reply.bulk(if waiting_bytes > 0 { b"rw" } else { b"r" });
        reply.bulk(b"send-buffer-allocated");
        reply.integer(waiting_bytes);
        reply.bulk(b"send-buffer-used");
        reply.integer(waiting_bytes);
    }
    Ok(())
}

/// `RONDACHE ADVISE`
pub(super) fn advise(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    if ctx.waiting.is_in_transaction_or_script() {
        return Err(CommandError::err("a transaction cannot wait for the other members"));
    }
    ctx.ks.release();
    let gathered = ctx.node.poll_member_details().ok_or(CommandError::Pending)?;
    let user = ctx.session.login.user.as_ref().unwrap_or(ctx.settings.users.default_user());
    let json = serde_json::to_string(&ctx.node.advise(&gathered, user)).map_err(CommandError::err)?;
    ctx.reply.verbatim(*b"txt", json.as_bytes());
    Ok(())
}

/// `RONDACHE STATUS`
pub(super) fn status(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    let keys = ctx.ks.db_sizes().iter().map(|size| size.keys as u64).sum();
    let mut status = ctx.node.cluster_status_with_own_stats(keys);
    if !ctx.waiting.is_in_transaction_or_script() {
        ctx.ks.release();
        let user = ctx.session.login.user.as_ref().unwrap_or(ctx.settings.users.default_user());
        status.evictions = ctx.node.evictions(user);
    }

    let json = serde_json::to_string(&status).map_err(CommandError::err)?;
    ctx.reply.verbatim(*b"txt", json.as_bytes());
    Ok(())
}

#[cfg(test)]
mod tests {
    use rondache_protocol::time::UnixTime;
    use rondache_status::three_nodes;

    use super::*;
    use crate::executor::harness::Harness;

    #[test]
    fn single_node_is_a_healthy_cluster() {
        let info = Harness::on_redirect_port().run("CLUSTER INFO");
        for line in ["cluster_state:ok|", "cluster_slots_ok:16384|", "cluster_known_nodes:1|", "cluster_size:1|"] {
            assert!(info.contains(line), "{line} in {info}");
        }
    }

    #[test]
    fn state_is_fail_while_an_owner_is_dead() {
        let mut status = three_nodes();
        status.members[0].state = MemberState::Suspect;
        status.members[2].state = MemberState::Dead;
        let gossip = GossipStats::default();
        let value = |name| {
            cluster_info_fields(&status, &gossip)
                .into_iter()
                .find(|(known, _)| *known == name)
                .map(|(_, value)| value)
                .unwrap()
        };

        assert_eq!(value("cluster_state"), "fail");
        assert_eq!(value("cluster_slots_fail"), "5460");
        assert_eq!(value("cluster_slots_pfail"), "5462");
        assert_eq!(value("cluster_slots_ok"), "5462");
    }

    #[test]
    fn ids_have_40_digits() {
        let mut harness = Harness::on_redirect_port();
        let id = harness.run("CLUSTER MYID");
        let shard = harness.run("CLUSTER MYSHARDID");
        assert!(id.starts_with("$40|") && shard.starts_with("$40|") && id != shard, "{id} {shard}");
    }

    #[test]
    fn the_status_counts_the_nodes_own_keys() {
        let mut harness = Harness::on_redirect_port();
        harness.run("SET k v");
        let reply = harness.run_flattened("RONDACHE STATUS");
        let status: ClusterStatus = serde_json::from_str(&reply).unwrap();
        assert_eq!(status.me().unwrap().keys, Some(1));
    }

    #[test]
    fn links_are_listed_with_their_queued_bytes() {
        let mut harness = Harness::on_redirect_port();
        assert_eq!(harness.run("CLUSTER LINKS"), "*0|");

        let mut status = three_nodes();
        status.links.push(rondache_status::LinkStatus {
            node: "x".to_owned(),
            is_outgoing: true,
            since: UnixTime::from_ms(5),
            waiting_bytes: 7,
        });
        harness.node().cluster.status.publish(status);

        assert_eq!(
            harness.run_flattened("CLUSTER LINKS"),
            "direction to node x create-time :5 events rw send-buffer-allocated :7 send-buffer-used :7"
        );
    }
}
