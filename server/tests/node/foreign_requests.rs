//! Requests of browsers, and guessed passwords: nothing is executed, and the log informs the operator.

use std::{
    io::{Read, Write},
    net::TcpStream,
    time::Duration,
};

use rondache_test_kit::{lines::call, process::NodeProcess};

/// Sends bytes to a client port, and returns everything until the node closes the connection.
fn send_raw(port: u16, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the node listens");
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a positive timeout");
    stream.write_all(bytes).expect("the node reads");
    let mut reply = Vec::new();
    if let Err(error) = stream.read_to_end(&mut reply) {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "the connection stays open after {reply:?}");
    }
    reply
}

fn count_in_log(node: &NodeProcess, text: &str) -> usize {
    node.log().matches(text).count()
}

#[test]
fn web_page_cannot_execute_commands() {
    let node = NodeProcess::start_standalone(&[]);
    let mut connection = node.connect();
    call::<()>(&mut connection, "SET k v");

    // The redirect port must behave in the same way.
    let (_, redirect): (String, String) = call(&mut connection, "CONFIG GET redirect-listen");
    let redirect = redirect.rsplit_once(':').unwrap().1.parse().unwrap();

    // A malicious web server chooses the TLS session ticket that a browser sends, and can hide commands in it.
    let client_hello: &[u8] = b"\x16\x03\x01\x00\x20\x01 ticket\r\nFLUSHALL\r\nQUIT\r\n";
    let requests: [&[u8]; 7] = [
        b"POST / HTTP/1.1\r\nHost: 127.0.0.1:6379\r\nContent-Length: 16\r\n\r\nFLUSHALL\r\nQUIT\r\n",
        b"DEL /k HTTP/1.1\r\nHost: 127.0.0.1:6379\r\n\r\nFLUSHALL\r\nQUIT\r\n",
        b"\r\nGET / HTTP/1.0\r\nFLUSHALL\r\nQUIT\r\n",
        b"host: a\r\nFLUSHALL\r\nQUIT\r\n",
        b"*1\r\n$4\r\npost\r\nFLUSHALL\r\nQUIT\r\n",
        b"*2\r\n$5\r\nHost:\r\n$1\r\na\r\n*1\r\n$8\r\nFLUSHALL\r\nQUIT\r\n",
        client_hello,
    ];

    for request in requests {
        for port in [node.port(), redirect] {
            let reply = send_raw(port, request).escape_ascii().to_string();
            // Accept no reply, or a protocol error for the TLS handshake. A reset may discard that error before it is
            // read.
            let is_told = request == client_hello && reply.starts_with("-ERR Protocol error: ");
            assert!(reply.is_empty() || is_told, "{reply} to {}", request.escape_ascii());
        }

        assert_eq!(
            call::<Option<String>>(&mut connection, "GET k").as_deref(),
            Some("v"),
            "{}",
            request.escape_ascii()
        );
    }

    assert_eq!(count_in_log(&node, "possible attack"), 1, "one line a minute for one address: {}", node.log());
}

#[test]
fn commands_before_a_foreign_request_get_their_replies() {
    let node = NodeProcess::start_standalone(&[]);
    assert_eq!(send_raw(node.port(), b"PING\r\nPOST / HTTP/1.1\r\nPING\r\n"), b"+PONG\r\n");
}

#[test]
fn foreign_web_pages_get_only_metrics_and_probes() {
    let mut node = NodeProcess::start_standalone(&[]);
    let mut connection = node.connect();
    let (_, admin): (String, String) = call(&mut connection, "CONFIG GET admin-listen");
    let port = admin.rsplit_once(':').unwrap().1.parse().unwrap();
    let get = |path: &str, host: &str| {
        let reply =
            send_raw(port, format!("GET {path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n").as_bytes());
        String::from_utf8_lossy(&reply).into_owned()
    };

    for path in ["/cluster", "/", "/api/keys", "/api/session"] {
        let refused = get(path, "page.svc.example.com");
        assert!(refused.starts_with("HTTP/1.1 403") && refused.contains("admin-hosts"), "{refused}");
    }

    for path in ["/metrics", "/livez", "/readyz", "/healthz"] {
        node.wait_until(path, |_| get(path, "page.example.com").starts_with("HTTP/1.1 200"));
    }
    for host in [admin.as_str(), "a.b.svc:8379", "a.b.svc.cluster.local.", "host.docker.internal"] {
        assert!(get("/cluster", host).starts_with("HTTP/1.1 200"), "{host}");
    }

    call::<()>(&mut connection, "CONFIG SET admin-hosts *.example.com");
    assert!(get("/cluster", "page.example.com").starts_with("HTTP/1.1 200"));
}

#[test]
fn failed_logins_are_logged_once_a_minute_without_the_password() {
    let node = NodeProcess::start_standalone(&["--requirepass", "right"]);
    let guesses = b"AUTH guess1\r\nAUTH admin guess2\r\nHELLO 3 AUTH default guess3\r\nQUIT\r\n";
    let replies = send_raw(node.port(), guesses);
    assert_eq!(String::from_utf8_lossy(&replies).matches("-WRONGPASS").count(), 3);
    assert_eq!(count_in_log(&node, "wrong user name or password"), 1, "{}", node.log());
    assert_eq!(count_in_log(&node, "guess"), 0, "{}", node.log());
}
