//! The cluster: <https://valkey.io/commands/?group=cluster>.
//!
//! The main port looks like one Redis, because clients that detect a cluster would refuse commands with keys of several
//! slots. So CLUSTER works only at the *redirect port* and the *replica port*, which follow the rules of Redis Cluster.
//! The Rust client and the command line use RONDACHE, which works at every port.

mod describe;
mod replicas;
mod slot_stats;
mod slots;

use rondache_config::parameters;
use rondache_protocol::{bus::identity::NodeId, slot::SLOTS};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_status::MemberStatus;

pub(super) use self::{
    replicas::reported_master_addr,
    slots::{main_port_addr, replica_members},
};
use super::{
    ctx::{Ctx, HandlerList},
    help, resolve_subcommand, unknown_subcommand_error,
};

/// The handlers of this command family, by command name.
pub(super) const HANDLERS: HandlerList = &[
    ("asking", asking),
    ("cluster", cluster),
    ("readonly", readonly),
    ("readwrite", readwrite),
    ("role", slots::role),
    ("rondache", rondache),
];

/// Refuses a command of Redis Cluster at the main port.
fn reject_on_main_port(ctx: &Ctx<'_, '_>) -> CommandResult {
    if ctx.session.caller.is_redirected() {
        return Ok(());
    }
    let ports = ctx.settings.client_ports(ctx.session.client.uses_tls());
    let port = ports.redirect.first().map(|addr| ctx.settings.advertised_addr(*addr).port());
    let advice = port.map(|port| format!(". Cluster clients connect to port {port}"));
    Err(CommandError::err(format_args!("This instance has cluster support disabled{}", advice.unwrap_or_default())))
}

/// `RONDACHE ADMIT | ADVISE | FORGET | LEAVE | SLOTS | STATUS | STOP | WEIGHT | HELP`
fn rondache(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    match resolve_subcommand(ctx.spec, args)?.name {
        "admit" if ctx.node.cluster.status(ctx.settings).is_searching_for_cluster() => {
            return Err(CommandError::err(
                "this node is the one that waits; send this to the node that it wants to join",
            ));
        }
        "admit" => {
            ctx.node.cluster.problems.obstacles.admit();
            ctx.reply.ok();
        }
        "advise" => return describe::advise(ctx),
        "forget" => return forget(ctx, args),
        "leave" => return leave(ctx),
        "status" => return describe::status(ctx),
        "stop" => {
            tracing::info!(client = %ctx.session.client.addr, "the whole cluster was told to stop");
            ctx.node.cluster.control.stop_all();
            ctx.node.stop();
            ctx.reply.ok();
        }
        "weight" => return weight(ctx, args),
        // Hide the slots if database 0 keeps all its keys in one slot. A client that knows the slots computes each
        // key's slot from its name. It would then refuse multi-key commands that work here.
        "slots" if ctx.session.db == 0 && ctx.ks.database().whole_slot().is_some() => ctx.reply.null(),
        // The Rust client needs no complete map: it sends commands for the gaps to a main port.
        "slots" => slots::write_slots(ctx, &ctx.node.cluster_status()),
        _ => help::reply(
            ctx,
            args,
            &[
                ("ADMIT", "Let a second node join, although some commands of the clients will fail then."),
                ("ADVISE", "Show what other sizes would bring, and the families of keys, as JSON."),
                ("FORGET [FORCE] <member> [<member> ...]", "Stop waiting for dead members that will not come back."),
                ("LEAVE", "Give this node's slots to others, then end it."),
                ("SLOTS", "List the owner and the replicas of each range of slots."),
                ("STATUS", "Show all that this node knows of the cluster, as JSON."),
                ("STOP", "Stop all nodes, which save their keys."),
                ("WEIGHT [<weight>]", "Show or change this node's share against the others'."),
            ],
        ),
    }
    Ok(())
}

