//! Plain clients and cluster clients with TLS, as a user with restrictions.

use std::{fs, process::Command};

use rondache_test_kit::{process::ClusterProcess, programs};

use super::javascript::node_js_with;

#[test]
fn libraries_use_tls_and_have_the_permissions_of_their_user() {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, made.cert.pem() + &made.signing_key.serialize_pem()).expect("a file");
    let pem = file.path().to_str().expect("text");
    let arguments = [
        ["--tls-listen", "127.0.0.1:0"],
        ["--tls-cert-file", pem],
        ["--tls-key-file", pem],
        ["--tls-auth-clients", "no"],
        ["--user", "shop on >hush ~shop:* +@all -@admin -@dangerous"],
    ];
    let cluster = ClusterProcess::start(2, arguments.as_flattened());
    let [port, redirect_port] =
        ["tls-listen", "tls-redirect-listen"].map(|name| cluster.nodes[0].configured_addr(name).port().to_string());
    let python = programs::python_with("redis").map(Command::new);
    for (command, script) in
        [(python, include_str!("secured.py")), (node_js_with("ioredis"), include_str!("secured.js"))]
    {
        let Some(mut command) = command else { continue };
        let output = programs::run(command.args(["-", &port, pem, &redirect_port]), script.as_bytes());
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}
