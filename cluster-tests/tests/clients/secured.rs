//! Plain clients and cluster clients with TLS, as a user with restrictions.

use std::{fs, process::Command};

use rondache_test_kit::{
    process::{ClusterProcess, binary},
    programs,
};

use super::javascript::node_js_with;

#[test]
fn libraries_use_tls_and_have_the_permissions_of_their_user() {
    check_clients("127.0.0.1", &[]);
}

#[test]
fn certificate_needs_only_the_advertised_name() {
    // In this spelling redis-py does not replace the name by its address.
    check_clients("LocalHost", &["--advertise", "LocalHost"]);
}

fn check_clients(host: &str, more_arguments: &[&str]) {
    let made = rcgen::generate_simple_self_signed([host.to_owned()]).expect("a certificate");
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
    let cluster = ClusterProcess::start(2, &[arguments.as_flattened(), more_arguments].concat());
    let [port, redirect_port] =
        ["tls-listen", "tls-redirect-listen"].map(|name| cluster.nodes[0].configured_addr(name).port().to_string());

    let python = programs::python_with("redis").map(Command::new);
    for (command, script) in
        [(python, include_str!("secured.py")), (node_js_with("ioredis"), include_str!("secured.js"))]
    {
        let Some(mut command) = command else { continue };
        let output = programs::run(command.args(["-", &port, pem, &redirect_port, host]), script.as_bytes());
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    let node = format!("{host}:{port}");
    let doctor = programs::run(Command::new(binary()).args(["doctor", "--tls", "--cacert", pem, "--node", &node]), b"");
    let report = String::from_utf8_lossy(&doctor.stdout);
    assert!(report.contains("members checked: 2") && !report.contains("cannot be"), "{doctor:?}");

    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let builder = rondache_client::Client::builder().seed(format!("rediss://{host}:{redirect_port}"));
        let client = builder.tls_authorities(made.cert.pem()).build().await.expect("a client");
        for number in 0..20 {
            client.set(format!("rust:{number}"), "v").await.expect("the owner is reached");
        }
    });
}
