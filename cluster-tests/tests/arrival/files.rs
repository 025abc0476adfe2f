//! `dump.rdb` on a single node.

use std::{
    fs,
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    path::Path,
    process::Command,
    sync::mpsc,
    thread,
};

use rondache_test_kit::{
    TEST_TIMEOUT, ports,
    process::{ClusterProcess, NodeProcess, binary, wait_until_slot_tables_agree},
    programs::{self, print_skip_reason},
};

use super::{
    ServerProcess, assert_same_data, fill, fill_with_every_type, reference_servers, run_cli, symlink_as_redis_server,
    wait_until,
};

#[test]
fn snapshots_go_from_redis_and_valkey_to_a_node_and_back() {
    for (peer, format) in reference_servers() {
        let old = ServerProcess::start(&peer, None, &[]);
        fill_with_every_type(&mut old.connect_raw());
        old.connect_raw().assert_reply("SAVE", "+OK|");

        let (link, folder) = symlink_as_redis_server();
        let program = folder.path().join(format!("{format}-server"));
        fs::rename(link, &program).unwrap();
        let new = ServerProcess::start(&program, Some(&old.read_dump_file()), &[]);
        assert_eq!(new.connect_raw().query_text("FCALL answer 0"), "42");
        assert_same_data(new.addr, old.addr);

        new.connect_raw().assert_reply("SAVE", "+OK|");
        let back = ServerProcess::start(&peer, Some(&new.read_dump_file()), &[]);
        assert_eq!(back.connect_raw().query_text("FCALL answer 0"), "42");
        assert_same_data(new.addr, back.addr);
    }
}

#[test]
fn sample_files_are_loaded_as_redis_or_valkey_loads_them() {
    let Some(folder) = std::env::var_os("TEST_RDB_FILES") else {
        return print_skip_reason("TEST_RDB_FILES names no folder with RDB files");
    };

    let (program, _link) = symlink_as_redis_server();
    let peers = reference_servers();
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        let Ok(dump) = fs::read(&path).inspect(|_| eprintln!("{}", path.display())) else { continue };
        let mut ours = ServerProcess::spawn(&program, Some(&dump), &[]);
        let mut theirs = peers.iter().map(|(peer, _)| ServerProcess::spawn(peer, Some(&dump), &[]));
        match (ours.wait_until_serving(), theirs.find_map(|mut peer| peer.wait_until_serving().then_some(peer))) {
            (true, Some(peer)) => assert_same_data(ours.addr, peer.addr),
            (true, None) => assert!(ours.log().contains("module's data"), "{}", ours.log()),
            (false, peer) => assert!(peer.is_none() && ours.log().contains("dump.rdb: "), "{}", ours.log()),
        }
    }
}

fn snapshot_with_keys(program: &Path, keys: u32) -> Vec<u8> {
    let node = ServerProcess::start(program, None, &[]);
    fill(&mut node.connect_raw(), 0..keys);
    node.connect_raw().assert_reply("SAVE", "+OK|");
    node.read_dump_file()
}

#[test]
fn node_does_not_start_with_a_bad_file_and_leaves_it_alone() {
    let (program, _link) = symlink_as_redis_server();
    let good = snapshot_with_keys(&program, 200_000);
    let mut changed = good.clone();
    changed[good.len() - 10] ^= 1;

    let cases: [(&[u8], &[&str], &str); 6] = [
        (&good[..good.len() / 2], &[], "the key 'key:"),
        (&changed, &[], "checksum"),
        (b"GIF89a and so on", &[], "not an RDB file"),
        (b"REDIS0015\x63\x01k", &[], "does not exist here (99)"),
        (b"REDIS0009\x07\x03doc\x81\x45\xe2\x52\x38\xdf\x91\x2c\x00\x00\xff", &[], "'doc' has the type 'ReJSON-RL'"),
        (&good, &["--maxmemory", "1mb"], "maxmemory"),
    ];

    for (dump, flags, reason) in cases {
        let mut node = ServerProcess::spawn(&program, Some(dump), flags);
        assert!(!node.wait_until_serving() && !node.child.wait().unwrap().success());
        let log = node.log();
        assert!(log.contains("dump.rdb: ") && log.contains(reason) && !log.contains("Ready"), "{log}");
        assert!(node.read_dump_file() == dump);
    }

    let evicting =
        ServerProcess::start(&program, Some(&good), &["--maxmemory", "1mb", "--maxmemory-policy", "allkeys-lru"]);
    assert!(evicting.log().contains("were left out"), "{}", evicting.log());
}

