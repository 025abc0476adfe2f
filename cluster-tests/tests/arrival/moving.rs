//! `rondache import` and `rondache export` with running servers.

use std::{
    fs,
    net::{SocketAddr, TcpStream},
    process::{Child, Command},
    sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    thread,
};

use rondache_test_kit::{
    process::{ClusterProcess, NodeProcess, binary, wait_until_slot_tables_agree},
    programs,
    wire::Wire,
};
use tempfile::{NamedTempFile, TempDir};

use super::{
    FUNCTION_LIBRARY, ServerProcess, assert_same_data, fill, fill_with_every_type, key_counts, random_write,
    reference_servers, run_cli, wait_until,
};

/// A running `rondache import` or `export` with `--follow`, and the file with its output.
struct FollowProcess(Child, NamedTempFile);

impl FollowProcess {
    fn start(line: &str) -> Self {
        let log = NamedTempFile::new().unwrap();
        let output = || fs::File::options().append(true).open(&log).unwrap();
        let mut command = Command::new(binary());
        command.args(line.split(' ')).arg("--follow").stdout(output()).stderr(output());
        let mut following = Self(command.spawn().unwrap(), log);
        following.wait_for_log("All keys are copied");
        following
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.1).unwrap()
    }

    fn signal(&self, signal: &str) {
        assert!(Command::new("kill").args([signal, &self.0.id().to_string()]).status().unwrap().success());
    }

    fn wait_for_log(&mut self, text: &str) {
        wait_until(text, || {
            assert!(self.0.try_wait().unwrap().is_none(), "{}", self.log());
            self.log().contains(text)
        });
    }

    #[track_caller]
    fn stop_and_assert_verified(self) -> String {
        self.stop_and_expect(true, "no difference")
    }

    #[track_caller]
    fn stop_and_expect(mut self, is_ok: bool, text: &str) -> String {
        self.signal("-TERM");
        assert!(self.0.wait().unwrap().success() == is_ok && self.log().contains(text), "{}", self.log());
        self.log()
    }
}

