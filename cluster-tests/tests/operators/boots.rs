//! Former members that start again: alone, in any order, before their network, or fewer than they were.

use std::{net::SocketAddr, ops::Range, process::Command};

use rondache_cluster_tests::netns::Network;
use rondache_test_kit::{
    ports,
    process::{NodeProcess, binary, wait_until_slot_tables_agree},
    programs,
};

use super::{
    REMOTE_ACCESS_FLAGS, count_existing_keys, fill, network_or_skip, run_doctor, start_cluster_on,
    wait_for_live_members, words,
};

const KEYS: u32 = 600;
const WAITING: &str = "serves no keys until it meets former members";

/// A cluster with keys, and with a machine for each node.
struct Machines {
    nodes: Vec<NodeProcess>,
    network: Network,
}

impl Machines {
    fn start(count: usize, arguments: &str) -> Option<Self> {
        let network = network_or_skip(count)?;
        let mut nodes = start_cluster_on(&network, count, arguments);
        wait_until_members_are_saved(&mut nodes);

        let mut wire = nodes[0].connect_raw();
        fill(&mut wire, 0..KEYS, 10);
        assert_eq!(wire.query_text("WAIT 1 0"), "1");

        Some(Self { nodes, network })
    }

    fn boot(&mut self, machine: usize, arguments: &str) {
        let arguments = words(&format!("{REMOTE_ACCESS_FLAGS} {arguments}"));
        self.nodes[machine].start_again_with(self.network.command(machine, &binary()), &arguments);
    }

    /// Boots a node, and checks that it waits and says so.
    fn boot_to_wait(&mut self, machine: usize, arguments: &str) {
        let logged = self.nodes[machine].log().len();
        self.boot(machine, arguments);

        let node = &mut self.nodes[machine];
        let is_ready = |node: &NodeProcess| matches!(node.admin_get("/readyz"), Ok((200, _)));
        node.wait_until("has decided", |node| is_ready(node) || node.log()[logged..].contains(WAITING));

        let (code, reason) = node.admin_get("/readyz").expect("a response");
        assert!(code == 503 && reason.contains("former members"), "{reason}{}", node.log_tail());
    }

    /// Stops the whole cluster, which runs on these machines.
    fn stop(&mut self, machines: Range<usize>) {
        run_tool(&format!("stop --cluster --node {}", self.nodes[machines.start].addr()));
        self.nodes[machines].iter_mut().for_each(|node| assert!(node.wait().success(), "{}", node.log_tail()));
    }

    /// Adds or deletes routes by which a machine's connections to `others` fail, but are not refused.
    fn change_dead_routes(&self, verb: &str, machine: usize, others: Range<usize>) {
        for other in others {
            let line = format!("ip route {verb} unreachable {}", self.network.addr(other));
            self.network.run(machine, &line).expect("a route");
        }
    }

    #[track_caller]
    fn assert_all_keys_at(&self, machine: usize) {
        let node = &self.nodes[machine];
        assert_eq!(count_existing_keys(node, 0..KEYS), Some(KEYS as usize), "{}", node.log_tail());
    }
}

fn wait_until_members_are_saved(nodes: &mut [NodeProcess]) {
    let others = nodes.len() - 1;
    for node in nodes {
        node.wait_until("has saved the members", |node| {
            std::fs::read_to_string(node.cluster_file()).is_ok_and(|saved| saved.matches("seen_ms").count() == others)
        });
    }
}

fn run_tool(line: &str) {
    let output = programs::run(Command::new(binary()).args(words(line)), b"");
    assert!(output.status.success(), "{line}: {output:?}");
}

fn stop(node: &mut NodeProcess) {
    node.terminate();
    assert!(node.wait().success(), "{}", node.log_tail());
}