#[test]
fn import_of_a_damaged_file_writes_nothing() {
    let (program, folder) = symlink_as_redis_server();
    let mut dump = snapshot_with_keys(&program, 2000);
    let path = folder.path().join("bad.rdb");
    let node = NodeProcess::start_standalone(&[]);
    let at = dump.len() - 10;
    dump[at] ^= 1;
    fs::write(&path, dump).unwrap();
    let (is_ok, output) = run_cli(&format!("import {} --node {}", path.display(), node.addr()));
    assert!(!is_ok && output.contains("bad.rdb: its checksum is wrong"), "{output}");
    node.connect_raw().assert_reply("DBSIZE", ":0|");
}

#[test]
fn rediscli_auth_goes_to_a_node_only_if_it_needs_a_login_and_is_the_only_server() {
    let open = NodeProcess::start_standalone(&[]);
    let folder = tempfile::tempdir().unwrap();
    let locked = NodeProcess::start_standalone(&["--requirepass", "word"]);
    let run = |node: &NodeProcess, line: &str| {
        let mut command = Command::new(binary());
        command.args(line.split(' ')).arg(format!("--node={}", node.addr()));
        programs::run(command.env("REDISCLI_AUTH", "word"), b"")
    };

    let file = folder.path().join("keys.rdb").display().to_string();
    for line in [format!("export --replace {file}"), format!("import {file}"), "weight".to_owned()] {
        for output in [run(&open, &line), run(&locked, &line)] {
            assert!(output.status.success(), "{line}: {output:?}");
        }
    }

    let output = run(&locked, &format!("import redis://{}", locked.addr()));
    assert!(String::from_utf8_lossy(&output.stderr).contains("NOAUTH"), "{output:?}");
}

#[test]
fn import_of_a_later_version_refuses_only_unknown_types() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let node = NodeProcess::start_standalone(&[]);
    let import = |start: &[u8]| {
        fs::write(&file, [start, b"\xff", &[0; 8]].concat()).unwrap();
        run_cli(&format!("import {} --node {}", file.path().display(), node.addr()))
    };

    for start in [b"REDIS0015\0\x01a\x01v", b"VALKEY081\0\x01b\x01v"] {
        let (is_ok, output) = import(start);
        assert!(is_ok && output.contains("Verified: 1 key,"), "{output}");
    }

    let (is_ok, output) = import(b"REDIS0015\0\x01c\x01v\x63\x01d\x01v");
    assert!(!is_ok && output.contains("does not exist here (99)"), "{output}");
    node.connect_raw().assert_reply("GET a|GET b|DBSIZE", "$1|v|$1|v|:2|");
}

#[test]
fn import_of_a_file_fails_if_an_existing_key_differs() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let node = NodeProcess::start_standalone(&[]);
    let ends = format!("{} --node {}", file.path().display(), node.addr());
    node.connect_raw().assert_reply("SET k old", "+OK|");
    assert!(run_cli(&format!("export {ends} --replace")).0);
    node.connect_raw().assert_reply("MSET k new other v", "+OK|");
    let (is_ok, output) = run_cli(&format!("import {ends}"));
    assert!(!is_ok && output.contains("their values differ (such as 'k')"), "{output}");
    assert!(run_cli(&format!("import {ends} --replace")).0);
}

#[test]
fn full_disk_keeps_the_last_snapshot_and_the_node() {
    let node = ServerProcess::start(&binary(), None, &[]);
    let mut wire = node.connect_raw();
    wire.assert_reply("SET k v|SAVE", "+OK|+OK|");
    let good = node.read_dump_file();

    let temporary = node.dir.path().join(format!("dump.rdb.{}.tmp", node.addr.port()));
    for (command, error) in [("SAVE", "No space left"), ("SHUTDOWN SAVE", "Errors trying to SHUTDOWN")] {
        std::os::unix::fs::symlink("/dev/full", &temporary).unwrap();
        wire.assert_reply("SET k other", "+OK|");
        assert!(wire.query_text(command).contains(error));
    }
    assert!(
        node.read_dump_file() == good && wire.query_text("INFO persistence").contains("rdb_last_bgsave_status:err")
    );

    wire.assert_reply("BGSAVE", "+Background saving started|");
    wait_until("it has saved", || wire.query_text("INFO persistence").contains("rdb_changes_since_last_save:0"));
    assert!(node.read_dump_file() != good);
}

