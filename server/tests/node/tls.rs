//! Clients with TLS.

use std::{
    fs,
    io::{BufRead, Read, Write},
    net::{Shutdown, TcpStream},
    process::Command,
    time::{Duration, Instant},
};

use rondache_system::limits;
use rondache_test_kit::{
    TEST_TIMEOUT,
    lines::{call, expect_error},
    process::NodeProcess,
};
use tokio_rustls::rustls::{
    CipherSuite, HandshakeKind,
    version::{TLS12, TLS13},
};

use super::certificates::{Certificates, TlsWire, connect_with};

/// The largest value in these tests. It is much longer than the buffers of a socket.
const LONG_VALUE_LEN: usize = 10_000_000;

/// A node with TLS on any free ports.
struct TlsNode {
    node: NodeProcess,
    certificates: Certificates,
}

impl TlsNode {
    fn start(args: &[&str]) -> Self {
        Self::start_with(Certificates::new(), args)
    }

    fn start_with(certificates: Certificates, args: &[&str]) -> Self {
        let [cert, key, authority] = ["node.crt", "node.key", "ca.crt"].map(|name| certificates.path(name));
        let tls = [
            ["--tls-listen", "127.0.0.1:0"],
            ["--tls-cert-file", &cert],
            ["--tls-key-file", &key],
            ["--tls-ca-cert-file", &authority],
        ];
        let node = NodeProcess::start_standalone(&[tls.as_flattened(), args].concat());
        Self { node, certificates }
    }

    /// The port that the node has logged after these words.
    fn port_logged_after(&self, words: &str) -> u16 {
        let log = self.node.log();
        let (_, rest) = log.split_once(&format!("{words}127.0.0.1:")).expect("the node has logged the port");
        rest.split(|letter: char| !letter.is_ascii_digit()).next().unwrap().parse().unwrap()
    }

    fn tls_port(&self) -> u16 {
        self.port_logged_after("clients with TLS are served on ")
    }

    fn connect(&self) -> TlsWire {
        self.certificates.connect(self.tls_port())
    }

