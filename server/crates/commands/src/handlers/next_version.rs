//! Simulates a later release in the tests of upgrades: it speaks cluster version 4, which has an effect of its own.
//! `Control::Next` is its message, and `next-setting` its setting.

use std::sync::Once;

use rondache_config::settings::Settings;
use rondache_protocol::{bus::hello::VERSIONS, command};
use rondache_request::args::Args;

use super::ctx::Ctx;

/// For upgrade tests, replicates INCR and INCRBY as `incr2` and `incrby2`, which only the simulated next release knows.
pub(super) fn record_next_version_effect(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) {
    if ctx.settings.cluster.version > VERSIONS.1 && ["incr", "incrby"].contains(&ctx.spec.name) {
        let name = format!("{}2", ctx.spec.name);
        let key = ctx.key(args, 1);
        ctx.ks.record_effect(&key, &Vec::from_iter([name.as_bytes()].into_iter().chain(args.from(1))));
    }
}

/// For upgrade tests, maps an effect such as `incr2` to its command's index. It ignores the current cluster version,
/// because such an effect can arrive before this replica learns that the version has risen.
pub fn command_index_of_effect(name: &[u8], settings: &Settings) -> Option<u16> {
    static FIRST_ARRIVAL_LOGGED: Once = Once::new();
    let name = name.strip_suffix(b"2").filter(|_| settings.cluster.versions.1 > VERSIONS.1)?;
    FIRST_ARRIVAL_LOGGED.call_once(|| tracing::info!("an effect of version 4 has arrived"));
    command::lookup(name)
}
