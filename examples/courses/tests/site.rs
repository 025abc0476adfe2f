//! The whole site, with PostgreSQL, three nodes and a browser. browser.js has the checks.

use std::{env, path::PathBuf, process::Command};

use rondache_test_kit::{process, programs};

#[test]
fn shield_protects_the_database_in_each_incident_of_the_page() {
    let modules =
        env::var_os("TEST_NODE_MODULES").map(PathBuf::from).or_else(|| programs::skip_for_missing("playwright-core"));
    let found = ["pg_virtualenv", "node", "chromium-headless-shell"].map(programs::find);
    let (Some(modules), [Some(with_postgres), Some(node), Some(chromium)]) = (modules, found) else { return };

    let status = Command::new(with_postgres)
        .args(["-t", "-o", "wal_level=logical", "-o", "max_slot_wal_keep_size=1GB"])
        .args([node, "tests/browser.js".into(), chromium])
        .args([env!("CARGO_BIN_EXE_rondache-courses"), "--invalidator", "--rate", "500", "--node-port", "16401"])
        .arg("--rondache")
        .arg(process::binary())
        .env("NODE_PATH", modules)
        .status();
    assert!(status.expect("it starts").success());
}
