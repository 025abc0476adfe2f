//! `dump.rdb` on a single node.

use std::{fs, path::Path};

use rondache_test_kit::{
    process::{NodeProcess, binary},
    programs::say_skipped,
};

use super::{Server, as_redis, assert_same, fill, fill_with_every_type, peers, tool, until};

#[test]
fn snapshots_go_from_redis_and_valkey_to_a_node_and_back() {
    for (peer, format) in peers() {
        let old = Server::start(&peer, None, &[]);
        fill_with_every_type(&mut old.wire());
        old.wire().call("SAVE", "+OK|");
        let (link, folder) = as_redis();
        let program = folder.path().join(format!("{format}-server"));
        fs::rename(link, &program).unwrap();
        let new = Server::start(&program, Some(&old.dump()), &[]);
        assert_eq!(new.wire().text("FCALL answer 0"), "42");
        assert_same(new.addr, old.addr);
        new.wire().call("SAVE", "+OK|");
        let back = Server::start(&peer, Some(&new.dump()), &[]);
        assert_eq!(back.wire().text("FCALL answer 0"), "42");
        assert_same(new.addr, back.addr);
    }
}

#[test]
fn sample_files_are_loaded_as_redis_or_valkey_loads_them() {
    let Some(folder) = std::env::var_os("TEST_RDB_FILES") else {
        return say_skipped("TEST_RDB_FILES names no folder with RDB files");
    };
    let ((program, _link), peers) = (as_redis(), peers());
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        let Ok(dump) = fs::read(&path).inspect(|_| eprintln!("{}", path.display())) else { continue };
        let mut ours = Server::spawn(&program, Some(&dump), &[]);
        let mut theirs = peers.iter().map(|(peer, _)| Server::spawn(peer, Some(&dump), &[]));
        match (ours.comes_up(), theirs.find_map(|mut peer| peer.comes_up().then_some(peer))) {
            (true, Some(peer)) => assert_same(ours.addr, peer.addr),
            (true, None) => assert!(ours.log().contains("module's data"), "{}", ours.log()),
            (false, peer) => assert!(peer.is_none() && ours.log().contains("dump.rdb: "), "{}", ours.log()),
        }
    }
}

fn saved_by_a_node(program: &Path, keys: u32) -> Vec<u8> {
    let node = Server::start(program, None, &[]);
    fill(&mut node.wire(), 0..keys);
    node.wire().call("SAVE", "+OK|");
    node.dump()
}

#[test]
fn node_does_not_start_with_a_bad_file_and_leaves_it_alone() {
    let (program, _link) = as_redis();
    let good = saved_by_a_node(&program, 200_000);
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
        let mut node = Server::spawn(&program, Some(dump), flags);
        assert!(!node.comes_up() && !node.child.wait().unwrap().success());
        let log = node.log();
        assert!(log.contains("dump.rdb: ") && log.contains(reason) && !log.contains("Ready"), "{log}");
        assert!(node.dump() == dump);
    }
    let evicting = Server::start(&program, Some(&good), &["--maxmemory", "1mb", "--maxmemory-policy", "allkeys-lru"]);
    assert!(evicting.log().contains("were left out"), "{}", evicting.log());
}

#[test]
fn import_of_a_damaged_file_writes_nothing() {
    let (program, folder) = as_redis();
    let (mut dump, path, node) =
        (saved_by_a_node(&program, 2000), folder.path().join("bad.rdb"), NodeProcess::alone(&[]));
    let at = dump.len() - 10;
    dump[at] ^= 1;
    fs::write(&path, dump).unwrap();
    let (is_ok, output) = tool(&format!("import {} --node {}", path.display(), node.addr()));
    assert!(!is_ok && output.contains("bad.rdb: its checksum is wrong"), "{output}");
    node.wire().call("DBSIZE", ":0|");
}

#[test]
fn import_of_a_later_version_refuses_only_unknown_types() {
    let (file, node) = (tempfile::NamedTempFile::new().unwrap(), NodeProcess::alone(&[]));
    let import = |start: &[u8]| {
        fs::write(&file, [start, b"\xff", &[0; 8]].concat()).unwrap();
        tool(&format!("import {} --node {}", file.path().display(), node.addr()))
    };
    for start in [b"REDIS0015\0\x01a\x01v", b"VALKEY081\0\x01b\x01v"] {
        let (is_ok, output) = import(start);
        assert!(is_ok && output.contains("Verified: 1 keys"), "{output}");
    }
    let (is_ok, output) = import(b"REDIS0015\0\x01c\x01v\x63\x01d\x01v");
    assert!(!is_ok && output.contains("does not exist here (99)"), "{output}");
    node.wire().call("GET a|GET b|DBSIZE", "$1|v|$1|v|:2|");
}