/// `CLUSTER …`
fn cluster(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let name = resolve_subcommand(ctx.spec, args)?.name;
    reject_on_main_port(ctx)?;
    if let Some(instead) = unsupported_subcommand_hint(name) {
        return Err(CommandError::err(instead));
    }

    match name {
        "count-failure-reports" => slots::count_failure_reports(ctx, args),
        "countkeysinslot" => countkeysinslot(ctx, args),
        "getkeysinslot" => getkeysinslot(ctx, args),
        "help" => {
            help::reply(ctx, args, HELP);
            Ok(())
        }
        "info" => describe::info(ctx),
        "keyslot" => keyslot(ctx, args),
        "links" => describe::links(ctx),
        "myid" => describe::my_id(ctx),
        "myshardid" => describe::my_shard_id(ctx),
        "nodes" => slots::nodes(ctx),
        "replicas" | "slaves" => slots::replicas(ctx, args),
        "shards" => slots::shards(ctx),
        "slot-stats" => slot_stats::slot_stats(ctx, args),
        "slots" => slots::slots(ctx),
        _ => Err(unknown_subcommand_error(ctx.spec, args)),
    }
}

const HELP: &[(&str, &str)] = &[
    ("COUNTKEYSINSLOT <slot>", "Count the keys in a slot of this node."),
    ("GETKEYSINSLOT <slot> <count>", "List keys in a slot of this node."),
    ("INFO", "Show the cluster's state."),
    ("KEYSLOT <key>", "Show the slot of a key."),
    ("LINKS", "List the connections to other nodes."),
    ("MYID", "Show this node's id."),
    ("MYSHARDID", "Show the id of this node's shard."),
    ("NODES", "List the nodes with their slots, one a line."),
    ("SHARDS", "List the owners of slots and how they are doing."),
    ("SLOTS", "List who holds which slots."),
    ("SLOT-STATS SLOTSRANGE <first> <last>", "Count the keys of slots."),
    ("SLOT-STATS ORDERBY KEY-COUNT [LIMIT <count>] [ASC|DESC]", "Find the fullest slots, or the emptiest."),
];

/// `ASKING`: no effect, because no node ever returns ASK.
fn asking(ctx: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    reject_on_main_port(ctx)?;
    ctx.reply.ok();
    Ok(())
}

/// `READONLY`
fn readonly(ctx: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    ctx.session.modes.reads_replicas = true;
    ctx.session.client.facts().is_readonly = true;
    ctx.reply.ok();
    Ok(())
}

/// `READWRITE`
fn readwrite(ctx: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    ctx.session.modes.reads_replicas = false;
    ctx.session.client.facts().is_readonly = false;
    ctx.reply.ok();
    Ok(())
}

/// For an unsupported CLUSTER subcommand, returns what to use instead. `None` if the subcommand is supported.
fn unsupported_subcommand_hint(name: &str) -> Option<&'static str> {
    Some(match name {
        "meet" => {
            "nodes are not introduced by hand: start the node that is to join with '--join HOST:PORT', the address of any \
             member"
        }
        "forget" => {
            "to remove a dead member, use 'rondache forget MEMBER'; to take out one that lives, use 'rondache leave --node \
             HOST:PORT'"
        }
        "reset" => {
            "a node belongs to its cluster until it ends: use 'rondache leave --node HOST:PORT', then start it without \
             '--join'"
        }
        "failover" => {
            "there is nothing to fail over: when a node dies, replicas in sync take over its slots by themselves; to move a node's \
             share to others, use 'rondache leave' or 'rondache weight'"
        }
        "replicate" => {
            "no node is another's replica: each owns slots and replicates others'; how many replicas there are is 'CONFIG SET \
             replicas'"
        }
        "addslots" | "addslotsrange" | "delslots" | "delslotsrange" | "setslot" | "flushslots" => {
            "slots are not dealt out by hand: nodes share them by weight and move them by themselves; to give a node more or less, \
             use 'rondache weight --node HOST:PORT WEIGHT'"
        }
        "saveconfig" => "there is no cluster configuration file: members tell each other all there is to know",
        "set-config-epoch" | "bumpepoch" => "epochs are counted by the owners of slots, and cannot be set",
        _ => return None,
    })
}

