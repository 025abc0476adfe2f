//! The console in Chromium, against real nodes. `console/console.test.mjs` has the checks.

use std::{env, path::PathBuf, process::Command};

use rondache_test_kit::{process, programs};

#[test]
fn console_works_in_a_browser() {
    let modules =
        env::var_os("TEST_NODE_MODULES").map(PathBuf::from).or_else(|| programs::skip_for_missing("playwright-core"));
    let found = ["node", "chromium-headless-shell"].map(programs::find);
    let (Some(modules), [Some(node), Some(_)]) = (modules, found) else { return };

    // Chromium aborts its requests when another test adds a network interface. So it gets a network of its own.
    // Without root it runs in the common network, to which no test can add an interface then.
    let script =
        r#"unshare --net true && exec unshare --net sh -c 'ip link set lo up && exec "$@"' sh "$@"; exec "$@""#;
    let status = Command::new("sh")
        .args(["-c", script, "sh"])
        .arg(node)
        .args(["--test", "console/console.test.mjs"])
        .env("TEST_NODE_MODULES", modules)
        .env("TEST_NODE_BINARY", process::binary())
        .status();
    assert!(status.expect("it starts").success());
}