#[test]
fn import_of_a_file_fails_if_an_existing_key_differs() {
    let (file, node) = (tempfile::NamedTempFile::new().unwrap(), NodeProcess::alone(&[]));
    let ends = format!("{} --node {}", file.path().display(), node.addr());
    node.wire().call("SET k old", "+OK|");
    assert!(tool(&format!("export {ends} --replace")).0);
    node.wire().call("MSET k new other v", "+OK|");
    let (is_ok, output) = tool(&format!("import {ends}"));
    assert!(!is_ok && output.contains("their values differ (such as 'k')"), "{output}");
    assert!(tool(&format!("import {ends} --replace")).0);
}

#[test]
fn full_disk_keeps_the_last_snapshot_and_the_node() {
    let node = Server::start(&binary(), None, &[]);
    let mut wire = node.wire();
    wire.call("SET k v|SAVE", "+OK|+OK|");
    let (good, temporary) = (node.dump(), node.dir.path().join(format!("dump.rdb.{}.tmp", node.addr.port())));
    for (command, error) in [("SAVE", "No space left"), ("SHUTDOWN SAVE", "Errors trying to SHUTDOWN")] {
        std::os::unix::fs::symlink("/dev/full", &temporary).unwrap();
        wire.call("SET k other", "+OK|");
        assert!(wire.text(command).contains(error));
    }
    assert!(node.dump() == good && wire.text("INFO persistence").contains("rdb_last_bgsave_status:err"));
    wire.call("BGSAVE", "+Background saving started|");
    until("it has saved", || wire.text("INFO persistence").contains("rdb_changes_since_last_save:0"));
    assert!(node.dump() != good);
}

#[test]
fn snapshot_under_writes_shows_one_moment() {
    let (program, _link) = as_redis();
    let node = Server::start(&program, None, &[]);
    let mut wire = node.wire();
    fill(&mut wire, 0..200_000);
    wire.call("SET token0 v|BGSAVE", "+OK|+Background saving started|");
    let mut moves = 0;
    while wire.text("INFO persistence").contains("rdb_bgsave_in_progress:1") {
        wire.call(&format!("RENAME token{moves} token{}", moves + 1), "+OK|");
        moves += 1;
    }
    let restored = Server::start(&program, Some(&node.dump()), &[]);
    assert!(moves > 1, "the snapshot was too fast for this test");
    restored.wire().call("DBSIZE", ":200001|");
}

#[test]
fn node_takes_the_place_of_a_redis_with_its_configuration() {
    let (program, folder) = as_redis();
    let file = folder.path().join("redis.conf");
    let text =
        "save 1 1\nappendonly yes\nrename-command KEYS \"\"\nrename-command CONFIG settings\nsyslog-enabled no\n";
    fs::write(&file, text).unwrap();
    let mut node = Server::start(&program, None, &[file.to_str().unwrap(), "--loglevel notice"]);
    let mut wire = node.wire();
    assert!(
        wire.text("KEYS *").contains("unknown command") && wire.text("CONFIG GET save").contains("unknown command")
    );
    assert!(wire.text("EVAL redis.call('keys','*') 0").contains("Unknown command"));
    wire.call("settings GET appendonly|SET k v", "*2|$10|appendonly|$2|no|+OK|");
    until("a save point is reached", || node.dir.path().join("dump.rdb").exists());
    assert!(
        node.log().contains("effect here: syslog-enabled") && node.log().contains("no append-only file"),
        "{}",
        node.log()
    );
    wire.call("SET last v|settings SET timeout 77|settings REWRITE", "+OK|+OK|+OK|");
    assert_eq!(fs::read_to_string(&file).unwrap(), format!("{text}timeout 77\n"));
    wire.send("SHUTDOWN");
    assert!(node.child.wait().unwrap().success());
    Server::start(&program, Some(&node.dump()), &[]).wire().call("DBSIZE", ":2|");

    fs::write(folder.path().join("appendonly.aof"), "*1\r\n").unwrap();
    let mut refused = Server::spawn(&program, None, &["--appendonly", "yes", "--dir", folder.path().to_str().unwrap()]);
    assert!(!refused.comes_up() && refused.log().contains("rondache import"), "{}", refused.log());
}
