//! Clients of the Unix socket, and secrets from files.

use std::{
    fs,
    os::unix::{fs::PermissionsExt, net::UnixStream},
    process::Command,
};

use rondache_test_kit::{process::NodeProcess, wire::Wire};

fn query_unix_socket(path: &str, request: &str) -> String {
    Wire::new(UnixStream::connect(path).unwrap()).query_line(request)
}

#[test]
fn socket_has_its_mode_and_replaces_that_of_a_dead_node() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.sock");
    let path = path.to_str().unwrap();
    let args = ["--unixsocket", path, "--unixsocketperm", "700"];

    let node = NodeProcess::start_standalone(&args);
    assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o700);
    assert_eq!(query_unix_socket(path, "PING"), "+PONG");

    let second =
        Command::new(env!("CARGO_BIN_EXE_rondache")).args(["--listen", "127.0.0.1:0"]).args(args).output().unwrap();
    let told = String::from_utf8_lossy(&second.stderr);
    assert!(!second.status.success() && told.contains(&format!("cannot listen on {path}: Address already in use")));

    // This kills the process, which leaves its socket file behind.
    drop(node);
    let _node = NodeProcess::start_standalone(&args);
    assert_eq!(query_unix_socket(path, "PING"), "+PONG");
}

#[test]
fn clients_of_the_socket_are_shown_by_its_path() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.sock");
    let path = path.to_str().unwrap();
    let node = NodeProcess::start_standalone(&["--unixsocket", path]);
    let mut client = Wire::new(UnixStream::connect(path).unwrap());
    client.assert_reply("PING", "+PONG|");
    let list: String = redis::cmd("CLIENT").arg("LIST").query(&mut node.connect()).unwrap();
    let shown = list.lines().find(|line| line.contains(" flags=U ")).expect("a client of the socket");
    assert!(shown.contains(&format!(" addr={path}:0 laddr={path}:0 ")), "{shown}");
}

#[test]
fn password_comes_from_a_file_and_is_never_shown() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("password");
    fs::write(&path, "hush\n").unwrap();
    let node = NodeProcess::start_standalone(&["--requirepass-file", path.to_str().unwrap()]);
    let client = redis::Client::open(format!("redis://:hush@127.0.0.1:{}/", node.port())).unwrap();
    let mut connection = client.get_connection().expect("the password is right");
    let settings: Vec<String> = redis::cmd("CONFIG").arg("GET").arg("*").query(&mut connection).unwrap();
    assert!(!settings.iter().any(|text| text.contains("hush")) && !node.log().contains("hush"));
}
