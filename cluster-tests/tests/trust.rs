//! Which nodes may join a cluster, and which clients may connect.

use std::{
    fs,
    io::Read,
    net::{SocketAddr, TcpStream},
    os::unix::fs::PermissionsExt,
    process::Command,
};

use rondache_cluster_tests::{
    load::{self, Load},
    netns::Network,
    wire::{Conn, WireError},
};
use rondache_test_kit::process::{ClusterProcess, NodeProcess, binary, wait_until_slot_tables_agree};

const OLD_SECRET: &str = "the-secret-before-the-change";
const NEW_SECRET: &str = "the-secret-after-the-change";

/// Runs commands, separated by `|`, on a new connection.
async fn run_commands(node: &NodeProcess, commands: &str) -> Result<(), WireError> {
    let mut client = Conn::open(node.addr()).await?;
    for command in commands.split('|') {
        client.call(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>()).await?;
    }
    Ok(())
}

fn start(words: &[&str]) -> NodeProcess {
    NodeProcess::start(&to_strings(words))
}

fn to_strings(words: &[&str]) -> Vec<String> {
    words.iter().map(|&word| word.to_owned()).collect()
}

fn member_count(node: &NodeProcess) -> usize {
    let (_, body) = node.admin_get("/cluster").expect("the node answers");
    let status: serde_json::Value = serde_json::from_str(&body).expect("JSON");
    status["members"].as_array().expect("a list").len()
}

#[tokio::test]
async fn node_with_a_password_but_no_secret_accepts_no_member() {
    let mut node = start(&["--requirepass", "pass"]);
    node.wait_ready();
    let seed = node.addr().to_string();
    for further in [&[][..], &["--cluster-secret", "a guess of some length, which is wrong"]] {
        let mut stranger = start(&[&["--join", &seed], further].concat());
        stranger.wait_until("was told what is missing", |node| node.log_tail().contains("the same --cluster-secret"));
        assert_eq!((member_count(&node), member_count(&stranger)), (1, 1));
    }
    assert!(node.log_tail().contains("the same --cluster-secret"), "{}", node.log_tail());
}

#[test]
fn node_that_could_never_join_does_not_start() {
    let output = Command::new(binary()).args(["--requirepass", "pass", "--join", "127.0.0.1:1"]).output();
    let output = output.expect("the binary starts");
    let told = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && told.contains("--cluster-secret"), "{told}");
}

#[tokio::test]
async fn joining_node_serves_no_client_before_it_has_the_password() {
    let secret = Command::new(binary()).arg("secret").output().expect("the binary starts").stdout;
    let secret = String::from_utf8(secret).expect("text");
    let secret = ["--cluster-secret", secret.trim()];
    let mut first = start(&[&["--requirepass", "hush"], &secret[..]].concat());
    first.wait_ready();

    let seed = first.addr().to_string();
    let second = start(&[&["--join", &seed], &secret[..]].concat());
    let mut client = loop {
        let Ok(mut client) = Conn::open(second.addr()).await else { continue };
        // The node may close the connection before the request is sent.
        match client.call(&[b"DBSIZE"]).await {
            Err(WireError::Refused(reply)) if reply.starts_with("NOAUTH") => break client,
            Err(WireError::Refused(reply)) => assert!(reply.starts_with("LOADING"), "{reply}"),
            Err(_) => {}
            Ok(reply) => panic!("served without the password: {reply:?}"),
        }
    };

    client.call(&[b"AUTH", b"hush"]).await.expect("the cluster's password");
    client.call(&[b"SET", b"key", b"value"]).await.expect("it serves");
    let told = client.call(&[b"CONFIG", b"GET", b"cluster-secret"]).await.expect("it answers");
    assert!(!format!("{told:?}").contains("secret"), "{told:?}");

    // All members get the change.
    client.call(&[b"CONFIG", b"SET", b"requirepass", b"quiet"]).await.expect("it is live");
    let mut elsewhere = Conn::open(first.addr()).await.expect("it listens");
    while elsewhere.call(&[b"AUTH", b"quiet"]).await.is_err() {}

    let logs = first.log_tail() + &second.log_tail();
    assert!(!logs.contains("hush") && !logs.contains("quiet"), "{logs}");
}

#[tokio::test]
async fn password_that_would_split_the_cluster_is_refused() {
    let cluster = ClusterProcess::start(2, &[]);
    let mut client = Conn::open(cluster.nodes[0].addr()).await.expect("it listens");
    let refused = client.call(&[b"CONFIG", b"SET", b"requirepass", b"pass"]).await.expect_err("it is refused");
    assert!(refused.to_string().contains("--cluster-secret"), "{refused}");
    client.call(&[b"SET", b"key", b"value"]).await.expect("there is no password");
}

#[test]
fn secrets_and_seeds_do_not_open_the_client_port_to_other_machines() {
    let network = match Network::new(1) {
        Ok(network) => network,
        Err(error) => {
            return rondache_test_kit::programs::print_skip_reason(format_args!(
                "no machine with a network of its own: {error}"
            ));
        }
    };

    let addr = SocketAddr::new(network.addr(0), 6379);
    let arguments = to_strings(&["--cluster-secret", "a secret of some length", "--join", "127.0.0.1:1"]);
    let mut node = NodeProcess::start_with(network.command(0, &binary()), addr, &arguments);
    node.wait_until("listens", |node| TcpStream::connect(node.addr()).is_ok());

    let mut told = String::new();
    TcpStream::connect(addr).and_then(|mut client| client.read_to_string(&mut told)).expect("it says why");
    assert!(told.starts_with("-DENIED ") && told.contains("--requirepass"), "{told}");
}