#[test]
fn snapshot_under_writes_shows_one_moment() {
    let (program, _link) = symlink_as_redis_server();
    let node = ServerProcess::start(&program, None, &[]);
    let mut wire = node.connect_raw();
    fill(&mut wire, 0..200_000);
    wire.assert_reply("SET token0 v", "+OK|");

    let mut moves = 0;
    wait_until("a snapshot overlaps with writes", || {
        let moves_before = moves;
        wire.assert_reply("BGSAVE", "+Background saving started|");
        while wire.query_text("INFO persistence").contains("rdb_bgsave_in_progress:1") {
            wire.assert_reply(&format!("RENAME token{moves} token{}", moves + 1), "+OK|");
            moves += 1;
        }
        moves > moves_before + 1
    });

    let restored = ServerProcess::start(&program, Some(&node.read_dump_file()), &[]);
    restored.connect_raw().assert_reply("DBSIZE", ":200001|");
}

#[test]
fn node_takes_the_place_of_a_redis_with_its_configuration() {
    let (program, folder) = symlink_as_redis_server();
    let file = folder.path().join("redis.conf");
    let text =
        "save 1 1\nappendonly yes\nrename-command KEYS \"\"\nrename-command CONFIG settings\nsyslog-enabled no\n";
    fs::write(&file, text).unwrap();
    let mut node = ServerProcess::start(&program, None, &[file.to_str().unwrap(), "--loglevel notice"]);
    let mut wire = node.connect_raw();
    assert!(
        wire.query_text("KEYS *").contains("unknown command")
            && wire.query_text("CONFIG GET save").contains("unknown command")
    );
    assert!(wire.query_text("EVAL redis.call('keys','*') 0").contains("Unknown command"));
    wire.assert_reply("settings GET appendonly|SET k v", "*2|$10|appendonly|$2|no|+OK|");
    wait_until("a save point is reached", || node.dir.path().join("dump.rdb").exists());
    assert!(
        node.log().contains("effect here: syslog-enabled") && node.log().contains("no append-only file"),
        "{}",
        node.log()
    );
    wire.assert_reply("SET last v|settings SET timeout 77|settings REWRITE", "+OK|+OK|+OK|");
    assert_eq!(fs::read_to_string(&file).unwrap(), format!("{text}timeout 77\n"));
    wire.send("SHUTDOWN");
    assert!(node.child.wait().unwrap().success());
    ServerProcess::start(&program, Some(&node.read_dump_file()), &[]).connect_raw().assert_reply("DBSIZE", ":2|");

    fs::write(folder.path().join("appendonly.aof"), "*1\r\n").unwrap();
    let mut refused =
        ServerProcess::spawn(&program, None, &["--appendonly", "yes", "--dir", folder.path().to_str().unwrap()]);
    assert!(!refused.wait_until_serving() && refused.log().contains("rondache import"), "{}", refused.log());
}

#[test]
fn export_leaves_out_no_database_during_a_failover_or_at_another_port() {
    let mut cluster = ClusterProcess::start(3, &[]);
    let folder = tempfile::tempdir().unwrap();
    wait_until_slot_tables_agree(&mut cluster.nodes);
    let mut wire = cluster.nodes[0].connect_raw();
    (0..16).for_each(|db| wire.assert_reply(&format!("SELECT {db}|SET {db} v|WAIT 1 0"), "+OK|+OK|:1|"));
    let export = |addr| run_cli(&format!("export {}/all.rdb --verify --node {addr}", folder.path().display()));
    let (is_done, text) = export(cluster.nodes[0].redirect_addr());
    assert!(!is_done && text.contains("use the main port"), "{text}");
    cluster.nodes[1].kill();
    let (is_done, text) = export(cluster.nodes[0].addr());
    assert!(is_done && text.contains("16 keys"), "{text}");
}

