//! Whole clusters that stop and start again.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    process::Command,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    thread,
};

use rondache_test_kit::{
    ports,
    process::{ClusterProcess, NodeProcess, binary},
    wire::Wire,
};

use super::{fill, run_cli, wait_until};

const KEYS: u32 = 3000;

fn start_filled_cluster(count: usize, arguments: &[&str]) -> ClusterProcess {
    let cluster = ClusterProcess::start(count, arguments);
    let mut wire = cluster.nodes[0].connect_raw();
    fill(&mut wire, 0..KEYS);
    wire.assert_reply("SELECT 9|RPUSH jobs a b", "+OK|:2|");
    cluster
}

/// Sends SIGTERM to these nodes at once, and waits for their end.
fn stop(cluster: &mut ClusterProcess, nodes: &[usize]) {
    nodes.iter().for_each(|at| cluster.nodes[*at].terminate());
    for at in nodes {
        assert!(cluster.nodes[*at].wait().success(), "{}", cluster.nodes[*at].log_tail());
    }
}

/// Starts each node when the one before is ready, as an orchestrator does.
fn restart_in_order(cluster: &mut ClusterProcess, nodes: &[usize]) {
    for at in nodes {
        cluster.restart(*at);
        cluster.nodes[*at].wait_ready();
    }
    cluster.wait_settled(nodes.len());
}

#[track_caller]
fn assert_key_count(node: &NodeProcess, count: u32) {
    assert_eq!(node.connect_raw().query_text("DBSIZE"), count.to_string(), "{}", node.log_tail());
}

#[test]
fn single_node_uses_the_snapshot_of_its_stop_once_and_only_while_it_is_fresh() {
    let mut cluster = start_filled_cluster(1, &[]);
    stop(&mut cluster, &[0]);
    restart_in_order(&mut cluster, &[0]);
    assert_key_count(&cluster.nodes[0], KEYS);
    cluster.nodes[0].kill();
    restart_in_order(&mut cluster, &[0]);
    assert_key_count(&cluster.nodes[0], 0);

    fill(&mut cluster.nodes[0].connect_raw(), 0..KEYS);
    stop(&mut cluster, &[0]);
    let node = &mut cluster.nodes[0];
    node.start_again(&["--restore-max-age".to_owned(), "1ms".to_owned()]);
    node.wait_ready();
    assert!(node.log().contains("more than restore-max-age"), "{}", node.log_tail());
    assert_key_count(node, 0);
    let metrics = node.admin_get("/metrics").unwrap().1;
    for loss in [r#"{kind="refused_snapshots"} 1"#, r#"{kind="empty_slots"} 16384"#] {
        assert!(metrics.contains(&format!("rondache_losses_total{loss}")), "{metrics}");
    }
}

#[test]
fn dump_from_before_a_refused_snapshot_is_not_loaded() {
    let mut cluster = start_filled_cluster(1, &[]);
    cluster.nodes[0].connect_raw().assert_reply("SAVE", "+OK|");

    // Backdate dump.rdb, so that it is older than later files despite the file system's coarse timestamps.
    let dump = std::fs::File::open(cluster.nodes[0].cluster_file().with_file_name("dump.rdb")).unwrap();
    dump.set_modified(std::time::UNIX_EPOCH).unwrap();
    stop(&mut cluster, &[0]);

    let node = &mut cluster.nodes[0];
    std::fs::write(node.cluster_file().with_extension("rdb"), "damaged").unwrap();
    for _ in 0..2 {
        node.start_again(&[]);
        node.wait_ready();
        assert_key_count(node, 0);
        node.kill();
    }
}

