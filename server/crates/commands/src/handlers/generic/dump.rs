//! DUMP and RESTORE.

use rondache_config::settings::EvictionPolicy;
use rondache_node::session::caller::Caller;
use rondache_protocol::time::UnixTime;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{entry::ACCESS_MAX, key::Key, keyspace::Ttl, lfu, observer::EventClass, rdb};

use crate::handlers::ctx::Ctx;

/// `DUMP key`
pub(super) fn dump(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let entry = ctx.ks.read(&key).filter(|entry| ctx.reply.has_room_for(entry.memory_usage()));
    let payload = entry.and_then(|entry| rdb::dump(entry.value(), ctx.ks.now()));
    ctx.reply.optional_bulk(payload.as_deref());
    Ok(())
}

/// `RESTORE key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]`
pub(super) fn restore(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let options = RestoreOptions::parse(args)?;
    let key = ctx.key(args, 1);
    let exists = ctx.ks.exists(&key);
    if exists && !options.replaces {
        return Err(CommandError::coded("BUSYKEY Target key name already exists."));
    }

    let ttl_ms =
        u64::try_from(args.integer(2)?).map_err(|_| CommandError::coded("ERR Invalid TTL value, must be >= 0"))?;
    let value = rdb::restore(args.get(3), &ctx.settings.encoding, payload_checks(ctx))?;
    let deadline = match ttl_ms {
        0 => None,
        _ if options.is_absolute => Some(UnixTime::from_ms(ttl_ms)),
        _ => Some(ctx.now().saturating_add(ttl_ms).min(UnixTime::SIGNED_MAX)),
    };

    let has_passed = deadline.is_some_and(|deadline| deadline <= ctx.now());
    if has_passed {
        if ctx.ks.remove(&key) {
            ctx.notify_changed(&key, EventClass::GENERIC, "del");
            ctx.ks.record_effect(&key, &[b"DEL", key.bytes]);
        }
        ctx.reply.ok();
        return Ok(());
    }

    let len = match &value {
        rdb::RestoredValue::String(bytes) => bytes.len(),
        rdb::RestoredValue::Object(object) => object.memory_usage(),
    };
    ctx.check_memory_for_growth(&key, 0, len)?;

    if exists {
        ctx.ks.remove(&key);
    }
    let ttl = deadline.map_or(Ttl::Clear, Ttl::At);
    ctx.ks.put_restored(&key, value, ttl);
    restore_idle_time_or_frequency(ctx, &key, &options);

    ctx.notify_changed(&key, EventClass::GENERIC, "restore");
    if ctx.ks.records_effects() {
        let deadline = deadline.unwrap_or(UnixTime::ZERO).to_string();
        ctx.ks.record_effect(&key, &[b"RESTORE", key.bytes, deadline.as_bytes(), args.get(3), b"REPLACE", b"ABSTTL"]);
    }

    ctx.reply.ok();
    Ok(())
}

/// The checks for a RESTORE payload. A replica accepts every payload that its owner has accepted, whatever its own
/// settings are.
fn payload_checks(ctx: &Ctx<'_, '_>) -> rdb::RestoreChecks {
    if ctx.session.caller == Caller::Replication {
        return rdb::RestoreChecks { version: false, checksum: false, ..rdb::RestoreChecks::ALL };
    }
    let checks = ctx.settings.payload_checks;
    rdb::RestoreChecks { expanded_len_max: checks.expanded_len_max.min(ctx.node.memory.buffer_len_max()), ..checks }
}

/// Sets the key's access time or frequency, if the eviction policy in force uses it.
fn restore_idle_time_or_frequency(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, options: &RestoreOptions) {
    let counts_uses = matches!(ctx.settings.maxmemory_policy, EvictionPolicy::AllKeysLfu | EvictionPolicy::VolatileLfu);
    match (counts_uses, options.frequency, options.idle_s) {
        (true, Some(count), _) => ctx.ks.set_access(key, lfu::pack(ctx.now().as_mins() as u32, count)),
        (false, _, Some(idle_s)) => {
            let used_s = ctx.now().as_secs().saturating_sub(idle_s);
            ctx.ks.set_access(key, used_s as u32 & ACCESS_MAX);
        }
        _ => {}
    }
}

#[derive(Default)]
struct RestoreOptions {
    replaces: bool,
    is_absolute: bool,
    idle_s: Option<u64>,
    frequency: Option<u32>,
}

impl RestoreOptions {
    fn parse(args: &Args<'_>) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut at = 4;
        while at < args.len() {
            let has_value = at + 1 < args.len();
            if args.is(at, "replace") {
                options.replaces = true;
            } else if args.is(at, "absttl") {
                options.is_absolute = true;
            } else if args.is(at, "idletime") && has_value && options.frequency.is_none() {
                let idle_s = u64::try_from(args.integer(at + 1)?)
                    .map_err(|_| CommandError::coded("ERR Invalid IDLETIME value, must be >= 0"))?;
                options.idle_s = Some(idle_s);
                at += 1;
            } else if args.is(at, "freq") && has_value && options.idle_s.is_none() {
                let count = u8::try_from(args.integer(at + 1)?)
                    .map_err(|_| CommandError::coded("ERR Invalid FREQ value, must be >= 0 and <= 255"))?;
                options.frequency = Some(u32::from(count));
                at += 1;
            } else {
                return Err(CommandError::Syntax);
            }
            at += 1;
        }

        Ok(options)
    }
}
