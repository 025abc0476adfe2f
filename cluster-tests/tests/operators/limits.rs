//! Machines with few file descriptors or little memory.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::Command,
};

use rondache_test_kit::{
    ports::{self, ADMIN_OFFSET, BUS_OFFSET},
    process::{ClusterProcess, NodeProcess, binary, wait_until_slot_tables_agree},
    programs::print_skip_reason,
    wire::connect_with_timeouts,
};

use super::{count_existing_keys, fill, wait_for_log, words};

/// Starts a node from a shell that first runs `line`.
fn start_after_shell_command(line: &str) -> NodeProcess {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("{line} && exec \"$0\" \"$@\"")]).arg(binary());
    let mut node = NodeProcess::start_with(shell, SocketAddr::from((Ipv4Addr::LOCALHOST, ports::find_free())), &[]);
    node.wait_ready();
    node
}

fn evicted_key_count(node: &NodeProcess) -> u64 {
    let info = node.connect_raw().query_text("INFO stats");
    info.lines().find_map(|line| line.strip_prefix("evicted_keys:")?.parse().ok()).expect("a counter")
}

#[test]
fn clients_leave_files_for_other_nodes_and_the_admin_port() {
    let first = start_after_shell_command("ulimit -S -n 64 && ulimit -H -n 256");
    assert_eq!(first.connect_raw().query_text("CONFIG SET maxclients 10000"), "OK");

    let mut clients: Vec<_> = (0..300).map(|_| first.connect_raw()).collect();
    let served = clients
        .iter_mut()
        .filter_map(|wire| wire.try_query_line("PING").ok())
        .filter(|reply| reply.starts_with("+PONG"));
    assert!((100..192).contains(&served.count()));

    let at = |offset| SocketAddr::new(first.addr().ip(), first.port() + offset);
    let _idle: Vec<_> =
        (0..200).flat_map(|_| [ADMIN_OFFSET, BUS_OFFSET].map(|offset| connect_with_timeouts(at(offset)))).collect();
    assert!(matches!(first.admin_get("/livez"), Ok((200, _))));
    wait_until_slot_tables_agree(&mut [NodeProcess::start(&words(&format!("--join {}", first.addr()))), first]);
}

/// A cgroup below that of this process, which is removed when the value is dropped.
struct Cgroup(PathBuf);

impl Cgroup {
    fn with_memory_limit(bytes: u64) -> std::io::Result<Self> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let (parent, file) = match own.lines().find_map(|line| line.split_once(":memory:")) {
            Some((_, path)) => (format!("/memory{path}"), "memory.limit_in_bytes"),
            None => (own.trim().trim_start_matches("0::").to_owned(), "memory.max"),
        };
        let cgroup = Self(format!("/sys/fs/cgroup{parent}/rondache-test-{}", fastrand::u32(..)).into());
        fs::create_dir(&cgroup.0)?;
        fs::write(cgroup.0.join(file), bytes.to_string())?;
        Ok(cgroup)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        // Ignore the error: the cgroup may not have been created.
        let _ = fs::remove_dir(&self.0);
    }
}

#[test]
fn node_evicts_below_the_memory_limit_of_its_container() {
    let cgroup = match Cgroup::with_memory_limit(200 << 20) {
        Ok(cgroup) => cgroup,
        Err(error) => return print_skip_reason(format_args!("needs a cgroup with a memory limit: {error}")),
    };
    let node = start_after_shell_command(&format!("echo $$ > {}/cgroup.procs", cgroup.0.display()));
    assert!(node.log().contains("memory limit is 200.00M: maxmemory is 114.00M"), "{}", node.log());
    fill(&mut node.connect_raw(), 0..50_000, 10_000);
    assert!(evicted_key_count(&node) > 30_000);
}

#[test]
fn values_that_change_their_size_keep_the_node_below_the_limit_of_its_container() {
    let cgroup = match Cgroup::with_memory_limit(200 << 20) {
        Ok(cgroup) => cgroup,
        Err(error) => return print_skip_reason(format_args!("needs a cgroup with a memory limit: {error}")),
    };

    let node = start_after_shell_command(&format!(
        "echo $$ > {}/cgroup.procs && export RONDACHE_MAXMEMORY=150mb",
        cgroup.0.display()
    ));
    let mut wire = node.connect_raw();
    let touch = |keys: Vec<u32>| {
        let keys: Vec<String> = keys.iter().map(|key| format!("key:{key}")).collect();
        let reply = node.connect_raw().query(&[&["TOUCH".to_owned()], &keys[..]].concat()).expect("the node lives");
        assert!(reply.as_error().is_none(), "{reply:?}");
    };

    fill(&mut wire, 0..140_000, 900);
    for first in (1_000_000..1_020_000).step_by(100) {
        // Keep touching every fourth small value, so that evicting the others frees no whole memory page.
        if first % 500 == 0 {
            touch((0..140_000).step_by(4).collect());
        }
        fill(&mut wire, first..first + 100, 20_000);
        touch((first..first + 100).collect());
    }

    assert!(evicted_key_count(&node) > 100_000);
}

#[test]
fn small_node_that_joins_large_ones_costs_no_key() {
    let mut cluster = ClusterProcess::start(2, &["--maxmemory", "300mb"]);
    fill(&mut cluster.nodes[0].connect_raw(), 0..100_000, 1000);
    let small = NodeProcess::start(&words(&format!("--maxmemory 25mb --join {}", cluster.nodes[0].addr())));
    cluster.nodes.push(small);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    assert_eq!(cluster.nodes[2].connect_raw().query_text("DBSIZE"), "100000");
}

#[test]
fn owner_with_room_says_that_it_evicts_for_a_full_replica_and_no_write_fails() {
    let mut cluster = ClusterProcess::start(1, &[]);
    cluster.add_with(&["--maxmemory", "30mb"]);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    fill(&mut cluster.nodes[0].connect_raw(), 0..2000, 100_000);
    wait_for_log(&mut cluster.nodes[0], "a member that replicates them is full");
}

#[test]
fn slots_move_away_from_a_whole_database_that_fills_its_owner() {
    let mut cluster = ClusterProcess::start(2, &["--maxmemory", "100mb", "--replicas", "0"]);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    let mut whole = cluster.nodes[0].connect_raw();
    assert_eq!(whole.query_text("SELECT 8"), "OK");
    fill(&mut whole, 0..70_000, 1000);

    cluster.nodes[0].wait_until("has moved slots", |node| {
        let status = node.status();
        (0..2).any(|at| status["members"][at]["slots_owned"].as_u64().is_some_and(|slots| slots < 4600))
    });
    wait_until_slot_tables_agree(&mut cluster.nodes);

    fill(&mut cluster.nodes[0].connect_raw(), 0..55_000, 1000);
    assert_eq!(
        (count_existing_keys(&cluster.nodes[0], 0..1000), cluster.nodes.iter().map(evicted_key_count).sum()),
        (Some(1000), 0_u64)
    );
}