#[test]
fn rebooted_node_waits_for_its_network() {
    let Some(mut machines) = Machines::start(3, "") else { return };
    machines.nodes[2].kill();
    machines.change_dead_routes("add", 2, 0..2);

    machines.boot_to_wait(2, &format!("--join {} --expect-nodes 2 --request-deadline 1s", machines.network.addr(0)));
    let reply = machines.nodes[2].connect_raw().query_text("SET lock mine NX");
    assert!(reply.starts_with("TRYAGAIN"), "{reply}");

    machines.change_dead_routes("del", 2, 0..2);
    wait_until_slot_tables_agree(&mut machines.nodes);
    machines.assert_all_keys_at(0);
}

#[test]
fn node_that_was_dead_at_the_stop_may_start_first() {
    let Some(mut machines) = Machines::start(4, "") else { return };
    machines.nodes[3].kill();
    wait_until_slot_tables_agree(&mut machines.nodes[..3]);
    machines.stop(0..3);

    machines.boot_to_wait(3, "");
    (0..3).for_each(|machine| machines.boot(machine, ""));

    wait_until_slot_tables_agree(&mut machines.nodes);
    machines.assert_all_keys_at(3);
}

#[test]
fn power_cut_costs_only_the_keys_of_the_last_machine_and_these_can_be_imported() {
    // Each machine boots later than `restore-wait` after the one before.
    let config = tempfile::NamedTempFile::with_suffix(".toml").expect("a temporary file");
    std::fs::write(&config, "save = '3600 1'").expect("a writable file");
    let flags = &format!("--config {} --restore-prefixes key: --restore-wait 1s", config.path().display());
    let Some(mut machines) = Machines::start(3, flags) else { return };
    assert_eq!(machines.nodes[0].connect_raw().query_text("SAVE"), "OK");
    let status = machines.nodes[2].status();
    let last = &status["members"][status["myself"].as_u64().expect("an index") as usize];
    let keys_of_last = last["keys"].as_u64().expect("a count") as usize;
    machines.nodes.iter().for_each(NodeProcess::freeze);
    machines.nodes.iter_mut().for_each(NodeProcess::kill);

    machines.boot_to_wait(0, flags);
    machines.boot(1, flags);
    wait_until_slot_tables_agree(&mut machines.nodes[..2]);
    machines.boot(2, flags);
    wait_until_slot_tables_agree(&mut machines.nodes);
    assert_eq!(count_existing_keys(&machines.nodes[0], 0..KEYS), Some(KEYS as usize - keys_of_last));

    let late = &machines.nodes[2];
    assert!(run_doctor(late).1.contains("unused.rdb"));
    run_tool(&format!("import {} --node {}", late.cluster_file().with_extension("unused.rdb").display(), late.addr()));
    machines.assert_all_keys_at(0);
}

#[test]
fn cluster_that_comes_back_with_half_of_its_machines_becomes_healthy() {
    let Some(mut machines) = Machines::start(6, "--threads 1") else { return };
    machines.stop(0..6);

    let remaining = [0, 1, 2].map(|machine| machines.network.addr(machine));
    for machine in 0..3 {
        machines.change_dead_routes("add", machine, 3..6);
        machines.network.set_hosts_entry(machine, "cache", &remaining).expect("a hosts file");
        machines.network.write_etc_file(machine, "host.conf", "multi on\n").expect("a file");
        machines.boot(machine, "--join cache --expect-nodes 3 --restore-wait 1s");
    }

    wait_until_slot_tables_agree(&mut machines.nodes[..3]);
    machines.nodes[0].wait_until("is healthy", |node| matches!(node.admin_get("/healthz"), Ok((200, _))));
    assert!(count_existing_keys(&machines.nodes[0], 0..KEYS) > Some(KEYS as usize / 2));
}

#[test]
fn waiting_node_starts_with_its_keys_by_the_printed_command() {
    let Some(mut machines) = Machines::start(2, "") else { return };
    machines.stop(0..2);
    machines.boot_to_wait(0, "");

    let (_, report) = run_doctor(&machines.nodes[0]);
    let command = report.lines().find_map(|line| line.trim().strip_prefix("rondache forget"));
    assert!(report.contains(WAITING), "{report}");
    run_tool(&format!("forget {}", command.expect(&report)));

    machines.nodes[0].wait_settled(1);
    machines.assert_all_keys_at(0);
}

