//! Certificates as people make them with `openssl`. Each works, or gets advice that works as printed.

use std::process::Command;

use rondache_test_kit::{
    process::{NodeProcess, binary},
    programs,
};
use tempfile::TempDir;

const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc";

/// A folder with the self-signed `ca.crt`. Its name needs quotes in a shell.
struct Folder(TempDir);

impl Folder {
    fn new() -> Option<Self> {
        programs::find("openssl").and(programs::find("redis-cli"))?;
        let folder = Self(TempDir::with_prefix("a b").expect("a folder"));
        folder.run(&format!("openssl req -x509 {NEW_KEY} -subj /CN=ca -keyout ca.key -out ca.crt"));
        Some(folder)
    }

    fn run(&self, line: &str) -> String {
        let mut shell = Command::new("sh");
        let output = programs::run(shell.current_dir(&self.0).env("PROGRAM", binary()).args(["-c", line]), b"");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    }

    /// Runs the command in the line that contains `cause`, and puts the new files in place.
    fn follow_advice(&self, text: &str, cause: &str) {
        let line = text.lines().find(|line| line.contains(cause)).unwrap_or_else(|| panic!("{cause}: {text}"));
        let (_, command) = line.rsplit_once(": ").expect("a command");
        let output = self.run(&format!("{command} && for f in *.new; do mv $f ${{f%.new}}; done && echo done"));
        assert!(output.starts_with("done"), "{command}: {output}");
    }

    fn start(&self, name: &str) -> NodeProcess {
        let dir = self.0.path().display();
        NodeProcess::start_standalone(&[
            "--tls-listen=127.0.0.1:0",
            &format!("--tls-cert-file={dir}/{name}.crt"),
            &format!("--tls-key-file={dir}/{name}.key"),
            &format!("--tls-ca-cert-file={dir}/ca.crt"),
        ])
    }

    /// The output of redis-cli and of `rondache status`, with this client certificate.
    fn ask(&self, node: &NodeProcess, name: &str) -> String {
        let tls = format!("--tls --cacert ca.crt --cert {name}.crt --key {name}.key");
        let addr = node.configured_addr("tls-listen");
        self.run(&format!(
            "redis-cli {tls} -p {} PING; \"$PROGRAM\" status {tls} --node {addr} >status && echo OK",
            addr.port()
        ))
    }
}

#[test]
fn one_self_signed_file_serves_node_client_and_authority() {
    let Some(folder) = Folder::new() else { return };
    let node = folder.start("ca");
    assert_eq!(folder.ask(&node, "ca"), "PONG\nOK\n");
    folder.follow_advice(&node.log(), "ca.crt: the certificate is a CA certificate");
    let node = folder.start("ca");
    assert_eq!(folder.ask(&node, "ca"), "PONG\nOK\n");
    assert!(!node.log().contains("openssl"));
}

#[test]
fn self_signed_certificate_is_refused_if_it_is_unknown_or_has_expired() {
    let Some(folder) = Folder::new() else { return };
    folder.run(&format!(
        "for n in unknown old; do openssl req -x509 {NEW_KEY} -subj /CN=$n -keyout $n.key -out $n.crt; done
         openssl x509 -in old.crt -key old.key -days -1 -out ended && mv ended old.crt; cat old.crt >>ca.crt"
    ));

    for (server, client) in [("ca", "ca"), ("ca", "unknown"), ("ca", "old"), ("unknown", "ca"), ("old", "ca")] {
        let output = folder.ask(&folder.start(server), client);
        assert_eq!(
            [output.contains("PONG"), output.contains("OK\n")],
            [server == client; 2],
            "{server}, {client}: {output}"
        );
    }
}

#[test]
fn certificates_without_extensions_work_or_get_a_command() {
    let Some(folder) = Folder::new() else { return };
    let version = folder.run(&format!(
        "for n in node server client tool; do openssl req {NEW_KEY} -subj /CN=$n -keyout $n.key |
         openssl x509 -req -CA ca.crt -CAkey ca.key -out $n.crt; done; openssl x509 -in node.crt -text"
    ));
    if version.contains("Version: 3") {
        return programs::print_skip_reason("this openssl makes no certificates of version 1");
    }

    let mut node = folder.start("node");
    folder.follow_advice(&folder.ask(&node, "tool"), "tool.crt: the certificate has X.509 version 1");
    node.wait_until("it logs the refusal", |node| node.log().contains("handshake failed"));
    folder.follow_advice(&node.log(), "the client's certificate has X.509 version 1");

    let output = folder.ask(&node, "client");
    assert!(output.starts_with("PONG"), "{output}");
    folder.follow_advice(&output, "the server's certificate has X.509 version 1");
    folder.follow_advice(&node.log(), "node.crt: the certificate has X.509 version 1");

    for (server, client) in [("node", "tool"), ("server", "client")] {
        assert_eq!(folder.ask(&folder.start(server), client), "PONG\nOK\n");
    }
}

#[test]
fn unsupported_key_gets_a_command() {
    let Some(folder) = Folder::new() else { return };
    let output = folder.run(
        "openssl req -x509 -newkey rsa:1024 -noenc -subj /CN=ca -keyout ca.key -out ca.crt
         \"$PROGRAM\" check --tls-port 6380 --tls-cert-file ca.crt --tls-key-file ca.key --tls-auth-clients no",
    );
    folder.follow_advice(&output, "ca.key: the key must be");
    assert_eq!(folder.ask(&folder.start("ca"), "ca"), "PONG\nOK\n");
}