#[test]
fn node_that_cannot_record_its_run_says_so_and_keeps_its_next_snapshot() {
    let mut cluster = start_filled_cluster(1, &[]);
    stop(&mut cluster, &[0]);

    // Make the write fail: create a folder with the name of the temporary file, which ends with the process id.
    let mut blocked = Command::new("sh");
    blocked
        .args(["-c", r#"mkdir "$0.$$" && exec "$@""#])
        .arg(cluster.nodes[0].cluster_file().with_extension("run"))
        .arg(binary());
    cluster.nodes[0].start_again_with(blocked, &[]);
    cluster.nodes[0].wait_until("reports it", |node| node.log().contains("cannot write"));

    stop(&mut cluster, &[0]);
    restart_in_order(&mut cluster, &[0]);
    assert_key_count(&cluster.nodes[0], KEYS);
}

#[test]
fn full_disk_is_reported_and_users_are_saved_once_there_is_room() {
    let node = &mut start_filled_cluster(1, &[]).nodes[0];
    let file = node.cluster_file().with_extension("catalog");
    // The failed write removes its temporary file, so the disk is full only once.
    let temporary = file.with_added_extension(node.pid().to_string());
    node.wait_until("has ended its first write", |_| std::os::unix::fs::symlink("/dev/full", &temporary).is_ok());
    assert_eq!(node.connect_raw().query_text("ACL SETUSER reader"), "OK");
    node.wait_until("reports it", |node| node.log().contains("the disk of 'dir' is full"));
    node.wait_until("has saved", |_| std::fs::read_to_string(&file).is_ok_and(|text| text.contains("reader")));
}

#[test]
fn last_node_saves_when_the_other_has_left_long_ago_after_a_restart() {
    let mut cluster = start_filled_cluster(2, &[]);
    stop(&mut cluster, &[0, 1]);
    restart_in_order(&mut cluster, &[0, 1]);
    stop(&mut cluster, &[1]);
    cluster.nodes[0]
        .wait_until("has forgotten it", |node| node.status()["members"].as_array().is_some_and(|all| all.len() == 1));
    stop(&mut cluster, &[0]);
    restart_in_order(&mut cluster, &[0]);
    assert_key_count(&cluster.nodes[0], KEYS);
}

#[test]
fn node_that_was_restored_without_the_other_saves_again() {
    let mut cluster = start_filled_cluster(2, &[]);
    stop(&mut cluster, &[0, 1]);
    restart_without_restore_wait(&mut cluster.nodes[0]);
    assert_key_count(&cluster.nodes[0], KEYS);
    stop(&mut cluster, &[0]);
    restart_in_order(&mut cluster, &[1, 0]);
    assert_key_count(&cluster.nodes[1], KEYS);
}

#[test]
fn cluster_that_is_stopped_under_writes_has_every_acknowledged_one() {
    let mut cluster = start_filled_cluster(3, &[]);
    // The second time node 0 stays away, so its slots come from their replicas.
    for (round, back) in [&[2, 0, 1][..], &[1, 2]].into_iter().enumerate() {
        let acknowledged = AtomicU32::new(0);
        let mut wire = cluster.nodes[1].connect_raw();
        thread::scope(|scope| {
            scope.spawn(|| {
                let write = |at: u32| {
                    if at.is_multiple_of(2) {
                        format!("SET w{round}:{} v", at / 2)
                    } else {
                        format!("DEL w{round}:{}", at / 4)
                    }
                };
                while wire
                    .try_query_line(&write(acknowledged.load(Relaxed)))
                    .is_ok_and(|reply| reply.starts_with(['+', ':']))
                {
                    acknowledged.fetch_add(1, Relaxed);
                }
            });

            wait_until("some writes", || acknowledged.load(Relaxed) > 200);
            if round == 0 {
                let (is_ok, output) = run_cli(&format!("stop --cluster --node {}", cluster.nodes[0].addr()));
                assert!(is_ok && output.contains("3 nodes have stopped"), "{output}");
            }
            stop(&mut cluster, &[0, 1, 2]);
        });

        let seeds = format!("{},{}", cluster.nodes[1].addr(), cluster.nodes[2].addr());
        let wait = if round == 0 { "1m" } else { "5s" };
        for at in back {
            cluster.nodes[*at].start_again(&["--join", &seeds, "--restore-wait", wait].map(str::to_owned));
            cluster.nodes[*at].wait_ready();
        }
        cluster.wait_settled(back.len());

        let count = acknowledged.into_inner();
        let mut wire = cluster.nodes[2].connect_raw();
        // Do not check the key `deleted + 1`: its deletion may have run without being acknowledged.
        let deleted = (count - 2) / 4;
        (0..=deleted).for_each(|key| wire.assert_reply(&format!("EXISTS w{round}:{key}"), ":0|"));
        (deleted + 2..count / 2).for_each(|key| wire.assert_reply(&format!("EXISTS w{round}:{key}"), ":1|"));
        (0..KEYS).for_each(|key| assert_eq!(wire.query_text(&format!("GET key:{key}")), format!("value:{key}")));
        wire.assert_reply("SELECT 9|LLEN jobs", "+OK|:2|");
    }
}

#[test]
fn nodes_that_were_stopped_one_by_one_come_back_at_other_addresses_with_the_last_one_last() {
    let mut cluster = start_filled_cluster(2, &[]);
    stop(&mut cluster, &[0]);
    stop(&mut cluster, &[1]);
    let addrs = [(); 2].map(|()| free_addr());
    for (node, addr) in cluster.nodes.iter_mut().zip(addrs) {
        node.start_again_at(addr, &["--join".to_owned(), addrs[0].to_string()]);
        node.wait_ready();
    }
    cluster.wait_settled(2);
    assert_key_count(&cluster.nodes[0], KEYS);
}

fn free_addr() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, ports::find_free()).into()
}

