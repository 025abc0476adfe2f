//! The replies to writes that no replica confirms.

use std::time::Instant;

use rondache_protocol::resp::request::{RequestLimits, RequestParser};
use rondache_request::encode::write_request;

use super::*;
use crate::remote::{entry::EntryNode, worker::Worker};

const KEY: &str = "{t}k";

/// The replies to this pipeline if the replica of `{t}k` confirms no write.
fn replies_without_replica_acks(lines: &[&str]) -> String {
    let slot = slot_of(KEY.as_bytes());
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot);
    world.replicate(slot, 0, 1);

    let node = world.0[0].node.clone();
    let changed = node.settings.update(|settings| {
        settings.cluster.write_acks = 1;
        Ok::<_, ()>(())
    });
    changed.unwrap();

    let mut worker = Worker::without_sockets(&node);
    let mut requests = Vec::new();
    let mut out = Vec::new();
    for line in lines {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        write_request(words.into_iter(), &mut requests);
    }

    let mut parser = RequestParser::new(RequestLimits::default());
    let mut entry = EntryNode::new(&node, &mut world.0[0].session, &mut worker);
    let (_, remote) = entry.execute_and_collect_remote(&mut parser, &requests, &mut 0, &mut out, Instant::now);
    let mut remote = worker.links.remove(remote.expect("its writes wait for the replica")).unwrap();
    remote.local = out;

    let unacked = std::mem::take(&mut remote.unacked);
    remote.retry_or_fail_unconfirmed_writes(&unacked);
    let mut replies = Vec::new();
    remote.assemble_replies(&mut replies);

    world.deliver_all_frames();
    assert_eq!(world.0[1].position(slot), world.0[0].position(slot), "the replica accepts all effects afterwards");
    show_reply(&replies)
}

#[test]
fn a_transaction_without_a_reply_leaves_the_replies_behind_it_alone() {
    let off = ["CLIENT REPLY OFF", "MULTI", "INCR {t}k", "EXEC", "CLIENT REPLY ON", "ECHO after"];
    assert_eq!(replies_without_replica_acks(&off), "+OK|$5|after|");
    assert_eq!(replies_without_replica_acks(&off[..4]), "");
}

#[test]
fn a_write_without_a_reply_leaves_the_replies_behind_it_alone() {
    assert_eq!(replies_without_replica_acks(&["CLIENT REPLY SKIP", "INCR {t}k", "ECHO after"]), "$5|after|");
}

#[test]
fn write_that_changes_nothing_waits_for_the_replica() {
    let pipelines: [&[&str]; 5] = [
        &["DEL {t}k"],
        &["UNLINK {t}k {t}other"],
        &["SET {t}k value", "SET {t}k other NX"],
        &["MULTI", "HDEL {t}k field", "EXEC"],
        &["EVAL return(redis.call('DEL',KEYS[1])) 1 {t}k"],
    ];
    for pipeline in pipelines {
        let replies = replies_without_replica_acks(pipeline);
        let last = replies.split_terminator('|').next_back();
        assert!(last.is_some_and(|reply| reply.starts_with("-UNKNOWN")), "{pipeline:?}: {replies}");
    }
}
