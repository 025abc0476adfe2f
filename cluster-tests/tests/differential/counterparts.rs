//! Compares the command table with Valkey's, so that no new command can slip past an ACL that was written for Redis.

use rondache_protocol::command::{self, numbers};
use rondache_test_kit::lines::call;

use super::valkey::Valkey;

/// Commands of Redis 8, or of a later Valkey than the tested one.
const NEWER_COMMANDS: [&str; 8] =
    ["delex", "hotkeys", "hotkeys|get", "hotkeys|help", "hotkeys|reset", "increx", "xackdel", "xdelex"];

#[test]
fn each_command_that_redis_lacks_names_its_counterparts() {
    let Some(valkey) = Valkey::start() else { return };
    let mut link = redis::Client::open(format!("redis://{}", valkey.addr)).unwrap().get_connection().unwrap();
    let listed: Vec<String> = call(&mut link, "COMMAND LIST");
    let is_in_redis = |name: &str| listed.iter().any(|known| known == name) || NEWER_COMMANDS.contains(&name);

    let specs = command::all().chain(command::all().flat_map(|spec| spec.subcommands));
    for (spec, (_, name)) in specs.zip(numbers::counter_names()).filter(|(_, (_, name))| !is_in_redis(name)) {
        let counterparts = spec.counterparts.unwrap_or_default();
        let is_harmless = spec.name == "help" || !spec.subcommands.is_empty();

        assert!(is_harmless || !counterparts.is_empty(), "{name} needs counterparts in the command table");
        assert!(counterparts.iter().copied().all(is_in_redis), "{name}: {counterparts:?}");
    }
}
