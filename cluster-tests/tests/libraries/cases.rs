//! What single libraries expect of a server, beyond a valid protocol.
//!
//! A test whose name begins with `race_` can pass by luck. `.ci/nightly libraries` repeats those beside busy cores.

use std::{fs, process::Command, thread};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rondache_test_kit::{
    lines::call,
    process::{ClusterProcess, NodeProcess, binary},
    programs,
    wire::Wire,
};
use tempfile::TempDir;

use super::{
    cluster::PATIENCE,
    driver::{
        Client,
        Library::{GoRedis, Lettuce, Redisson, Rueidis},
        Mode, drivers_are_missing, eventually, names,
    },
};

pub(super) const REDISSON_REMEDY: &str = "lockWatchdogBatchSize";

/// The output of a command such as `rondache doctor`.
pub(super) fn run_tool(tool: &str, node: &NodeProcess) -> String {
    let output = programs::run(Command::new(binary()).args([tool, "--node", &node.addr().to_string()]), b"");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Returns `None` if the test must be skipped.
fn start_cluster(nodes: usize, arguments: &[&str]) -> Option<ClusterProcess> {
    let arguments = [arguments, &[PATIENCE, "--request-deadline=30s"]].concat();
    (!drivers_are_missing()).then(|| ClusterProcess::start(nodes, &arguments))
}

fn add_node(cluster: &mut ClusterProcess) {
    cluster.add();
    cluster.wait_settled(cluster.nodes.len());
}

fn set_all(node: &NodeProcess, keys: &[String], value: &str) {
    let mut connection = node.connect();
    for key in keys {
        call::<()>(&mut connection, &format!("SET {key} {value}"));
    }
}

/// After a null invalidation Lettuce keeps its copies. rueidisaside deletes its marker then, and hangs meanwhile.
#[test]
fn lettuce_and_rueidisaside_can_handle_the_invalidations_of_a_join() {
    let Some(mut cluster) = start_cluster(2, &[]) else { return };
    let mut lettuce = Client::open(Lettuce, Mode::Plain, &cluster.addrs(&[0]));
    let mut rueidis = Client::open(Rueidis, Mode::Plain, &cluster.addrs(&[0]));
    let mut connection = cluster.nodes[0].connect();

    let keys = names("price", 24);
    for key in &keys {
        assert_eq!(rueidis.call(&["get-or-load", key]), "loaded");
        // rueidis has cached the miss. Its invalidation may arrive after the reply to the write.
        rueidis.wait_for(&["get-cached", key], "loaded");
        assert_eq!(lettuce.call(&["get-cached", key]), "loaded");
    }
    let [marker]: [String; 1] = call(&mut connection, "KEYS rueidisid:*");

    add_node(&mut cluster);
    set_all(&cluster.nodes[1], &keys, "new");

    keys.iter().for_each(|key| rueidis.wait_for(&["get-or-load", key], "new"));
    assert!(call::<bool>(&mut connection, &format!("EXISTS {marker}")), "rueidisaside got a null invalidation");
    keys.iter().for_each(|key| lettuce.wait_for(&["get-cached", key], "new"));
}

#[test]
fn lettuce_gets_no_invalidation_for_the_pipelines_of_another_client() {
    let Some(cluster) = start_cluster(2, &["--write-acks=1"]) else { return };
    let mut other = cluster.nodes[0].connect_raw();
    let pages = names("page", 100);
    set_all(&cluster.nodes[0], &pages, "text");
    other.assert_reply("SET mine text", "+OK|");

    let mut lettuce = Client::open(Lettuce, Mode::Plain, &cluster.addrs(&[0]));
    lettuce.call(&["start-mirror"]);
    // A node invalidates all tracked keys when it begins to follow the other node's changes.
    await_earlier_invalidations(&mut lettuce, &cluster.nodes[0]);
    lettuce.call(&["mirror", "mine"]);

    for page in &pages {
        other.assert_reply(&format!("DEL {page}|GET {{{page}}}x"), ":1|$-1|");
    }

    await_earlier_invalidations(&mut lettuce, &cluster.nodes[0]);
    assert_eq!(lettuce.call(&["count-invalidations", "mine"]), "0");
}

/// Changes keys of all nodes, and waits for their invalidations. Each node sends its invalidations in order.
fn await_earlier_invalidations(lettuce: &mut Client, node: &NodeProcess) {
    let keys = names("signal", 24);
    set_all(node, &keys, "old");
    for key in &keys {
        lettuce.call(&["mirror", key]);
    }

    set_all(node, &keys, "new");
    keys.iter().for_each(|key| lettuce.wait_for(&["get-mirrored", key], "new"));
}

#[test]
fn race_lettuce_reads_the_new_value_at_a_replica_port_right_after_its_invalidation() {
    let Some(cluster) = start_cluster(2, &[]) else { return };
    let [owner, replica] = &cluster.nodes[..] else { unreachable!("two nodes") };

    let mut at_owner = Wire::connect(owner.redirect_addr());
    let mut keys = names("price", 600);
    keys.retain(|key| at_owner.query_text(&format!("SET {key} 0")) == "OK");
    at_owner.assert_reply("WAIT 1 0", ":1|");
    assert!(keys.len() > 200);

    let mut lettuce = Client::open(Lettuce, Mode::Plain, &[replica.configured_addr("replica-listen")]);
    lettuce.call(&["readonly"]);
    lettuce.call(&["start-mirror"]);
    for key in &keys {
        lettuce.call(&["mirror", key]);
    }

    for value in names("value", 4) {
        set_all(owner, &keys, &value);
        keys.iter().for_each(|key| lettuce.wait_for(&["get-mirrored", key], &value));
    }
}

/// go-redis gives up after three redirections, and Lettuce after five.
#[test]
fn race_lettuce_and_go_redis_follow_the_redirections_of_a_join() {
    let Some(mut cluster) = start_cluster(3, &[]) else { return };
    let keys = names("price", 500);
    set_all(&cluster.nodes[0], &keys, "value");

    let seed = [cluster.nodes[0].redirect_addr()];
    let mut clients = [Lettuce, GoRedis].map(|library| Client::open(library, Mode::Cluster, &seed));

    thread::scope(|scope| {
        let joining = scope.spawn(|| add_node(&mut cluster));
        thread::scope(|scope| {
            for client in &mut clients {
                scope.spawn(|| {
                    for key in keys.iter().cycle().take_while(|_| !joining.is_finished()) {
                        assert_finds_value(client, key);
                    }
                });
            }
        });
    });
}

/// Accepts the client's own timeout, which a handoff can exceed on a busy machine.
fn assert_finds_value(client: &mut Client, key: &str) {
    if let Err(error) = client.check(&["get", key], "value") {
        let is_timeout = ["RedisCommandTimeoutException", "i/o timeout"].iter().any(|text| error.contains(text));
        assert!(is_timeout, "{error}");
    }
}

#[test]
fn race_lettuce_gets_no_map_with_gaps_from_a_node_that_restarts() {
    let Some(mut cluster) = start_cluster(3, &[]) else { return };
    let mut lettuce = Client::open(Lettuce, Mode::Plain, &cluster.addrs(&[0]));
    let request = ["count-mapped-slots", &format!("redis://{}", cluster.nodes[2].redirect_addr())];
    assert_eq!(lettuce.call(&request), "16384");

    cluster.nodes[2].terminate();
    cluster.nodes[2].wait();
    cluster.restart(2);

    thread::scope(|scope| {
        let settling = scope.spawn(|| cluster.wait_settled(3));
        while !settling.is_finished() {
            // An error does no harm: Lettuce then uses the map of another node.
            assert_eq!(lettuce.retry(&request), "16384");
        }
    });
}

#[test]
fn go_redis_counts_and_scans_keys_after_a_failover() {
    let Some(mut cluster) = start_cluster(3, &["--write-acks=1"]) else { return };
    set_all(&cluster.nodes[0], &names("price", 100), "value");
    let mut go_redis = Client::open(GoRedis, Mode::Cluster, &[cluster.nodes[0].redirect_addr()]);
    go_redis.wait_for(&["dbsize"], "100");

    cluster.nodes[2].kill();
    cluster.wait_settled(2);

    go_redis.wait_for(&["dbsize"], "100");
    go_redis.wait_for(&["scan-each-master"], "100");
    // Each call goes to the next node.
    for _ in &cluster.nodes {
        go_redis.call(&["scan"]);
    }
}

#[test]
fn lettuce_unsubscribes_from_shard_channels_whose_slots_have_moved() {
    let Some(mut cluster) = start_cluster(1, &[]) else { return };
    let addr = cluster.nodes[0].redirect_addr();
    let mut lettuce = Client::open(Lettuce, Mode::Plain, &[addr]);
    let channels = names("news", 24);
    for channel in &channels {
        lettuce.call(&["ssubscribe", channel]);
    }

    add_node(&mut cluster);
    for channel in &channels {
        lettuce.call(&["sunsubscribe", channel]);
    }

    let mut wire = Wire::connect(addr);
    cluster.nodes[0].wait_until("has no subscriber", |_| !wire.query_text("PUBSUB SHARDCHANNELS").contains("news"));
}

#[test]
fn lettuce_gets_the_intermediate_certificate_and_finds_a_replica_with_tls() {
    let folder = make_certificates();
    let path = folder.path().display();
    let arguments = [
        "--tls-listen=127.0.0.1:0",
        "--tls-auth-clients=no",
        "--cluster-secret=a secret of these nodes, long enough for them",
        &format!("--tls-cert-file={path}/node.crt"),
        &format!("--tls-key-file={path}/node.key"),
        &format!("--tls-ca-cert-file={path}/ca.crt"),
    ];
    let Some(cluster) = start_cluster(2, &arguments) else { return };
    let url = format!("rediss://{}", cluster.nodes[0].configured_addr("tls-listen"));

    let mut lettuce = Client::open(Lettuce, Mode::Plain, &cluster.addrs(&[0]));
    lettuce.call(&["trust", &format!("{path}/root.crt")]);

    assert_eq!(lettuce.call(&["ping", &url]), "PONG");
    lettuce.wait_for(&["use-master-replica", &url], "hello");
}

/// Makes a chain of three certificates. The intermediate one is only in `ca.crt`.
fn make_certificates() -> TempDir {
    let new_key = || KeyPair::generate().expect("a key");
    let ca_named = |name: &str| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
    };
    let root = CertifiedIssuer::self_signed(ca_named("root"), new_key()).expect("a certificate");
    let intermediate = CertifiedIssuer::signed_by(ca_named("intermediate"), new_key(), &root).expect("a certificate");

    let key = new_key();
    let params = CertificateParams::new(["127.0.0.1".to_owned()]).expect("an address");
    let node = params.signed_by(&key, &intermediate).expect("a certificate");

    let folder = TempDir::new().expect("a folder");
    let write = |name: &str, pem: String| fs::write(folder.path().join(name), pem).expect("a writable folder");
    write("root.crt", root.pem());
    write("ca.crt", intermediate.pem() + &root.pem());
    write("node.crt", node.pem());
    write("node.key", key.serialize_pem());
    folder
}

/// Redisson's script stops publishing a map's events as soon as `PUBLISH` returns 0.
#[test]
fn redisson_gets_every_expiry_event_of_its_map_caches() {
    let Some(cluster) = start_cluster(3, &[]) else { return };
    let mut redisson = Client::open(Redisson, Mode::Plain, &cluster.addrs(&[0]));

    for map in names("offers", 12) {
        assert_eq!(redisson.call(&["put-expiring-entries", &map]), "20");
    }

    redisson.wait_for(&["count-expiry-events"], "240");
}

#[test]
fn doctor_names_the_setting_for_redisson_before_the_first_join() {
    let Some(cluster) = start_cluster(1, &[]) else { return };
    let mut redisson = Client::open(Redisson, Mode::PlainWithDefaults, &cluster.addrs(&[0]));
    redisson.wait_for(&["try-lock", "order:7"], "true");

    eventually(|| {
        let report = run_tool("doctor", &cluster.nodes[0]);
        let warns = report.contains("Not yet") && report.contains(REDISSON_REMEDY);
        warns.then_some(()).ok_or(report)
    });
}