/// `RONDACHE FORGET [FORCE] member [member …]`: forgets dead members, and replies with their number. One name or
/// address may match several members.
fn forget(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let status = ctx.node.cluster.status(ctx.settings);
    let mut ids = Vec::new();
    let is_forced = args.len() > 3 && args.get(2).eq_ignore_ascii_case(b"force");
    for name in args.from(2 + usize::from(is_forced)).map(String::from_utf8_lossy) {
        let is_named = |member: &&MemberStatus| {
            [&member.name, &member.id, &member.addrs.client.to_string()].iter().any(|known| **known == name)
        };
        let (dead, live): (Vec<_>, Vec<_>) =
            status.members.iter().filter(is_named).partition(|member| member.state.is_gone());
        match (dead.is_empty(), live.is_empty()) {
            (true, true) => {
                return Err(CommandError::err(format_args!(
                    "there is no member '{name}'; 'rondache status' lists them"
                )));
            }
            (true, false) => {
                let node = live[0].named(live[0].addrs.client);
                return Err(CommandError::err(format_args!("'{name}' is alive; use 'rondache leave --node {node}'")));
            }
            (false, _) => {
                ids.extend(dead.iter().filter_map(|member| u128::from_str_radix(member.id.get(..32)?, 16).ok()))
            }
        }
    }

    if !status.has_majority && !is_forced {
        return Err(CommandError::err(
            "this node has no quorum, so it may be the one that is cut off. If the others still run, both sides would accept writes, \
             and those of one side are lost. If they have ended for good, use 'rondache forget --force'",
        ));
    }

    ids.iter().for_each(|id| ctx.node.cluster.control.request_forget(NodeId(*id)));
    tracing::info!(client = %ctx.session.client.addr, members = ids.len(), "dead members are forgotten");
    ctx.reply.count(ids.len());
    Ok(())
}

/// `RONDACHE LEAVE`: returns at once. `RONDACHE STATUS` shows the progress. The node exits when it owns no slots.
fn leave(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    let cluster = &ctx.node.cluster;
    if !cluster.routing.is_clustered() {
        return Err(CommandError::err(
            "this node is alone, so nobody could take its keys; to end it all the same, use SHUTDOWN",
        ));
    }
    if cluster.control.request_leave() {
        tracing::info!(client = %ctx.session.client.addr, "the node was told to leave: handing its slots over");
    }
    ctx.reply.ok();
    Ok(())
}

/// `RONDACHE WEIGHT [weight]`: the same as CONFIG GET and CONFIG SET of `weight`.
fn weight(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let Some(parameter) = parameters::lookup("weight") else { return Err(CommandError::Syntax) };
    match args.len() {
        2 => {
            let shown = parameter.get(&ctx.node.settings.load());
            ctx.reply.bulk(shown.as_bytes());
        }
        3 => {
            let text = String::from_utf8_lossy(args.get(2));
            ctx.node.settings.update(|settings| parameter.set(settings, &text).map_err(CommandError::err))?;
            ctx.node.cluster.control.notify_settings_changed();
            tracing::info!(weight = %text, "the node's weight was changed");
            ctx.reply.ok();
        }
        _ => return Err(CommandError::Syntax),
    }
    Ok(())
}

/// `CLUSTER KEYSLOT key`
fn keyslot(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    ctx.reply.integer(i64::from(ctx.ks.database().slot_of(args.get(2))));
    Ok(())
}

/// `CLUSTER COUNTKEYSINSLOT slot`
fn countkeysinslot(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let slot = parse_slot(args, 2, "Invalid slot")?;
    let count = ctx.ks.count_keys_in_slot(slot);
    ctx.reply.count(count);
    Ok(())
}

/// `CLUSTER GETKEYSINSLOT slot count`
fn getkeysinslot(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    const INVALID_SLOT_OR_COUNT: &str = "Invalid slot or number of keys";
    let slot = parse_slot(args, 2, INVALID_SLOT_OR_COUNT)?;
    let count = usize::try_from(args.integer(3)?).map_err(|_| CommandError::err(INVALID_SLOT_OR_COUNT))?;
    let keys = ctx.ks.keys_in_slot(slot, count);
    ctx.reply.array(keys.len());
    keys.iter().for_each(|key| ctx.reply.bulk(key));
    Ok(())
}