/// The same port on another machine.
fn same_port_on_other_ip(node: &NodeProcess) -> SocketAddr {
    ([127, 0, 0, 2], node.port()).into()
}

/// Starts a node in a `dir` that exists already.
fn start_in_dir(dir: &Path, addr: SocketAddr, seed: Option<SocketAddr>) -> NodeProcess {
    let mut arguments = vec!["--dir".to_owned(), dir.display().to_string()];
    arguments.extend(seed.into_iter().flat_map(|seed| ["--join".to_owned(), seed.to_string()]));
    NodeProcess::start_with(Command::new(binary()), addr, &arguments)
}

#[test]
fn joining_node_leaves_the_files_of_its_seed_that_has_not_started_yet() {
    let mut cluster = start_filled_cluster(1, &[]);
    stop(&mut cluster, &[0]);
    let seed = cluster.nodes[0].addr();
    let file = cluster.nodes[0].cluster_file();
    cluster.nodes.push(start_in_dir(file.parent().unwrap(), free_addr(), Some(seed)));
    cluster.nodes[1].wait_until("looks for its seed", |node| node.log().contains("not in a cluster yet"));
    cluster.nodes[0].start_again(&[]);
    cluster.wait_settled(2);
    assert_key_count(&cluster.nodes[1], KEYS);
}

