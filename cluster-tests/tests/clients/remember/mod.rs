//! The caches of real frameworks, under the rules that docs/shield.md gives for them.
//!
//! Each program reads lines. For `forget` it deletes its page. For `read` it prints the page; if it must load it first, it
//! prints `loading`, and takes the next line as the origin's value. So the test decides when a load ends.

use std::{
    collections::HashMap,
    io::{BufRead, BufReader, Lines, Write},
    process::{Child, ChildStdout, Command, Stdio},
    time::Instant,
};

use redis::{Commands, Connection};
use rondache_test_kit::{
    process::{ClusterProcess, SETTLE_TIMEOUT},
    programs,
};

use super::javascript::node_js_with;

/// A process of an application.
struct ApplicationProcess {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl ApplicationProcess {
    fn start(command: &mut Command) -> Self {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");
        let lines = BufReader::new(child.stdout.take().expect("its output is a pipe")).lines();
        Self { child, lines }
    }

    fn send(&mut self, line: &str) {
        writeln!(self.child.stdin.as_ref().expect("its input is a pipe"), "{line}").expect("it runs");
    }

    fn receive(&mut self) -> String {
        self.lines.next().expect("it runs").expect("a line of text")
    }

    fn call(&mut self, line: &str) -> String {
        self.send(line);
        self.receive()
    }
}

impl Drop for ApplicationProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn wait_for_one_blocked_client(admin: &mut Connection, prefix: &str) {
    let began = Instant::now();
    let mut stats = || redis::cmd("SHIELD").arg("STATS").arg(prefix).query::<HashMap<String, u64>>(admin).unwrap();
    while stats()["clients_waiting"] != 1 {
        assert!(began.elapsed() < SETTLE_TIMEOUT, "no client waits");
    }
}

/// Runs two processes of a framework that read one cached page while it is missing, near expiry, and being changed.
fn check_framework_under_shield(command: &mut Command, prefix: &str) {
    let rule = format!("{prefix} EARLY 60s WAIT 30s LEASE 60s");
    let cluster = ClusterProcess::start(1, &["--shield-rules", &rule, "--request-deadline", "60s"]);
    let mut admin = cluster.nodes[0].connect();
    let key = format!("{prefix}7");
    command.env("PORT", cluster.nodes[0].port().to_string());
    let mut first = ApplicationProcess::start(command);
    let mut second = ApplicationProcess::start(command);

    assert_eq!(first.call("read"), "loading");
    second.send("read");
    wait_for_one_blocked_client(&mut admin, prefix);
    assert_eq!([first.call("a"), second.receive()], ["a", "a"]);

    assert!(admin.expire::<_, bool>(&key, 59).unwrap());
    assert_eq!([first.call("read"), second.call("read")], ["loading", "a"]);
    assert_eq!([first.call("b"), second.call("read")], ["b", "b"]);
    assert!(admin.ttl::<_, i64>(&key).unwrap() > 800);

    assert_eq!([second.call("forget"), first.call("read")], ["forgotten", "loading"]);
    assert_eq!([second.call("forget"), first.call("outdated")], ["forgotten", "outdated"]);
    assert!((0..=180).contains(&admin.ttl::<_, i64>(&key).unwrap()));
}

/// Finds the interpreter `name`, and checks that it succeeds with the arguments `probe`. `None`: skip the test.
pub(super) fn find_working_interpreter(name: &str, probe: [&str; 2]) -> Option<Command> {
    let path = programs::find(name)?;
    let works = Command::new(&path).args(probe).output().is_ok_and(|output| output.status.success());
    if works { Some(path) } else { programs::skip_for_missing(probe[1]) }.map(Command::new)
}

#[test]
fn laravel_loads_once_and_keeps_no_outdated_value() {
    let Some(mut php) = find_working_interpreter("php", ["-r", "require 'Illuminate/Redis/autoload.php';"]) else {
        return;
    };
    let script = include_str!("laravel.php").trim_start_matches("<?php");
    check_framework_under_shield(php.args(["-r", script]), "laravel_database_laravel_cache:page:");
}

#[test]
fn rails_loads_once_and_keeps_no_outdated_value() {
    let Some(mut ruby) = find_working_interpreter("ruby", ["-e", "gem 'activesupport'; gem 'redis'"]) else { return };
    check_framework_under_shield(ruby.args(["-e", include_str!("rails.rb")]), "page/");
}

#[test]
fn django_loads_once_and_keeps_no_outdated_value() {
    let Some(python) = programs::python_with("django_redis") else { return };
    for backend in ["django.core.cache.backends.redis.RedisCache", "django_redis.cache.RedisCache"] {
        check_framework_under_shield(
            Command::new(&python).args(["-c", include_str!("django_cache.py"), backend]),
            ":1:page/",
        );
    }
}

#[test]
fn cache_manager_loads_once_and_keeps_no_outdated_value() {
    let Some(mut node) = node_js_with("cache-manager") else { return };
    check_framework_under_shield(node.args(["-e", include_str!("cache_manager.js")]), "page:");
}

/// Tests sample code from docs/shield: on an uncached key, a stale key whose origin is down, and a key that the origin
/// lacks.
fn check_recipe(command: &mut Command, flag: &str, recipe: &str, callers: &str) {
    assert!(recipe.lines().count() <= 40);
    let cluster = ClusterProcess::start(1, &["--shield-rules", "page: STALE 5m LEASE 60s"]);
    command.args([flag, &format!("{recipe}\n{callers}")]).env("PORT", cluster.nodes[0].port().to_string());
    let mut program = ApplicationProcess::start(command);
    assert_eq!([(); 3].map(|()| program.receive()), ["1 a", "1 a", "1 none"]);
}

#[test]
fn recipe_for_node_js_loads_once() {
    let Some(mut node) = node_js_with("ioredis") else { return };
    check_recipe(&mut node, "-e", include_str!("../../../../docs/shield/recipe.js"), include_str!("recipe_callers.js"));
}

#[test]
fn recipe_for_python_loads_once() {
    let Some(python) = programs::python_with("redis") else { return };
    let recipe = include_str!("../../../../docs/shield/recipe.py");
    check_recipe(&mut Command::new(python), "-c", recipe, include_str!("recipe_callers.py"));
}