    fn wait_for_log(&self, words: &str) {
        let deadline = Instant::now() + TEST_TIMEOUT;
        while !self.node.log().contains(words) {
            assert!(Instant::now() < deadline, "the log does not say '{words}'\n{}", self.node.log());
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

/// A node that accepts clients without certificates.
fn start_without_client_auth() -> TlsNode {
    TlsNode::start(&["--tls-auth-clients", "no"])
}

#[test]
fn both_versions_serve_commands_and_pipelines() {
    let secured = start_without_client_auth();
    for versions in [[&TLS12], [&TLS13]] {
        let mut wire = connect_with(secured.tls_port(), secured.certificates.client_config(&versions, None));
        assert_eq!(wire.query_line("SET n 0"), "+OK");
        wire.send_bytes("INCR n\r\n".repeat(10_000).as_bytes());
        for number in 1..=10_000 {
            let mut line = String::new();
            wire.reader().read_line(&mut line).unwrap();
            assert_eq!(line, format!(":{number}\r\n"));
        }
    }
}

#[test]
fn long_values_arrive_whole_in_both_directions() {
    let secured = start_without_client_auth();
    let mut wire = secured.connect();
    let value: Vec<u8> = (0..=250).cycle().take(LONG_VALUE_LEN).collect();

    wire.send_bytes(format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${LONG_VALUE_LEN}\r\n").as_bytes());
    wire.send_bytes(&value);
    wire.send_bytes(b"\r\n");
    let mut line = String::new();
    wire.reader().read_line(&mut line).unwrap();
    assert_eq!(line, "+OK\r\n");

    // Send all four GETs before reading any reply, so that the socket fills up and the node has to wait.
    wire.send_bytes(&b"GET k\r\n".repeat(4));
    for _ in 0..4 {
        let mut line = String::new();
        wire.reader().read_line(&mut line).unwrap();
        assert_eq!(line, format!("${LONG_VALUE_LEN}\r\n"));
        let mut received = vec![0; LONG_VALUE_LEN + 2];
        wire.reader().read_exact(&mut received).unwrap();
        assert!(received[..LONG_VALUE_LEN] == value && received.ends_with(b"\r\n"));
    }

    assert_eq!(wire.query_line("PING"), "+PONG");
}

#[test]
fn records_may_arrive_in_single_bytes_and_with_new_keys() {
    let secured = start_without_client_auth();
    let mut wire = secured.connect();
    wire.transport().sock.set_nodelay(true).unwrap();

    let mut hello = Vec::new();
    wire.transport().conn.write_tls(&mut hello).unwrap();
    hello.iter().for_each(|byte| wire.transport().sock.write_all(&[*byte]).unwrap());
    assert_eq!(wire.query_line("SET k v"), "+OK");

    for _ in 0..3 {
        wire.transport().conn.refresh_traffic_keys().unwrap();
        wire.transport().conn.writer().write_all(b"STRLEN k\r\n").unwrap();
        let mut records = Vec::new();
        while wire.transport().conn.wants_write() {
            wire.transport().conn.write_tls(&mut records).unwrap();
        }
        records.iter().for_each(|byte| wire.transport().sock.write_all(&[*byte]).unwrap());

        let mut line = String::new();
        wire.reader().read_line(&mut line).unwrap();
        assert_eq!(line, ":1\r\n");
    }
}

#[test]
fn clients_need_a_certificate_unless_the_settings_say_otherwise() {
    let secured = TlsNode::start(&[]);
    secured.certificates.issue_certificate("client");
    let strangers = Certificates::new();
    strangers.issue_certificate("client");
    fs::copy(secured.certificates.path("ca.crt"), strangers.path("ca.crt")).unwrap();

    let answers = |certificates: &Certificates, name| {
        let config = certificates.client_config(&[&TLS12, &TLS13], name);
        connect_with(secured.tls_port(), config).try_query_line("PING").is_ok()
    };

    let mut admin = secured.node.connect();
    for (setting, without, with_valid, with_foreign) in
        [("yes", false, true, false), ("optional", true, true, false), ("no", true, true, true)]
    {
        redis::cmd("CONFIG").arg(&["SET", "tls-auth-clients", setting]).exec(&mut admin).unwrap();
        assert_eq!(answers(&secured.certificates, None), without, "{setting}");
        assert_eq!(answers(&secured.certificates, Some("client")), with_valid, "{setting}");
        assert_eq!(answers(&strangers, Some("client")), with_foreign, "{setting}");
    }

    let authorities = ["tls-ca-cert-file", "", "tls-ca-cert-dir", &secured.certificates.path("")];
    redis::cmd("CONFIG").arg("SET").arg(&authorities).arg(&["tls-auth-clients", "yes"]).exec(&mut admin).unwrap();
    assert!(answers(&secured.certificates, Some("client")) && !answers(&secured.certificates, None));
}

#[test]
fn plain_bytes_at_the_tls_port_get_an_alert_and_a_clean_end() {
    /// The type of a TLS record that contains an alert (RFC 8446, section 5.1).
    const ALERT_RECORD_TYPE: u8 = 21;
    let secured = start_without_client_auth();
    let mut stream = TcpStream::connect(("127.0.0.1", secured.tls_port())).unwrap();
    stream.write_all(b"PING\r\n").unwrap();
    let mut received = Vec::new();
    stream.read_to_end(&mut received).expect("no reset");
    assert_eq!(received.first(), Some(&ALERT_RECORD_TYPE));
    assert!(secured.node.log().contains("a TLS handshake failed"), "{}", secured.node.log());
}

#[test]
fn client_that_does_not_complete_its_handshake_is_disconnected() {
    let secured = start_without_client_auth();
    let mut silent = TcpStream::connect(("127.0.0.1", secured.tls_port())).unwrap();
    silent.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    assert_eq!(secured.connect().query_line("PING"), "+PONG");
    assert_eq!(silent.read(&mut [0; 16]).expect("an end, not a timeout"), 0);
}

#[test]
fn changed_certificate_is_used_for_new_connections() {
    let secured = start_without_client_auth();
    let mut before = secured.connect();
    assert_eq!(before.query_line("PING"), "+PONG");
    let old = before.transport().conn.peer_certificates().unwrap()[0].clone();
    secured.certificates.issue_certificate("node");
    secured.wait_for_log("the files for TLS have changed");
    let mut after = secured.connect();
    assert_eq!((after.query_line("PING"), before.query_line("PING")), ("+PONG".to_owned(), "+PONG".to_owned()));
    assert_ne!(after.transport().conn.peer_certificates().unwrap()[0], old);
    fs::write(secured.certificates.path("node.crt"), "damaged").unwrap();
    secured.wait_for_log("the changed files for TLS cannot be used");
    assert_eq!(secured.connect().query_line("PING"), "+PONG");
}

#[test]
fn settings_that_cannot_be_used_are_refused() {
    let secured = start_without_client_auth();
    let mut admin = secured.node.connect();
    let mut set = |name: &str, value: &str| {
        let outcome: redis::RedisResult<()> = redis::cmd("CONFIG").arg(&["SET", name, value]).query(&mut admin);
        outcome.map_err(|error| error.detail().unwrap_or_default().to_owned())
    };

    let refusal = set("tls-cert-file", "/nowhere/node.crt").unwrap_err();
    assert!(refusal.contains("Unable to update TLS configuration: /nowhere/node.crt: No such file"), "{refusal}");
    let refusal = set("tls-key-file", &secured.certificates.path("ca.crt")).unwrap_err();
    assert!(refusal.contains("holds no private key"), "{refusal}");

    secured.certificates.issue_certificate("other");
    let refusal = set("tls-key-file", &secured.certificates.path("other.key")).unwrap_err();
    assert!(refusal.contains("not the key of the certificate"), "{refusal}");

    assert_eq!(set("tls-protocols", "TLSv1.2"), Ok(()));
    let only_13 = secured.certificates.client_config(&[&TLS13], None);
    assert!(connect_with(secured.tls_port(), only_13).try_query_line("PING").is_err());
    assert_eq!(secured.connect().query_line("PING"), "+PONG");
}

#[test]
fn without_a_plain_port_only_tls_is_served() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("node.sock");
    let socket = socket.to_str().unwrap();
    let secured = TlsNode::start(&["--tls-auth-clients", "no", "--port", "0", "--unixsocket", socket]);
    assert!(!secured.node.log().contains("cluster clients are redirected"), "{}", secured.node.log());
    assert_eq!(secured.node.port(), secured.tls_port());

    let mut wire = secured.connect();
    wire.send_bytes(b"CONFIG GET port\r\nQUIT\r\n");
    let mut reply = String::new();
    wire.reader().read_to_string(&mut reply).expect("an orderly end");
    assert_eq!(reply, "*2\r\n$4\r\nport\r\n$1\r\n0\r\n+OK\r\n");

    let status = Command::new(env!("CARGO_BIN_EXE_rondache")).args(["status", "--node", socket]).output().unwrap();
    assert!(status.status.success(), "{status:?}");
}

#[test]
fn intermediate_certificates_are_taken_from_the_ca_file() {
    let mut certificates = Certificates::new();
    let root = fs::read_to_string(certificates.path("ca.crt")).unwrap();
    let intermediates = ["upper", "lower"].map(|name| certificates.delegate_to(name)).concat();
    certificates.issue_certificate("node");
    let unrelated = certificates.delegate_to("unrelated");

    // The client trusts only the file's first certificate.
    fs::write(certificates.path("ca.crt"), [root, unrelated, intermediates].concat()).unwrap();
    let secured = TlsNode::start_with(certificates, &["--tls-auth-clients", "no"]);

    let mut wire = secured.connect();
    assert_eq!(wire.query_line("PING"), "+PONG");
    assert_eq!(wire.transport().conn.peer_certificates().unwrap().len(), 3);
}

#[test]
fn cluster_clients_get_the_ports_of_their_kind() {
    let secured = start_without_client_auth();
    let with_tls = secured.port_logged_after("cluster clients with TLS are redirected on ");
    let plain = secured.port_logged_after("cluster clients are redirected on ");

    let mut wire = secured.connect();
    wire.send_bytes(b"RONDACHE SLOTS\r\nQUIT\r\n");
    let mut listed = String::new();
    wire.reader().read_to_string(&mut listed).expect("an orderly end");
    assert!(listed.contains(&format!(":{with_tls}\r\n")) && !listed.contains(&format!(":{plain}\r\n")), "{listed}");
    assert!(listed.contains(&format!("\r\n{}\r\n", secured.tls_port())), "the main port: {listed}");

    let mut stream = TcpStream::connect(("127.0.0.1", secured.node.port())).unwrap();
    stream.write_all(b"RONDACHE SLOTS\r\n").unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut listed = String::new();
    stream.read_to_string(&mut listed).unwrap();
    assert!(listed.contains(&format!(":{plain}\r\n")) && !listed.contains(&format!(":{with_tls}\r\n")), "{listed}");
}

#[test]
fn client_can_kill_the_script_that_blocks_its_thread() {
    let secured = TlsNode::start(&["--tls-auth-clients", "no", "--threads", "1", "--busy-reply-threshold", "50"]);
    let mut busy = secured.connect();
    let mut other = secured.connect();
    assert_eq!((busy.query_line("PING"), other.query_line("PING")), ("+PONG".to_owned(), "+PONG".to_owned()));
    busy.send_bytes(b"*3\r\n$4\r\nEVAL\r\n$17\r\nwhile true do end\r\n$1\r\n0\r\n");
    // Repeat until the script is running. Earlier commands get their normal replies.
    while !other.query_line("GET k").starts_with("-BUSY") {}
    assert_eq!(other.query_line("SCRIPT KILL"), "+OK");
    assert_eq!(other.query_line("PING"), "+PONG");
}

#[test]
fn client_that_ends_while_its_read_is_held_does_not_stop_its_thread() {
    let secured = TlsNode::start(&["--tls-auth-clients", "no", "--threads", "1"]);
    let mut loader = secured.connect();
    let mut reader = secured.connect();
    assert_eq!(loader.query_line("SHIELD SET page: WAIT 30s"), "+OK");
    assert_eq!((loader.query_line("GET page:1"), reader.query_line("PING")), ("$-1".to_owned(), "+PONG".to_owned()));

    // Send the GET and TLS's `close_notify` in one write, and leave the TCP connection open.
    let connection = &mut reader.transport().conn;
    connection.writer().write_all(b"GET page:1\r\n").unwrap();
    connection.send_close_notify();
    let mut records = Vec::new();
    while connection.wants_write() {
        connection.write_tls(&mut records).unwrap();
    }
    reader.transport().sock.write_all(&records).unwrap();

    let mut reply = String::new();
    reader.reader().read_to_string(&mut reply).expect("an orderly end");
    assert_eq!((reply.as_str(), loader.query_line("PING").as_str()), ("$-1\r\n", "+PONG"));
}

#[test]
fn certificate_logs_in_the_user_that_it_names() {
    let secured = TlsNode::start(&[]);
    let mut admin = secured.node.connect();
    for user in ["app on", "spiffe://shop/job on", "former off"] {
        call::<()>(&mut admin, &format!("ACL SETUSER {user} +ping"));
    }
    call::<()>(&mut admin, "CONFIG SET requirepass hush");

    for (field, name, reply) in [
        ("off", "app", "-NOAUTH"),
        ("CN", "app", "-NOPERM User app "),
        ("CN", "former", "-NOAUTH"),
        ("CN", "job", "-NOAUTH"),
        ("URI", "job", "-NOPERM User spiffe://shop/job "),
        ("URI", "app", "-NOAUTH"),
    ] {
        call::<()>(&mut admin, &format!("CONFIG SET tls-auth-clients-user {field}"));
        secured.certificates.issue_certificate(name);
        let config = secured.certificates.client_config(&[&TLS13], Some(name));
        for kind in [HandshakeKind::Full, HandshakeKind::Resumed] {
            let mut wire = connect_with(secured.tls_port(), config.clone());
            assert!(wire.query_line("GET k").starts_with(reply), "{field} {name}");
            assert_eq!(wire.transport().conn.handshake_kind(), Some(kind));
        }
    }

    assert!(call::<String>(&mut admin, "INFO stats").contains("acl_access_denied_tls_cert:6\r\n"));
}

#[test]
fn password_that_is_set_during_a_handshake_applies_to_its_client() {
    let secured = start_without_client_auth();
    let mut admin = secured.node.connect();
    let mut waiting = secured.connect();
    let mut hello = Vec::new();
    waiting.transport().conn.write_tls(&mut hello).unwrap();
    waiting.transport().sock.write_all(&hello).unwrap();
    waiting.transport().sock.peek(&mut [0]).expect("the node's first message");
    call::<()>(&mut admin, "CONFIG SET requirepass hush");
    assert!(waiting.query_line("GET k").starts_with("-NOAUTH"));
}

#[test]
fn settings_choose_the_cipher_suite() {
    let secured = start_without_client_auth();
    let mut admin = secured.node.connect();
    let aes_128 = CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256;
    let chacha = CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256;

    for (setting, version, suite) in [
        ("tls-ciphersuites TLS_CHACHA20_POLY1305_SHA256", &TLS13, CipherSuite::TLS13_CHACHA20_POLY1305_SHA256),
        ("tls-ciphers DEFAULT:!MEDIUM:-AES256", &TLS12, aes_128),
        ("tls-ciphers !AES:HIGH", &TLS12, chacha),
        ("tls-ciphers ECDHE+CHACHA20:ECDHE-ECDSA-AES128-GCM-SHA256", &TLS12, aes_128),
        ("tls-prefer-server-ciphers yes", &TLS12, chacha),
        ("tls-ciphers ALL:+AES256", &TLS12, aes_128),
    ] {
        call::<()>(&mut admin, &format!("CONFIG SET {setting}"));
        let mut wire = connect_with(secured.tls_port(), secured.certificates.client_config(&[version], None));
        assert_eq!(wire.query_line("PING"), "+PONG");
        assert_eq!(wire.transport().conn.negotiated_cipher_suite().unwrap().suite(), suite, "{setting}");
    }

    assert!(expect_error(&mut admin, "CONFIG SET tls-ciphers AES128-SHA256").contains("no supported cipher suite"));
}

#[test]
fn sessions_are_resumed_only_if_the_settings_allow_it() {
    let secured = start_without_client_auth();
    for (setting, second) in [("yes", HandshakeKind::Resumed), ("no", HandshakeKind::Full)] {
        call::<()>(&mut secured.node.connect(), &format!("CONFIG SET tls-session-caching {setting}"));
        for version in [&TLS12, &TLS13] {
            let config = secured.certificates.client_config(&[version], None);
            for kind in [HandshakeKind::Full, second] {
                let mut wire = connect_with(secured.tls_port(), config.clone());
                assert_eq!(
                    (wire.query_line("PING").as_str(), wire.transport().conn.handshake_kind()),
                    ("+PONG", Some(kind))
                );
            }
        }
    }
}

#[test]
fn encrypted_key_needs_its_password() {
    let secured = start_without_client_auth();
    let (_, key) =
        pkcs8::SecretDocument::from_pem(&fs::read_to_string(secured.certificates.path("node.key")).unwrap()).unwrap();
    let scheme = pkcs8::pkcs5::pbes2::Parameters::generate_pbkdf2_sha256_aes256cbc(2048, &[1; 8], [2; 16]).unwrap();
    let key: pkcs8::PrivateKeyInfoRef<'_> = key.decode_msg().unwrap();
    let encrypted = key.encrypt_with_params(scheme, "hush").unwrap();
    let path = secured.certificates.path("encrypted.key");
    fs::write(&path, encrypted.to_pem("ENCRYPTED PRIVATE KEY", pkcs8::LineEnding::LF).unwrap()).unwrap();

    let mut admin = secured.node.connect();
    let set = |password| format!("CONFIG SET tls-key-file {path} tls-key-file-pass {password}");
    assert!(expect_error(&mut admin, &set("wrong")).contains("tls-key-file-pass does not open"));
    call::<()>(&mut admin, &set("hush"));
    assert_eq!(secured.connect().query_line("CONFIG GET tls-key-file-pass"), "*0");
    assert!(!secured.node.log().contains("hush"));
}

#[test]
fn tools_verify_the_node_and_log_in() {
    let secured = TlsNode::start(&["--user", "default off", "--user", "operator on >hush +@all"]);
    let own = &secured.certificates;
    let foreign = Certificates::new();

    let run = |tool: &str, authority: &Certificates, name: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_rondache"));
        command.args([tool, "--node", &format!("127.0.0.1:{}", secured.tls_port()), "--tls", "--sni", name]);
        command.args(["--cacert", &authority.path("ca.crt"), "--user", "operator", "--password", "hush"]);
        let output = command.args(["--cert", &own.path("node.crt"), "--key", &own.path("node.key")]).output().unwrap();
        if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
    };

    assert!(run("status", &foreign, "localhost").unwrap_err().contains("invalid peer certificate"));
    assert!(run("status", own, "other").unwrap_err().contains("invalid peer certificate"));
    for tool in ["status", "weight"] {
        assert_eq!(run(tool, own, "localhost"), Ok(()), "{tool}");
    }
}

#[test]
fn admin_port_can_be_https() {
    let secured = TlsNode::start(&["--tls-auth-clients", "no", "--tls-admin", "yes"]);
    let mut wire = secured.certificates.connect(secured.port_logged_after("metrics on https://"));
    wire.send_bytes(b"GET /livez HTTP/1.1\r\nconnection: close\r\n\r\n");
    let mut response = String::new();
    wire.reader().read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200 OK"), "{response}");
}

#[test]
#[ignore = ".ci/ignored alone"]
fn flood_of_handshakes_does_not_delay_connected_clients() {
    const FLOOD_CONNECTIONS: usize = 5000;
    limits::raise_open_files_limit();

    let secured = start_without_client_auth();
    let mut wire = secured.connect();
    assert_eq!(wire.query_line("PING"), "+PONG");

    // Send only the ClientHello of each handshake. That is cheap for the test, but makes the node do its expensive part
    // of the handshake.
    let mut hello = Vec::new();
    let port = secured.tls_port();
    secured.connect().transport().conn.write_tls(&mut hello).unwrap();
    let flood = std::thread::spawn(move || {
        let begin = |_| {
            let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
            stream.write_all(&hello).unwrap();
            stream
        };
        let streams: Vec<TcpStream> = (0..FLOOD_CONNECTIONS).map(begin).collect();
        streams.iter().for_each(|mut stream| stream.read_exact(&mut [0; 5]).expect("the node's first message"));
    });

    let mut delays = Vec::new();
    while !flood.is_finished() {
        let asked = Instant::now();
        assert_eq!(wire.query_line("PING"), "+PONG");
        delays.push(asked.elapsed());
    }
    flood.join().unwrap();

    delays.sort_unstable();
    let p99 = delays[delays.len() * 99 / 100];
    eprintln!("{} replies during the flood, p99 {p99:?}", delays.len());
    assert!(p99 < Duration::from_millis(20), "{p99:?}");
}