#[tokio::test(flavor = "multi_thread")]
async fn secret_changes_while_clients_work() {
    let mut nodes = ClusterProcess::start(2, &["--cluster-secret", OLD_SECRET]).nodes;
    let refused = run_commands(&nodes[0], &format!("CONFIG SET cluster-secret {NEW_SECRET}"))
        .await
        .expect_err("a step is missing");
    assert!(refused.to_string().contains("cluster-second-secret"), "{refused}");

    let clients = Load::start(&[nodes[0].addr(), nodes[1].addr()], 4);
    for (first, second) in [(OLD_SECRET, NEW_SECRET), (NEW_SECRET, OLD_SECRET), (NEW_SECRET, "")] {
        for node in &nodes {
            let change = format!("CONFIG SET cluster-secret {first} cluster-second-secret {second}");
            run_commands(node, &change).await.expect("the next step");
            clients.wait_for_replies(500).await;
        }
    }

    let seen = clients.finish().await;
    assert!(seen.errors.is_empty() && seen.wrong.is_empty(), "{seen}");
    assert_eq!(load::mismatches_with_acknowledged(nodes[0].addr(), &seen).await.expect("it serves"), [""; 0]);
    wait_until_slot_tables_agree(&mut nodes);

    let mut stranger = start(&["--cluster-secret", OLD_SECRET, "--join", &nodes[0].addr().to_string()]);
    stranger.wait_until("was refused", |node| node.log_tail().contains("its cluster-secret"));
    assert!(!nodes[0].log_tail().contains("the-secret"));
}

#[tokio::test]
async fn member_is_locked_out_when_its_secret_leaves_the_file() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, format!("{NEW_SECRET}\n{OLD_SECRET}\n")).expect("a file");
    let first = start(&["--cluster-secret-file", file.path().to_str().expect("text")]);
    let second = start(&[
        "--cluster-secret",
        OLD_SECRET,
        "--cluster-second-secret",
        NEW_SECRET,
        "--join",
        &first.addr().to_string(),
    ]);
    let mut nodes = [first, second];
    wait_until_slot_tables_agree(&mut nodes);

    fs::write(&file, NEW_SECRET).expect("a file");
    nodes[0].wait_until("has read the file", |node| node.log_tail().contains("its secrets are in force"));
    run_commands(&nodes[1], "CONFIG SET requirepass intruder").await.expect("it serves its own clients");

    let is_alone =
        |node: &NodeProcess| node.admin_get("/cluster").is_ok_and(|(_, body)| body.contains(r#""live_members":1"#));
    nodes[0].wait_until("is alone", is_alone);
    run_commands(&nodes[0], "PING").await.expect("it has not taken the password");
}

async fn is_wrong_login(node: &NodeProcess, login: &str) -> bool {
    run_commands(node, &format!("AUTH {login}")).await.is_err_and(|error| error.to_string().starts_with("WRONGPASS"))
}

fn wait_until_saved_catalog_contains(node: &mut NodeProcess, text: &str) {
    let path = node.cluster_file().with_extension("catalog");
    node.wait_until("has saved its users", |_| fs::read_to_string(&path).is_ok_and(|saved| saved.contains(text)));
    assert_eq!(fs::metadata(path).expect("it was read").permissions().mode() & 0o777, 0o600);
}

#[tokio::test]
async fn users_outlast_a_restart_unless_their_configuration_is_edited() {
    let arguments = |password| to_strings(&["--requirepass", password, "--user", "former on >p"]);
    let mut node = NodeProcess::start(&arguments("first"));
    node.wait_ready();
    node.wait_until("has written its file", |node| node.cluster_file().is_file());
    run_commands(&node, "AUTH first|ACL DELUSER former|ACL SETUSER app on >p|CONFIG SET requirepass live")
        .await
        .expect("it serves");

    for (configured, valid) in [("first", "live"), ("edited", "edited"), ("edited", "edited")] {
        node.terminate();
        node.wait();
        node.start_again(&arguments(configured));
        node.wait_ready();
        run_commands(&node, &format!("AUTH {valid}|AUTH app p")).await.expect("the latest passwords");
        assert!(is_wrong_login(&node, "first").await && is_wrong_login(&node, "former p").await);
    }

    node.kill();
    fs::write(node.cluster_file().with_extension("catalog"), "garbage").expect("the node's directory is there");
    node.start_again(&[]);
    assert!(!node.wait().success());

    node.start_again(&to_strings(&["--new-cluster"]));
    node.wait_ready();
    assert!(is_wrong_login(&node, "app p").await);
}

#[tokio::test]
async fn latest_users_win_although_a_node_with_older_ones_starts_first() {
    let arguments = to_strings(&["--cluster-secret", OLD_SECRET]);
    let mut nodes = ClusterProcess::start(2, &["--cluster-secret", OLD_SECRET]).nodes;
    run_commands(&nodes[0], "CONFIG SET requirepass hush|ACL SETUSER former on >p").await.expect("it serves");
    nodes.iter_mut().for_each(|node| wait_until_saved_catalog_contains(node, "former"));

    nodes[0].kill();
    run_commands(&nodes[1], "AUTH hush|ACL DELUSER former|CONFIG SET requirepass later|SHIELD SET last:")
        .await
        .expect("it serves");
    wait_until_saved_catalog_contains(&mut nodes[1], "last:");
    nodes[1].kill();

    nodes[0].start_again(&arguments);
    nodes[0].wait_until("has started the cluster again", |node| node.cluster_id().is_some());
    nodes[1].start_again(&arguments);
    wait_until_saved_catalog_contains(&mut nodes[0], "last:");

    for node in &nodes {
        run_commands(node, "AUTH later").await.expect("the latest users");
        assert!(is_wrong_login(node, "former p").await);
    }
}
