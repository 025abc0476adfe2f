//! The console in Chromium, against real nodes. `console/console.test.mjs` has the checks.

use std::{env, path::PathBuf, process::Command};

use rondache_test_kit::{process, programs};

#[test]
fn console_works_in_a_browser() {
    let modules =
        env::var_os("TEST_NODE_MODULES").map(PathBuf::from).or_else(|| programs::skip_for_missing("playwright-core"));
    let found = ["node", "chromium-headless-shell"].map(programs::find);
    let (Some(modules), [Some(node), Some(_)]) = (modules, found) else { return };
    let status = Command::new(node)
        .args(["--test", "console/console.test.mjs"])
        .env("TEST_NODE_MODULES", modules)
        .env("TEST_NODE_BINARY", process::binary())
        .status();
    assert!(status.expect("it starts").success());
}