impl Drop for FollowProcess {
    fn drop(&mut self) {
        // The process has usually ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Writes at random while `act` runs. `act` gets a function that waits for further writes.
fn with_concurrent_writes<R>(addr: SocketAddr, act: impl FnOnce(&dyn Fn()) -> R) -> R {
    let seed = fastrand::u64(..);
    let writes = AtomicU32::new(0);
    let is_over = AtomicBool::new(false);
    eprintln!("seed {seed}");

    thread::scope(|scope| {
        scope.spawn(|| {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut wire = Wire::connect(addr);
            while !is_over.load(Relaxed) {
                wire.query_text(&random_write(&mut rng));
                writes.fetch_add(1, Relaxed);
            }
        });

        let more = || {
            let wanted = writes.load(Relaxed) + 3000;
            wait_until("more writes", || writes.load(Relaxed) >= wanted);
        };
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| act(&more)));
        is_over.store(true, Relaxed);
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Waits until the short TTLs of [`random_write`] have passed, so that nothing expires while data is compared.
fn let_short_ttls_pass(wire: &mut Wire) {
    wire.assert_reply("SET marker v PX 300", "+OK|");
    wait_until("it has expired", || wire.query_text("EXISTS marker") == "0");
}

const IMMEDIATE_SYNC_FLAGS: [&str; 4] = ["--repl-diskless-sync-delay", "0", "--repl-backlog-size", "64mb"];

#[test]
fn import_follows_writes_of_every_type_over_a_broken_link_and_the_export_is_the_same() {
    let cluster = ClusterProcess::start(3, &[]);
    let node = cluster.nodes[0].addr();
    for (peer, format) in reference_servers() {
        let old = ServerProcess::start(&peer, None, &IMMEDIATE_SYNC_FLAGS);
        fill_with_every_type(&mut old.connect_raw());
        let import = with_concurrent_writes(old.addr, |more| {
            let mut import = FollowProcess::start(&format!("import redis://{} --node {node}", old.addr));
            more();
            old.connect_raw().assert_reply("CLIENT KILL TYPE replica|SELECT 3|FLUSHDB", ":1|+OK|+OK|");
            import.wait_for_log("is made again");
            more();
            import
        });
        let_short_ttls_pass(&mut old.connect_raw());
        let log = import.stop_and_assert_verified();
        assert!(!log.contains("SCAN") && !log.contains("copied again"), "{log}");
        assert_eq!(cluster.nodes[1].connect_raw().query_text("FCALL answer 0"), "42");

        let file = old.dir.path().join("export.rdb");
        let export = format!("export {} --node {node} --verify", file.display());
        let (is_ok, output) = run_cli(&export);
        assert!(!is_ok && output.contains("choose --format") && !file.exists(), "{output}");
        let (is_ok, output) = run_cli(&format!("{export} --format {format}"));
        assert!(is_ok, "{output}");
        let (is_ok, output) = run_cli(&format!("{export} --format {format}"));
        assert!(!is_ok && output.contains("exists already"), "{output}");
        let (is_ok, output) = run_cli(&format!("import redis://{node} --node {}", old.addr));
        assert!(!is_ok && output.contains("is no Rondache node"), "{output}");
        assert_same_data(node, ServerProcess::start(&peer, Some(&fs::read(file).unwrap()), &[]).addr);
        cluster.nodes[0].connect_raw().assert_reply("FLUSHALL|FUNCTION FLUSH", "+OK|+OK|");
    }
}

#[test]
fn keys_that_were_deleted_during_a_long_break_do_not_stay() {
    let Some((peer, _)) = reference_servers().pop() else { return };
    let old = ServerProcess::start(&peer, None, &["--repl-diskless-sync", "no", "--repl-backlog-size", "16kb"]);
    let node = NodeProcess::start_standalone(&[]);
    let mut wire = old.connect_raw();
    fill(&mut wire, 0..10);
    let mut import = FollowProcess::start(&format!("import redis://{} --node {}", old.addr, node.addr()));

    // Freeze the import until further writes have pushed the DEL out of the source's replication backlog. The import
    // then needs a full resync, and never receives the DEL.
    import.signal("-STOP");
    wire.assert_reply("CLIENT KILL TYPE replica|DEL key:1", ":1|:1|");
    fill(&mut wire, 10..20_000);
    import.signal("-CONT");

    import.wait_for_log("copied again");
    wait_until("all is copied", || key_counts(node.addr()) == key_counts(old.addr));
    import.stop_and_assert_verified();
}

#[test]
fn server_that_refuses_psync_is_followed_by_tracking_and_so_is_the_way_back() {
    let Some((peer, _)) = reference_servers().pop() else { return };
    let old = ServerProcess::start(&peer, None, &[]);
    let cluster = ClusterProcess::start(2, &[]);
    let node = cluster.nodes[0].addr();
    old.connect_raw().assert_reply("ACL SETUSER mover on >p@ss ~* +@all -psync", "+OK|");
    fill_with_every_type(&mut old.connect_raw());

    for (source, command) in [(old.addr, "import"), (node, "export")] {
        let line = format!("{command} redis://mover:p%40ss@{} --node {node}", old.addr);
        let following = with_concurrent_writes(source, |more| (FollowProcess::start(&line), more()).0);
        let_short_ttls_pass(&mut Wire::connect(source));
        assert_eq!(following.stop_and_assert_verified().contains("refuses PSYNC"), command == "import");

        let (is_ok, output) = run_cli(&format!("{line} --follow"));
        assert!(!is_ok && output.contains("FLUSHALL first"), "{output}");
        old.connect_raw().assert_reply("FLUSHALL", "+OK|");
    }
}

#[test]
fn import_goes_on_through_another_member_and_keeps_its_copy_if_the_source_comes_back_nearly_empty() {
    let Some((peer, _)) = reference_servers().pop() else { return };
    let old = ServerProcess::start(&peer, None, &IMMEDIATE_SYNC_FLAGS);
    let mut cluster = ClusterProcess::start(2, &[]);
    let mut import = FollowProcess::start(&format!("import redis://{} --node {}", old.addr, cluster.nodes[0].addr()));
    old.connect_raw().assert_reply("SET first v", "+OK|");

    cluster.nodes[0].terminate();
    cluster.nodes[0].wait();
    old.connect_raw().assert_reply("MSET second v third v", "+OK|");
    let mut wire = cluster.nodes[1].connect_raw();
    wait_until("the write arrives", || wire.query_text("DBSIZE") == "3");

    let addr = old.addr;
    let port = old.addr.port().to_string();
    import.signal("-STOP");
    drop(old);

    let dir = TempDir::new().unwrap();
    let mut empty = Command::new(peer)
        .args(IMMEDIATE_SYNC_FLAGS)
        .args(["--port", &port, "--bind", "127.0.0.1", "--logfile", "log"])
        .current_dir(&dir)
        .spawn()
        .unwrap();
    wait_until("the source listens", || TcpStream::connect(addr).is_ok());
    Wire::connect(addr).assert_reply("SET first new", "+OK|");
    import.signal("-CONT");

    wait_until("the import ends", || import.0.try_wait().unwrap().is_some() || wire.query_text("DBSIZE") != "3");
    empty.kill().and_then(|()| empty.wait()).unwrap();
    wire.assert_reply("DBSIZE|GET first", ":3|$1|v|");
    assert!(import.log().contains("only 1 of 3 keys") && !import.0.wait().unwrap().success(), "{}", import.log());
}

#[test]
fn import_keeps_its_copy_if_the_source_becomes_the_replica_of_an_empty_master() {
    let Some((peer, _)) = reference_servers().pop() else { return };
    let [old, empty] = [(); 2].map(|()| ServerProcess::start(&peer, None, &IMMEDIATE_SYNC_FLAGS));
    let node = NodeProcess::start_standalone(&[]);
    fill(&mut old.connect_raw(), 0..10);
    let mut import = FollowProcess::start(&format!("import redis://{} --node {}", old.addr, node.addr()));
    old.connect_raw().assert_reply(&format!("REPLICAOF 127.0.0.1 {}", empty.addr.port()), "+OK|");
    let mut wire = node.connect_raw();
    wait_until("the import ends", || import.0.try_wait().unwrap().is_some() || wire.query_text("DBSIZE") != "10");
    wire.assert_reply("DBSIZE", ":10|");
    assert!(import.log().contains("only 0 of 10 keys"), "{}", import.log());
}

#[test]
fn lists_that_were_emptied_do_not_count_as_keys_that_the_source_has_lost() {
    let Some((peer, _)) = reference_servers().pop() else { return };
    let old = ServerProcess::start(&peer, None, &IMMEDIATE_SYNC_FLAGS);
    let node = NodeProcess::start_standalone(&[]);
    let mut source = old.connect_raw();
    let mut wire = node.connect_raw();

    (0..10).for_each(|at| source.assert_reply(&format!("RPUSH list:{at} job"), ":1|"));
    let mut import = FollowProcess::start(&format!("import redis://{} --node {}", old.addr, node.addr()));
    (1..10).for_each(|at| source.assert_reply(&format!("LPOP list:{at}"), "$3|job|"));
    wait_until("the pops arrive", || wire.query_text("DBSIZE") == "1");

    // After SWAPDB the import needs a new snapshot.
    source.assert_reply("SWAPDB 0 1", "+OK|");
    import.wait_for_log("copied again");
    wait_until("all is copied", || key_counts(node.addr()) == key_counts(old.addr));
    import.stop_and_assert_verified();
}

#[test]
fn copy_within_one_cluster_is_refused() {
    let cluster = ClusterProcess::start(2, &[]);
    for node in &cluster.nodes {
        let (is_done, text) = run_cli(&format!("export redis://{} --node {}", node.addr(), cluster.nodes[0].addr()));
        assert!(!is_done && text.contains("members of the same cluster"), "{text}");
    }
}

#[test]
fn way_back_deletes_no_key_at_a_join_or_when_the_cluster_is_lost() {
    let Some((peer, _)) = reference_servers().pop() else { return };
    let old = ServerProcess::start(&peer, None, &[]);
    let mut cluster = ClusterProcess::start(2, &[]);
    let node = cluster.nodes[0].addr();
    fill(&mut cluster.nodes[0].connect_raw(), 0..100);
    let mut export = FollowProcess::start(&format!("export redis://{} --node {node}", old.addr));

    cluster.add();
    export.wait_for_log("copied again");
    wait_until_slot_tables_agree(&mut cluster.nodes);

    // Frozen members take over no slot, so the survivor lacks the keys that only these two have.
    cluster.nodes[1..].iter().for_each(NodeProcess::freeze);
    cluster.nodes[1..].iter_mut().for_each(NodeProcess::kill);
    wait_until("the export ends", || export.0.try_wait().unwrap().is_some());
    assert!(export.log().contains("has no quorum"), "{}", export.log());
    assert!(!old.connect_raw().query_text("INFO commandstats").contains("cmdstat_unlink"));
    old.connect_raw().assert_reply("DBSIZE", ":100|");
}

#[test]
fn import_keeps_its_copy_if_the_source_refuses_to_be_read_again() {
    let Some((peer, _)) = reference_servers().pop() else { return };
    let old = ServerProcess::start(&peer, None, &[]);
    let mut source = old.connect_raw();
    fill(&mut source, 0..10);

    for denial in ["-scan", "-dump", "resetkeys"] {
        let node = NodeProcess::start_standalone(&[]);
        source.assert_reply("ACL SETUSER mover on >secret ~* +@all", "+OK|");
        let line = format!("import redis://mover:secret@{} --node {} --scan", old.addr, node.addr());
        let mut import = FollowProcess::start(&line);

        source.query_text(&format!("ACL SETUSER mover {denial}"));
        source.query_text("CLIENT KILL USER mover");
        assert!(!import.0.wait().unwrap().success() && import.log().contains("NOPERM"), "{}", import.log());
        node.connect_raw().assert_reply("DBSIZE", ":10|");
    }
}

#[test]
fn import_from_a_replica_continues_in_the_database_of_its_master() {
    let Some((peer, _)) = reference_servers().pop() else { return };
    let [master, replica] = [(); 2].map(|()| ServerProcess::start(&peer, None, &IMMEDIATE_SYNC_FLAGS));
    let node = NodeProcess::start_standalone(&[]);
    let mut wire = master.connect_raw();

    replica.connect_raw().assert_reply(&format!("REPLICAOF 127.0.0.1 {}", master.addr.port()), "+OK|");
    wait_until("the replica is up", || {
        replica.connect_raw().query_text("INFO replication").contains("master_link_status:up")
    });
    wire.assert_reply("SELECT 3|SET before v|WAIT 1 0", "+OK|+OK|:1|");

    let import = FollowProcess::start(&format!("import redis://{} --node {}", replica.addr, node.addr()));
    wire.assert_reply("SET after v|WAIT 1 0", "+OK|:1|");
    wait_until("the write arrives", || key_counts(node.addr()) != ["db3:keys=1"]);
    assert_eq!(key_counts(node.addr()), ["db3:keys=2"]);
    import.stop_and_assert_verified();
}

#[test]
fn import_fails_if_the_destination_has_evicted_what_it_got() {
    let Some((peer, _)) = reference_servers().pop() else { return };
    let old = ServerProcess::start(&peer, None, &IMMEDIATE_SYNC_FLAGS);
    let node = NodeProcess::start_standalone(&["--maxmemory", "14mb"]);
    let import = FollowProcess::start(&format!("import redis://{} --node {}", old.addr, node.addr()));

    // Use random text, so that compression saves at most a third.
    let text = String::from_iter(std::iter::repeat_with(fastrand::alphanumeric).take(1_000_000));
    let mut wire = old.connect_raw();
    for key in 0..600 {
        wire.query(&["SET", &key.to_string(), &text[key * 1500..][..50_000]]);
    }

    import.stop_and_expect(false, "the destination lacks them");
    let (is_ok, output) = run_cli(&format!("import redis://{} --node {}", old.addr, node.addr()));
    assert!(!is_ok && output.contains("the destination lacks them"), "{output}");
}

#[test]
fn import_names_the_keys_that_a_renamed_flush_has_deleted() {
    let Some((peer, _)) = reference_servers().pop() else { return };
    let old = ServerProcess::start(
        &peer,
        None,
        &[&IMMEDIATE_SYNC_FLAGS[..], &["--rename-command", "FLUSHDB", "wipe"]].concat(),
    );
    let node = NodeProcess::start_standalone(&[]);
    old.connect_raw().assert_reply("SET gone v", "+OK|");
    let import = FollowProcess::start(&format!("import redis://{} --node {}", old.addr, node.addr()));
    old.connect_raw().assert_reply("wipe", "+OK|");
    import.stop_and_expect(false, "the source lacks them (such as 'gone')");
}

#[test]
fn import_deletes_only_what_it_has_written() {
    let Some((peer, _)) = reference_servers().pop() else { return };
    for flags in ["", " --scan"] {
        let old = ServerProcess::start(&peer, None, &IMMEDIATE_SYNC_FLAGS);
        let node = NodeProcess::start_standalone(&[]);
        let mut source = old.connect_raw();
        let mut wire = node.connect_raw();

        source.assert_reply("SET k0 v", "+OK|");
        source.query(&["FUNCTION", "LOAD", &FUNCTION_LIBRARY.replace("answer", "copied")]);
        let import = FollowProcess::start(&format!("import redis://{} --node {}{flags}", old.addr, node.addr()));
        wire.assert_reply("SET foreign v", "+OK|");
        wire.query(&["FUNCTION", "LOAD", FUNCTION_LIBRARY]);

        // After SWAPDB the import needs a new snapshot.
        let steps = [
            "SWAPDB 1 2|DEL k0",
            "DEL k1 foreign",
            "FLUSHDB",
            "FUNCTION FLUSH|FLUSHALL",
            "SELECT 1|SET foreign v|DEL foreign|SELECT 0|DEL k4",
        ];

        for (at, step) in steps.into_iter().enumerate() {
            let next = at + 1;
            format!("MULTI|{step}|SET k{next} v|EXEC").split('|').for_each(|line| drop(source.query_text(line)));
            wait_until(step, || {
                wire.query_text(&format!("EXISTS k{next}")) == "1" && wire.query_text(&format!("EXISTS k{at}")) == "0"
            });
            assert_eq!(wire.query_text("EXISTS foreign"), "1", "{step}{flags}");
        }

        import.stop_and_expect(false, "another client has written them (such as 'foreign')");
        wire.assert_reply("DBSIZE|FCALL answer 0", ":2|:42|");
        assert!(wire.query_text("FCALL copied 0").contains("not found"));
    }
}

#[test]
fn export_to_a_file_succeeds_while_clients_write() {
    let node = NodeProcess::start_standalone(&[]);
    let file = NamedTempFile::new().unwrap();
    let export = format!("export {} --node {} --format redis --replace", file.path().display(), node.addr());
    let (is_ok, output) = with_concurrent_writes(node.addr(), |more| (more(), run_cli(&export)).1);
    assert!(is_ok && output.contains("no difference"), "{output}");
}

#[test]
fn import_reads_all_masters_of_a_redis_cluster() {
    let Some((peer, _)) = reference_servers().into_iter().next() else { return };
    let masters = ["0 9000", "9001 16383"].map(|slots| {
        let master =
            ServerProcess::start(&peer, None, &[&IMMEDIATE_SYNC_FLAGS[..], &["--cluster-enabled", "yes"]].concat());
        master.connect_raw().assert_reply(&format!("CLUSTER ADDSLOTSRANGE {slots}"), "+OK|");
        master
    });

    masters[0].connect_raw().assert_reply(&format!("CLUSTER MEET 127.0.0.1 {}", masters[1].addr.port()), "+OK|");
    wait_until("the cluster is up", || {
        masters.iter().all(|master| master.connect_raw().query_text("CLUSTER INFO").contains("state:ok"))
    });

    // Send each key to both masters. The master that does not own it refuses it.
    let write = |keys: std::ops::Range<u32>| {
        masters
            .iter()
            .map(ServerProcess::connect_raw)
            .for_each(|mut wire| keys.clone().for_each(|key| drop(wire.query_text(&format!("INCR k{key}")))));
    };
    write(0..500);

    let node = NodeProcess::start_standalone(&[]);
    let import = FollowProcess::start(&format!("import redis://{} --node {}", masters[1].addr, node.addr()));
    masters[0].connect_raw().assert_reply("FLUSHALL", "+OK|");
    write(0..1000);
    import.stop_and_assert_verified();
    node.connect_raw().assert_reply("DBSIZE", ":1000|");
}

#[test]
fn commands_of_the_guide_work() {
    let (Some(_), Some((peer, _))) = (programs::find("redis-cli"), reference_servers().into_iter().next()) else {
        return;
    };

    let old = ServerProcess::start(&peer, None, &IMMEDIATE_SYNC_FLAGS);
    let cluster = ClusterProcess::start(2, &[]);
    let dir = TempDir::new().unwrap();
    fill_with_every_type(&mut old.connect_raw());

    let blocks = include_str!("../../../docs/from-redis.md").split("```sh\n").skip(1);
    let script: String = blocks.filter_map(|block| block.split("```").next()).collect();
    let path = format!("{}:{}", binary().parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut shell = Command::new("timeout");
    shell.args(["120", "bash", "-e"]).current_dir(&dir).env("PATH", path);
    let output = programs::run(
        shell.env("OLD", old.addr.to_string()).env("NEW", cluster.nodes[1].addr().to_string()),
        script.as_bytes(),
    );

    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && text.matches("no difference").count() == 4, "{text}");
    assert_same_data(cluster.nodes[0].addr(), old.addr);
}