#[test]
fn restart_under_majority_waits_for_a_quorum() {
    let flags = "--partition-policy majority --restore-wait 0";
    let Some(mut machines) = Machines::start(2, flags) else { return };
    machines.stop(0..2);

    machines.boot_to_wait(0, &format!("{flags} --expect-nodes 1"));
    machines.boot(1, flags);
    wait_until_slot_tables_agree(&mut machines.nodes);
    machines.assert_all_keys_at(0);
}

#[test]
fn snapshot_that_gets_too_old_while_its_node_waits_is_not_loaded() {
    let Some(mut machines) = Machines::start(2, "") else { return };
    machines.stop(0..2);
    machines.boot(0, "--expect-nodes 1 --restore-wait 1h");

    let node = &mut machines.nodes[0];
    node.wait_ready();
    node.connect_raw().assert_reply("CONFIG SET restore-max-age 1ms restore-wait 0", "+OK|");
    node.wait_settled(1);

    assert_eq!(count_existing_keys(node, 0..KEYS), Some(0));
    assert!(node.cluster_file().with_extension("unused.rdb").exists());
}

#[test]
fn cluster_that_has_shrunk_to_one_node_restarts() {
    let Some(mut machines) = Machines::start(2, "") else { return };
    stop(&mut machines.nodes[1]);
    wait_for_live_members(&mut machines.nodes[0], 1);
    stop(&mut machines.nodes[0]);

    machines.boot(0, &format!("--join {} --expect-nodes 2", machines.network.addr(0)));
    machines.nodes[0].wait_settled(1);
    machines.assert_all_keys_at(0);
}

/// Starts a node as the README does, without `--dir`. The shell gets `--dir DIR`, and changes into that folder.
fn command_without_dir() -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", r#"cd "$2" && shift 2 && exec "$0" "$@""#]).arg(binary());
    command
}

fn assert_each_starts_alone_after(end: fn(&mut [NodeProcess; 2])) {
    let addrs = [(); 2].map(|()| SocketAddr::from(([127, 0, 0, 1], ports::find_free())));
    let arguments = [Vec::new(), words(&format!("--join {}", addrs[0]))];
    let mut nodes = [0, 1].map(|at| NodeProcess::start_with(command_without_dir(), addrs[at], &arguments[at]));
    wait_until_slot_tables_agree(&mut nodes);
    wait_until_members_are_saved(&mut nodes);
    end(&mut nodes);

    for (node, arguments) in nodes.iter_mut().zip(&arguments) {
        node.start_again_with(command_without_dir(), arguments);
        node.wait_ready();
        node.connect_raw().assert_reply("SET greeting hello", "+OK|");
        node.kill();
    }
}

#[test]
fn two_nodes_of_one_machine_each_start_alone_however_they_have_ended() {
    let ends: [fn(&mut [NodeProcess; 2]); 6] = [
        |nodes| nodes.iter_mut().for_each(NodeProcess::kill),
        |nodes| nodes.iter_mut().for_each(stop),
        |nodes| nodes.iter_mut().rev().for_each(stop),
        |nodes| {
            nodes.iter().for_each(NodeProcess::interrupt);
            nodes.iter_mut().for_each(|node| _ = node.wait());
        },
        |[first, second]| {
            second.kill();
            wait_for_live_members(first, 1);
            stop(first);
        },
        |[first, second]| {
            stop(first);
            second.kill();
        },
    ];

    // The pairs mostly wait, so two run at a time.
    std::thread::scope(|scope| {
        for ends in ends.chunks(3) {
            scope.spawn(move || ends.iter().copied().for_each(assert_each_starts_alone_after));
        }
    });
}