/// Exports over an earlier backup, and asserts that this fails and keeps that file. Returns the tool's output.
fn assert_export_fails(node: &NodeProcess) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "earlier").unwrap();
    let (is_done, text) = run_cli(&format!("export {} --replace --node {}", file.path().display(), node.addr()));
    assert!(!is_done && fs::read(&file).unwrap() == b"earlier", "{text}");
    text
}

/// Starts a proxy for `node`. Before it passes on a read of values, it sends a gate, and waits until that is dropped.
fn start_proxy_with_gates(node: SocketAddr) -> (SocketAddr, mpsc::Receiver<mpsc::Sender<()>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (gates, received) = mpsc::channel();
    let addr = listener.local_addr().unwrap();

    let relay = move |mut client: TcpStream| -> io::Result<()> {
        let mut server = TcpStream::connect(node)?;
        let mut from = server.try_clone()?;
        let mut to = client.try_clone()?;
        thread::spawn(move || (io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));

        let mut bytes = vec![0; 1 << 16];
        while let len @ 1.. = client.read(&mut bytes)? {
            if String::from_utf8_lossy(&bytes[..len]).contains("PEXPIRETIME") {
                let (gate, opened) = mpsc::channel();
                drop(gates.send(gate));
                let _ = opened.recv();
            }
            server.write_all(&bytes[..len])?;
        }
        server.shutdown(Shutdown::Both)
    };

    thread::spawn(move || {
        for (client, relay) in listener.incoming().flatten().zip(std::iter::repeat_n(relay, 1000)) {
            thread::spawn(move || relay(client));
        }
    });
    (addr, received)
}

/// Exports to `file`, and calls `disturb` before the export's `nth` read of values, counted from 0. Asserts that the
/// export fails with `reason`, and that the file then has the text "earlier".
#[track_caller]
fn assert_disturbed_export_fails(
    node: SocketAddr,
    (file, flags): (&Path, &str),
    nth: usize,
    disturb: impl FnOnce(),
    reason: &str,
) {
    let (proxy, gates) = start_proxy_with_gates(node);
    let line = format!("export {} --node {proxy}{flags}", file.display());
    let export = thread::spawn(move || run_cli(&line));

    let gate = (0..=nth).map(|_| gates.recv_timeout(TEST_TIMEOUT).unwrap()).nth(nth);
    disturb();
    drop((gates, gate));

    let (is_done, text) = export.join().unwrap();
    assert!(!is_done && text.contains(reason), "{text}");
    assert_eq!(fs::read(file).unwrap(), b"earlier");
    assert_eq!(fs::read_dir(file.parent().unwrap()).unwrap().count(), 1, "no temporary file stays");
}

#[test]
fn disturbed_export_fails_and_keeps_the_earlier_file() {
    let mut cluster = ClusterProcess::start(1, &["--replicas", "0"]);
    let folder = tempfile::tempdir().unwrap();
    let addr = cluster.nodes[0].addr();
    let file = &*folder.path().join("backup.rdb");
    let mut wire = cluster.nodes[0].connect_raw();

    fill(&mut wire, 0..1);
    assert_disturbed_export_fails(addr, (file, ""), 0, || fs::write(file, "earlier").unwrap(), "exists already");
    let flush = || wire.assert_reply("FLUSHALL", "+OK|");
    assert_disturbed_export_fails(addr, (file, " --replace --verify"), 1, flush, "the source lacks them");

    fill(&mut wire, 0..1);
    assert_disturbed_export_fails(addr, (file, " --replace"), 0, || wire.assert_reply("SWAPDB 0 1", "+OK|"), "SWAPDB");

    let restart = || {
        cluster.nodes[0].kill();
        cluster.restart(0);
    };
    assert_disturbed_export_fails(addr, (file, " --replace"), 0, restart, "has restarted");

    (0..2).for_each(|_| _ = cluster.add());
    cluster.wait_settled(3);
    fill(&mut cluster.nodes[0].connect_raw(), 0..100);
    assert_disturbed_export_fails(addr, (file, " --replace"), 0, || cluster.nodes[2].kill(), "have lost their keys");
}

