//! Tests of reads from replicas, hedged reads, and nodes that stop replying.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use rondache_client::{ClientBuilder, ClientError, HedgeConfig, ReadPolicy};

use crate::mock::node::{MockAction, MockNode, is_command, listen};

/// Returns a reply to CLUSTER SLOTS in which one node owns all slots and the other is their replica. They are in
/// different zones.
fn owner_and_replica_slots_reply(owner: SocketAddr, replica: SocketAddr) -> String {
    let node = |addr: SocketAddr, zone: &str| {
        let metadata = format!("%1\r\n$17\r\navailability-zone\r\n${}\r\n{zone}\r\n", zone.len());
        format!("*4\r\n$9\r\n127.0.0.1\r\n:{}\r\n$1\r\nx\r\n{metadata}", addr.port())
    };
    format!("*1\r\n*4\r\n:0\r\n:16383\r\n{}{}", node(owner, "east"), node(replica, "west"))
}

/// Starts an owner and a replica. The arguments are their reactions to all commands except CLUSTER.
async fn start_owner_and_replica(
    owner: impl Fn() -> MockAction + Send + Sync + 'static,
    replica: impl Fn() -> MockAction + Send + Sync + 'static,
) -> [MockNode; 2] {
    let a = listen().await;
    let b = listen().await;
    let a_addr = a.local_addr().expect("a");
    let b_addr = b.local_addr().expect("b");
    let slots = move || MockAction::reply(owner_and_replica_slots_reply(a_addr, b_addr));
    let owner = MockNode::serve(a, move |words| if is_command(words, "CLUSTER") { slots() } else { owner() });
    let replica = MockNode::serve(b, move |words| if is_command(words, "CLUSTER") { slots() } else { replica() });
    [owner, replica]
}