#[test]
fn run_in_the_same_folder_without_dir_leaves_no_outdated_snapshot() {
    let mut cluster = start_filled_cluster(1, &[]);
    stop(&mut cluster, &[0]);
    // The shell gets `--dir DIR --listen ADDRESS`. It changes into DIR, and starts the node without `--dir`.
    let mut without_dir = Command::new("sh");
    without_dir.args(["-c", r#"cd "$2" && exec "$0" "$3" "$4""#]).arg(binary());
    cluster.nodes[0].start_again_with(without_dir, &[]);
    cluster.nodes[0].wait_ready();
    cluster.nodes[0].connect_raw().assert_reply("SET key:1 new", "+OK|");
    cluster.nodes[0].kill();
    restart_in_order(&mut cluster, &[0]);
    assert_key_count(&cluster.nodes[0], 0);
}

#[test]
fn node_leaves_no_snapshot_for_a_successor_that_serves_already() {
    let mut cluster = start_filled_cluster(1, &[]);
    cluster.nodes[0].wait_until("has saved its cluster", |node| node.cluster_file().exists());
    let addr = same_port_on_other_ip(&cluster.nodes[0]);
    let file = cluster.nodes[0].cluster_file();
    let mut successor = start_in_dir(file.parent().unwrap(), addr, None);
    successor.wait_ready();
    stop(&mut cluster, &[0]);
    successor.kill();
    let mut again = start_in_dir(file.parent().unwrap(), addr, None);
    again.wait_ready();
    assert_key_count(&again, 0);
}

#[test]
fn node_leaves_the_files_of_one_that_waits_in_the_same_dir() {
    let mut cluster = start_filled_cluster(2, &[]);
    stop(&mut cluster, &[0, 1]);
    cluster.restart(0);
    cluster.nodes[0].wait_ready();
    let snapshot = cluster.nodes[0].cluster_file().with_extension("rdb");
    let mut third = start_in_dir(snapshot.parent().unwrap(), free_addr(), Some(cluster.nodes[0].addr()));
    third.wait_ready();
    assert!(snapshot.exists(), "{}", third.log_tail());
    cluster.restart(1);
    cluster.wait_settled(3);
    assert_key_count(&third, KEYS);
}

#[test]
fn single_node_and_a_copy_of_its_dir_start_together() {
    // Repeat to hit the race in which the node with the copied directory joins before the original has loaded its
    // snapshot.
    for _ in 0..8 {
        let mut cluster = start_filled_cluster(1, &[]);
        stop(&mut cluster, &[0]);

        let copy = tempfile::tempdir().unwrap();
        let [original, twin] = [cluster.nodes[0].addr(), same_port_on_other_ip(&cluster.nodes[0])];
        for extension in ["cluster", "rdb", "run"] {
            let file = cluster.nodes[0].cluster_file().with_extension(extension);
            std::fs::copy(&file, copy.path().join(file.file_name().unwrap())).unwrap();
        }

        cluster.restart(0);
        cluster.nodes.push(start_in_dir(copy.path(), twin, Some(original)));
        cluster.wait_settled(2);
        assert_key_count(&cluster.nodes[1], KEYS);
    }
}

/// Makes node 1's snapshot outdated: stops both nodes, restarts only node 0, deletes a key there, and kills it.
fn cluster_with_outdated_snapshot() -> ClusterProcess {
    let mut cluster = start_filled_cluster(2, &[]);
    stop(&mut cluster, &[0, 1]);
    restart_without_restore_wait(&mut cluster.nodes[0]);
    cluster.nodes[0].connect_raw().assert_reply("DEL key:1", ":1|");
    cluster.nodes[0].kill();
    cluster
}

fn restart_without_restore_wait(node: &mut NodeProcess) {
    node.start_again(&["--restore-wait".to_owned(), "0".to_owned()]);
    node.wait_settled(1);
}

#[test]
fn snapshot_is_not_used_if_another_node_has_served_since() {
    let mut cluster = cluster_with_outdated_snapshot();
    restart_in_order(&mut cluster, &[1, 0]);
    assert_key_count(&cluster.nodes[1], 0);
    assert!(cluster.nodes[1].log().contains("is not loaded"), "{}", cluster.nodes[1].log_tail());
}

#[test]
fn node_that_has_crashed_voids_the_snapshots_also_from_another_port() {
    let mut cluster = cluster_with_outdated_snapshot();
    cluster.restart(1);
    let seed = cluster.nodes[1].addr();
    cluster.nodes[0].start_again_at(free_addr(), &["--join".to_owned(), seed.to_string()]);
    cluster.wait_settled(2);
    assert_key_count(&cluster.nodes[0], 0);
}

#[test]
fn restored_keys_stay_as_of_the_stop_when_a_member_comes_late() {
    let mut cluster = cluster_with_outdated_snapshot();
    restart_without_restore_wait(&mut cluster.nodes[1]);
    cluster.restart(0);
    cluster.wait_settled(2);
    assert_key_count(&cluster.nodes[0], KEYS);
}

#[test]
fn member_that_comes_late_keeps_its_snapshot_for_an_import() {
    let mut cluster = start_filled_cluster(2, &["--replicas", "0"]);
    assert!(run_cli(&format!("stop --cluster --node {}", cluster.nodes[0].addr())).0);
    stop(&mut cluster, &[0, 1]);
    restart_without_restore_wait(&mut cluster.nodes[0]);
    cluster.restart(1);
    cluster.wait_settled(2);
    let file = cluster.nodes[1].cluster_file().with_extension("unused.rdb");
    let node = cluster.nodes[0].addr();
    let (is_ok, output) = run_cli(&format!("import {} --node {node}", file.display()));
    assert!(is_ok && run_cli(&format!("doctor --node {node}")).1.contains("unused.rdb"), "{output}");
    assert_key_count(&cluster.nodes[0], KEYS);
}

#[test]
fn node_that_was_frozen_while_the_others_went_on_brings_no_old_key_back() {
    let mut cluster = start_filled_cluster(3, &[]);
    cluster.nodes[2].freeze();
    cluster.nodes[0].wait_until("it is failed over", |node| node.log().contains("has taken over slots"));
    wait_until("the keys are deleted", || cluster.nodes[0].connect_raw().query_text("FLUSHALL") == "OK");
    stop(&mut cluster, &[0, 1]);
    cluster.nodes[2].thaw();
    stop(&mut cluster, &[2]);
    restart_in_order(&mut cluster, &[2, 0, 1]);
    assert_key_count(&cluster.nodes[0], 0);
}

/// The node without slots has nothing to hand off, but the quorum needs it.
#[test]
fn nodes_that_miss_a_member_stop_together_and_save() {
    let mut cluster = start_filled_cluster(2, &[]);
    cluster.add_with(&["--weight", "0"]);
    cluster.wait_settled(3);
    cluster.nodes[1].freeze();
    wait_until("it is failed over", || cluster.nodes[0].connect_raw().query_text("DBSIZE") == KEYS.to_string());

    stop(&mut cluster, &[0, 2]);
    cluster.nodes[1].kill();

    restart_in_order(&mut cluster, &[0, 2, 1]);
    assert_key_count(&cluster.nodes[0], KEYS);
}

#[test]
fn stop_saves_all_writes_of_a_script_or_none() {
    for (turns, timeout_s, wanted) in [("3e7", "60", "2"), ("1e15", "1", "0")] {
        let mut cluster = ClusterProcess::start(1, &["--shutdown-timeout", timeout_s, "--busy-reply-threshold", "1"]);
        let script = format!("redis.call('set', 'a', 1) for i = 1, {turns} do end redis.call('set', 'b', 1)");
        let mut client = cluster.nodes[0].connect_raw();
        let mut other = cluster.nodes[0].connect_raw();

        thread::scope(|scope| {
            scope.spawn(|| client.query(&["EVAL", &script, "0"]));
            wait_until("it runs", || other.query_text("GET a") != "Null");
            stop(&mut cluster, &[0]);
        });

        restart_in_order(&mut cluster, &[0]);
        assert_eq!(cluster.nodes[0].connect_raw().query_text("DBSIZE"), wanted);
    }
}

#[test]
fn single_node_keeps_the_snapshot_whose_keys_do_not_fit_and_does_not_start() {
    let mut cluster = start_filled_cluster(1, &[]);
    fill(&mut cluster.nodes[0].connect_raw(), KEYS..200_000);
    stop(&mut cluster, &[0]);
    cluster.nodes[0].start_again(&["--maxmemory", "1mb", "--maxmemory-policy", "noeviction"].map(str::to_owned));
    assert!(!cluster.nodes[0].wait().success(), "{}", cluster.nodes[0].log_tail());
    restart_in_order(&mut cluster, &[0]);
    assert_key_count(&cluster.nodes[0], 200_000);
}

#[test]
fn node_that_finds_its_cluster_running_does_not_use_its_snapshot() {
    let mut cluster = start_filled_cluster(2, &[]);
    stop(&mut cluster, &[0, 1]);
    restart_without_restore_wait(&mut cluster.nodes[0]);
    cluster.nodes[0].connect_raw().assert_reply("FLUSHALL|SET k v", "+OK|+OK|");
    cluster.restart(1);
    cluster.wait_settled(2);
    assert_key_count(&cluster.nodes[1], 1);
}

#[test]
fn restored_value_under_a_rule_is_loaded_again_by_one_reader() {
    let mut cluster = start_filled_cluster(1, &["--shield-rules", "page:"]);
    let mut wire = cluster.nodes[0].connect_raw();
    wire.assert_reply("SET page:1 old EX 3600|SET page:lock mine NX EX 3600", "+OK|+OK|");
    stop(&mut cluster, &[0]);
    restart_in_order(&mut cluster, &[0]);
    let mut first = cluster.nodes[0].connect_raw();
    let mut second = Wire::connect(cluster.nodes[0].addr());
    wait_until("it is due", || first.query_text("GET page:1") == "Null");
    assert_eq!([second.query_text("GET page:1"), second.query_text("GET page:lock")], ["old", "mine"]);
}

#[test]
fn crashed_cluster_takes_only_whole_databases_and_named_prefixes_from_its_snapshots() {
    let mut cluster = start_filled_cluster(2, &["--save", "3600 1", "--restore-prefixes", "session:"]);
    cluster.nodes[0].connect_raw().assert_reply("MSET session:1 a session:2 b session:3 c|SAVE", "+OK|+OK|");
    cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    restart_in_order(&mut cluster, &[0, 1]);
    assert_key_count(&cluster.nodes[0], 3);
    cluster.nodes[1].connect_raw().assert_reply("SELECT 9|LLEN jobs", "+OK|:2|");
}

#[test]
fn members_that_share_a_dir_refuse_to_save() {
    let mut cluster = start_filled_cluster(2, &[]);
    cluster.nodes[1].wait_until("has saved its cluster", |node| node.cluster_file().exists());
    let [own, other] = [0, 1].map(|at| cluster.nodes[at].cluster_file());
    std::fs::copy(&other, own.with_file_name(other.file_name().unwrap())).unwrap();
    let refusal = cluster.nodes[0].connect_raw().query_text("SAVE");
    assert!(refusal.contains("give each node its own 'dir'") && !own.with_file_name("dump.rdb").exists(), "{refusal}");
}

#[test]
fn node_with_the_keys_is_awaited_although_a_former_member_has_its_address() {
    let mut cluster = start_filled_cluster(3, &[]);
    (0..3).for_each(|at| stop(&mut cluster, &[at]));
    let addrs = cluster.addrs(&[2, 1, 0]);
    let seeds = ["--join".to_owned(), format!("{},{},{}", addrs[0], addrs[1], addrs[2])];
    (0..2).for_each(|at| cluster.nodes[at].start_again_at(addrs[at], &seeds));
    cluster.nodes[1].wait_until("waits for the last node", |node| node.log().contains("requests wait for 1 more"));
    cluster.nodes[2].start_again_at(addrs[2], &seeds);
    cluster.wait_settled(3);
    assert_key_count(&cluster.nodes[0], KEYS);
}

#[test]
fn node_that_leaves_while_the_last_member_returns_hands_over_its_keys() {
    let mut cluster = start_filled_cluster(3, &["--replicas", "0"]);
    stop(&mut cluster, &[0, 1, 2]);
    (0..2).for_each(|at| cluster.restart(at));
    cluster.nodes[1].wait_until("awaits the third", |node| node.log().contains("requests wait for 1 more nodes"));
    cluster.nodes[1].terminate();
    cluster.nodes[1].wait_until("leaves", |node| node.log().contains("leaving:"));
    cluster.restart(2);
    assert!(cluster.nodes[1].wait().success());
    cluster.restart(1);
    cluster.wait_settled(3);
    assert_key_count(&cluster.nodes[0], KEYS);
}

#[test]
fn stop_while_one_node_has_loaded_and_another_has_not_keeps_all_keys() {
    let mut cluster = start_filled_cluster(2, &[]);
    let mut wire = cluster.nodes[0].connect_raw();
    wire.assert_reply("SELECT 8", "+OK|");
    (0..30).for_each(|part| fill(&mut wire, part * 10_000..(part + 1) * 10_000));
    stop(&mut cluster, &[0, 1]);

    (0..2).for_each(|at| cluster.restart(at));
    wait_until("one node serves", || {
        cluster.nodes.iter().any(|node| !node.cluster_file().with_extension("rdb").exists())
    });
    stop(&mut cluster, &[0, 1]);

    restart_in_order(&mut cluster, &[0, 1]);
    assert_key_count(&cluster.nodes[0], KEYS);
    cluster.nodes[0].connect_raw().assert_reply("SELECT 8|DBSIZE", "+OK|:300000|");
}