#[test]
fn refused_swapdb_does_not_fail_an_export() {
    let node = NodeProcess::start_standalone(&[]);
    let folder = tempfile::tempdir().unwrap();
    let (proxy, gates) = start_proxy_with_gates(node.addr());
    let mut wire = node.connect_raw();
    fill(&mut wire, 0..1);
    let line = format!("export {}/backup.rdb --node {proxy}", folder.path().display());
    let export = thread::spawn(move || run_cli(&line));
    let gate = gates.recv_timeout(TEST_TIMEOUT).unwrap();
    assert!(["SWAPDB 0", "SWAPDB 0 99"].iter().all(|line| wire.query_line(line).starts_with("-ERR")));
    drop((gates, gate));
    let (is_done, text) = export.join().unwrap();
    assert!(is_done, "{text}");
}

#[test]
fn export_without_a_quorum_succeeds_only_if_every_slot_has_a_holder() {
    for count in [2, 3] {
        let mut cluster = ClusterProcess::start(count, &[]);
        let folder = tempfile::tempdir().unwrap();
        wait_until_slot_tables_agree(&mut cluster.nodes);
        let mut wire = cluster.nodes[0].connect_raw();
        fill(&mut wire, 0..100);
        wire.assert_reply("WAIT 1 0", ":1|");

        cluster.nodes[1..].iter().for_each(NodeProcess::freeze);
        let survivor = &cluster.nodes[0];
        if count == 2 {
            let (is_done, text) =
                run_cli(&format!("export {}/all.rdb --node {}", folder.path().display(), survivor.addr()));
            assert!(is_done && text.contains("100 keys"), "{text}");
        } else {
            wait_until("the others are dead", || survivor.status()["live_members"] == 1);
            assert!(assert_export_fails(survivor).contains("has no quorum"));
        }
    }
}

#[test]
fn export_fails_at_one_of_two_nodes_that_has_dropped_its_keys() {
    let mut cluster = ClusterProcess::start(2, &[]);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    let [first, second] = &cluster.nodes[..] else { panic!("two nodes") };
    fill(&mut first.connect_raw(), 0..100);
    first.connect_raw().assert_reply("WAIT 1 0", ":1|");
    first.freeze();
    wait_until("the second node serves alone", || second.status()["takeovers"]["provisional"] != 0);
    second.freeze();
    first.thaw();
    wait_until("the first node has given up its keys", || first.status()["takeovers"]["cold"] != 0);
    assert!(assert_export_fails(first).contains("has no quorum"));
}

#[test]
fn export_from_a_node_that_is_in_no_cluster_fails() {
    let mut node = NodeProcess::start(&["--join".to_owned(), format!("127.0.0.1:{}", ports::find_free())]);
    node.wait_until("it listens", |node| node.admin_get("/livez").is_ok());
    let text = assert_export_fails(&node);
    assert!(text.contains("CLUSTERDOWN") || text.contains("TRYAGAIN"), "{text}");
}

#[test]
fn import_goes_on_after_a_value_that_is_too_large() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let source = NodeProcess::start_standalone(&[]);
    let mut wire = source.connect_raw();
    wire.query(&[
        "RPUSH".to_owned(),
        "jobs".to_owned(),
        String::from_iter((0..12 << 20).map(|_| fastrand::alphanumeric())),
    ]);
    wire.assert_reply("SELECT 1|SET later v", "+OK|+OK|");
    assert!(run_cli(&format!("export {} --replace --node {}", file.path().display(), source.addr())).0);

    for (limit, reason) in [
        (["--maxmemory", "12mb"], "too large for the destination's memory"),
        (["--proto-max-bulk-len", "1mb"], "or client-query-buffer-limit"),
        (["--client-query-buffer-limit", "1mb"], "or client-query-buffer-limit"),
    ] {
        let small = NodeProcess::start_standalone(&limit);
        let (is_done, text) = run_cli(&format!("import {} --node {}", file.path().display(), small.addr()));
        assert!(!is_done && text.contains(&format!("{reason} (such as 'jobs')")), "{text}");
        small.connect_raw().assert_reply("SELECT 1|GET later", "+OK|$1|v|");
    }
}