/// The slot that an argument names.
fn parse_slot(args: &Args<'_>, index: usize, refusal: &'static str) -> Result<u16, CommandError> {
    let slot = args.integer(index)?;
    u16::try_from(slot).ok().filter(|slot| *slot < SLOTS).ok_or_else(|| CommandError::err(refusal))
}

#[cfg(test)]
mod tests {
    use crate::executor::harness::Harness;

    #[test]
    fn manual_slot_commands_name_the_alternative() {
        let mut harness = Harness::on_redirect_port();
        for (line, hint) in [
            ("CLUSTER MEET 127.0.0.1 7002", "--join"),
            ("CLUSTER FORGET x", "rondache leave"),
            ("CLUSTER ADDSLOTS 1", "rondache weight"),
            ("CLUSTER SETSLOT 1 NODE x", "rondache weight"),
            ("CLUSTER FAILOVER", "take over"),
            ("CLUSTER REPLICATE x", "CONFIG SET replicas"),
            ("CLUSTER RESET HARD", "rondache leave"),
            ("CLUSTER SAVECONFIG", "no cluster configuration file"),
        ] {
            let reply = harness.run(line);
            assert!(reply.starts_with("-ERR ") && reply.contains(hint), "{line}: {reply}");
        }

        assert!(harness.run("CLUSTER NONSENSE").starts_with("-ERR unknown subcommand"));
    }

    #[test]
    fn a_weight_is_set_and_shown() {
        let mut harness = Harness::on_redirect_port();
        assert_eq!(harness.run_flattened("RONDACHE WEIGHT"), "auto");
        assert_eq!(harness.run("RONDACHE WEIGHT 2.5"), "+OK|");
        assert_eq!(harness.run_flattened("RONDACHE WEIGHT"), "2.5");
        assert_eq!(harness.run_flattened("CONFIG GET weight"), "weight 2.5");
        assert!(harness.run("RONDACHE WEIGHT -1").starts_with("-ERR argument must be auto, or a decimal number"));
        assert_eq!(harness.run("RONDACHE WEIGHT 1 2"), "-ERR syntax error|");
    }

    #[test]
    fn single_node_cannot_leave() {
        let mut harness = Harness::on_redirect_port();
        assert!(harness.run("RONDACHE LEAVE").starts_with("-ERR this node is alone"));
        harness.node().cluster.routing.set_clustered(true);
        assert_eq!(harness.run("RONDACHE LEAVE"), "+OK|");
        assert!(harness.node().cluster.control.is_leaving() && !harness.node().is_ready());
    }

    #[test]
    fn the_keys_of_a_slot_are_counted_and_listed() {
        let mut harness = Harness::on_redirect_port();
        assert_eq!(harness.run("CLUSTER KEYSLOT {foo}x"), ":12182|");
        harness.run("SET {foo}1 v");
        harness.run("SET {foo}2 v");
        assert_eq!(harness.run("CLUSTER COUNTKEYSINSLOT 12182"), ":2|");
        assert_eq!(harness.run("CLUSTER COUNTKEYSINSLOT 0"), ":0|");
        assert!(harness.run("CLUSTER GETKEYSINSLOT 12182 1").starts_with("*1|$6|{foo}"));
        assert_eq!(harness.run("CLUSTER COUNTKEYSINSLOT 16384"), "-ERR Invalid slot|");
        assert_eq!(harness.run("CLUSTER GETKEYSINSLOT 1 -1"), "-ERR Invalid slot or number of keys|");
    }

    #[test]
    fn keys_of_a_slot_are_counted_inside_a_transaction() {
        let mut harness = Harness::on_redirect_port();
        harness.run("MULTI");
        harness.run("SET foo v");
        harness.run("CLUSTER COUNTKEYSINSLOT 12182");
        harness.run("CLUSTER COUNTKEYSINSLOT 5061");
        assert_eq!(harness.run("EXEC"), "*3|+OK|:1|:0|");
    }
}