fn replying_with(text: &'static str) -> impl Fn() -> MockAction + Send + Sync + 'static {
    move || MockAction::reply(format!("${}\r\n{text}\r\n", text.len()))
}

fn builder_with_read_policy(node: &MockNode, policy: ReadPolicy) -> ClientBuilder {
    node.client_builder().read_policy(policy)
}

#[tokio::test]
async fn reads_are_dealt_out_and_writes_go_to_the_owner() {
    for policy in [
        ReadPolicy::RoundRobin,
        ReadPolicy::Random,
        ReadPolicy::Weighted,
        ReadPolicy::LeastOutstanding,
        ReadPolicy::Fastest,
    ] {
        let [owner, replica] = start_owner_and_replica(replying_with("v"), replying_with("v")).await;
        let client = builder_with_read_policy(&owner, policy).build().await.expect("a topology");

        for number in 0..64 {
            client.get::<String>(number).await.expect("GET");
        }
        assert_eq!(owner.command_count() + replica.command_count(), 64);
        assert!(
            owner.command_count() > 0 && replica.command_count() > 0,
            "{policy:?}: {} and {}",
            owner.command_count(),
            replica.command_count()
        );

        let before = replica.command_count();
        for number in 0..16 {
            client.append(number, "x").await.expect_err("a string is no length");
        }
        assert_eq!(replica.command_count(), before);
    }
}

#[tokio::test]
async fn the_owner_alone_answers_unless_somebody_chose_otherwise() {
    let [owner, replica] = start_owner_and_replica(replying_with("v"), replying_with("v")).await;
    let client = owner.client_builder().build().await.expect("a topology");
    for number in 0..32 {
        client.get::<String>(number).await.expect("GET");
    }
    assert_eq!((owner.command_count(), replica.command_count()), (32, 0));
    assert_eq!(owner.handshakes_with_command("READONLY"), 0);
}

#[tokio::test]
async fn nodes_are_told_that_replicas_may_answer() {
    let [owner, replica] = start_owner_and_replica(replying_with("v"), replying_with("v")).await;
    let client = builder_with_read_policy(&owner, ReadPolicy::RoundRobin).build().await.expect("a topology");
    for number in 0..4 {
        client.get::<String>(number).await.expect("GET");
    }
    assert_eq!((owner.handshakes_with_command("READONLY"), replica.handshakes_with_command("READONLY")), (1, 1));
}

#[tokio::test]
async fn the_replica_in_the_clients_zone_comes_first() {
    for (zone, seen) in [("east", (32, 0)), ("west", (0, 32))] {
        let [owner, replica] = start_owner_and_replica(replying_with("v"), replying_with("v")).await;
        let client =
            builder_with_read_policy(&owner, ReadPolicy::SameZoneFirst).zone(zone).build().await.expect("a topology");
        for number in 0..32 {
            client.get::<String>(number).await.expect("GET");
        }
        assert_eq!((owner.command_count(), replica.command_count()), seen, "{zone}");
    }
}

#[tokio::test]
async fn a_pipeline_with_a_write_reads_from_the_owner_and_one_of_reads_from_replicas() {
    use rondache_client::cmd;
    let [owner, replica] = start_owner_and_replica(replying_with("v"), replying_with("v")).await;
    let client =
        builder_with_read_policy(&owner, ReadPolicy::SameZoneFirst).zone("west").build().await.expect("a topology");
    client.pipeline((cmd::set("k", "v"), cmd::get::<String>("k"))).await.expect("both");
    assert_eq!((owner.command_count(), replica.command_count()), (2, 0));
    client.pipeline((cmd::get::<String>("a"), cmd::get::<String>("b"))).await.expect("both");
    assert_eq!((owner.command_count(), replica.command_count()), (2, 2));
}

#[tokio::test]
async fn a_replica_that_is_gone_costs_nobody_an_error() {
    let [owner, replica] = start_owner_and_replica(replying_with("v"), replying_with("v")).await;
    let client = builder_with_read_policy(&owner, ReadPolicy::RoundRobin).build().await.expect("a topology");
    drop(replica);
    for number in 0..32 {
        assert_eq!(client.get::<String>(number).await.expect("GET"), "v");
    }
}

#[tokio::test]
async fn read_follows_redirect_from_former_replica_to_owner() {
    let owner_listens = listen().await;
    let replica_listens = listen().await;
    let a = owner_listens.local_addr().expect("a");
    let b = replica_listens.local_addr().expect("b");

    let slots = move || MockAction::reply(owner_and_replica_slots_reply(a, b));
    let owner =
        MockNode::serve(
            owner_listens,
            move |words| if is_command(words, "CLUSTER") { slots() } else { replying_with("v")() },
        );
    let _replica = MockNode::serve(replica_listens, move |words| match () {
        () if is_command(words, "CLUSTER") => slots(),
        () => MockAction::reply(format!("-MOVED 12182 {a}\r\n")),
    });

    let client =
        builder_with_read_policy(&owner, ReadPolicy::SameZoneFirst).zone("west").build().await.expect("a topology");
    assert_eq!(client.get::<String>("foo").await.expect("GET"), "v");
}

#[tokio::test]
async fn a_slow_replica_is_overtaken_by_a_hedge_and_the_budget_ends_that() {
    let delay = Duration::from_millis(200);

    // The node is fast at first, so that the client can recognize a slow read.
    let is_slow = Arc::new(AtomicBool::new(false));
    let seen = is_slow.clone();
    let replica_is = move || match seen.load(Ordering::SeqCst) {
        false => replying_with("replica")(),
        true => MockAction::Ignore,
    };
    let [owner, _copy] = start_owner_and_replica(replying_with("owner"), replica_is).await;

    let hedge = HedgeConfig::default().with_delays(delay, delay * 2).with_budget(0.0, 3);
    let builder = builder_with_read_policy(&owner, ReadPolicy::SameZoneFirst).zone("west").hedge(hedge);
    let client = builder.build().await.expect("a topology");
    let hedges = || client.metrics().nodes.iter().map(|node| node.hedges).sum::<u64>();

    // On a busy machine one of these reads may be slow, too, and use a part of the budget.
    let mut slow_reads = 0;
    for number in 0..40 {
        let began = Instant::now();
        let reply = client.get::<String>(number).await.expect("GET");
        let was_slow = began.elapsed() >= delay;
        assert!(reply == "replica" || was_slow);
        slow_reads += u64::from(was_slow);
    }
    assert!(hedges() <= slow_reads);

    is_slow.store(true, Ordering::SeqCst);
    for _ in hedges()..3 {
        assert_eq!(client.get::<String>("k").await.expect("GET"), "owner");
    }

    let error = client.with_deadline(delay * 3).get::<String>("k").await.expect_err("no hedge is left");
    assert!(matches!(error, ClientError::Timeout { .. }), "{error}");
    assert_eq!(hedges(), 3);
}

#[tokio::test]
async fn reads_leave_a_silent_node_alone_after_a_few_have_waited() {
    let [owner, replica] = start_owner_and_replica(replying_with("owner"), || MockAction::Ignore).await;
    let builder = builder_with_read_policy(&owner, ReadPolicy::RoundRobin).attempt_timeout(Duration::from_millis(50));
    let client = builder.build().await.expect("a topology");
    for number in 0..200 {
        assert_eq!(client.get::<String>(number).await.expect("GET"), "owner");
    }
    assert!(replica.command_count() < 20, "{} reads went to the silent node", replica.command_count());
}

#[tokio::test]
async fn same_zone_first_needs_a_zone_and_hedging_needs_replicas() {
    let [owner, _copy] = start_owner_and_replica(replying_with("v"), replying_with("v")).await;
    let error = builder_with_read_policy(&owner, ReadPolicy::SameZoneFirst).build().await.expect_err("no zone");
    assert!(matches!(error, ClientError::Config(_)), "{error}");
    let error = owner.client_builder().hedge(HedgeConfig::default()).build().await.expect_err("no replicas");
    assert!(matches!(error, ClientError::Config(_)), "{error}");
}
