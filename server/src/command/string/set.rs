//! SET with its older variants, and the deletions that have its conditions.

use rondache_store::{
    key::Key,
    keyspace::{ExpiryRole, Ttl},
    observer::EventClass,
};

use super::{
    super::{
        CommandError, CommandResult,
        args::Args,
        ctx::Ctx,
        expire_args::{ExpireForm, Expiry},
    },
    get, peek_string, protected,
    set_options::{Condition, SetOptions, TtlOption},
};
/// `SET key value [NX | XX | IFEQ value | IFNE value] [GET] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`
pub(super) fn set(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    if args.len() == 3 {
        if !ctx.ks.is_shielding() || !protected::store(ctx, &key, args, 2, Ttl::Clear, false) {
            put_argument(ctx, &key, args, 2, Ttl::Clear);
            ctx.changed(&key, EventClass::STRING, "set");
        }
        ctx.reply.ok();
        return Ok(());
    }
    let options = SetOptions::parse(args, 3)?;
    if options.marks.is_some() && ctx.ks.expiry_role == ExpiryRole::Owner {
        return Err(CommandError::Syntax);
    }
    let expiry = options.expiry(ctx)?;
    if options.get {
        get::reply_old(ctx, &key)?;
    }
    if !holds(ctx, &key, options.condition)? {
        if !options.get {
            ctx.reply.null();
        }
        return Ok(());
    }
    store_with(ctx, &key, args, 2, &options, expiry);
    if let Some(marks) = options.marks {
        ctx.ks.mark(&key, marks);
    }
    if !options.get {
        ctx.reply.ok();
    }
    Ok(())
}

/// Stores an argument with the TTL that the options ask for. Their condition must hold.
#[inline]
pub(super) fn store_with(
    ctx: &mut Ctx<'_, '_>,
    key: &Key<'_>,
    args: &Args<'_>,
    index: usize,
    options: &SetOptions<'_>,
    expiry: Option<Expiry>,
) {
    let adds = matches!(options.condition, Condition::Absent | Condition::Equals(_));
    match expiry {
        Some(expiry) => {
            let deadline_ms = match adds && !ctx.ks.may_be_loading(&key) {
                // These are locks and their renewals. Their holder relies on the whole TTL, so it gets no jitter.
                true => ctx.exact_deadline_ms(expiry),
                false => ctx.deadline_ms(key.bytes, expiry),
            };
            put_with_deadline(ctx, key, args, index, deadline_ms, adds);
        }
        None if options.ttl == TtlOption::Keep => store(ctx, key, args, index, Ttl::Keep, adds),
        None => store(ctx, key, args, index, Ttl::Clear, adds),
    }
}

/// `DELIFEQ key value`
pub(super) fn delifeq(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    delete_if(ctx, args, Condition::Equals(args.get(2)))
}

/// `DELEX key [IFEQ value | IFNE value]`
pub(super) fn delex(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let condition = match args.len() {
        2 => Condition::None,
        4 if args.is(2, "ifeq") => Condition::Equals(args.get(3)),
        4 if args.is(2, "ifne") => Condition::Differs(args.get(3)),
        _ => return Err(CommandError::Syntax),
    };
    delete_if(ctx, args, condition)
}

fn delete_if(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, condition: Condition<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let is_deleted = holds(ctx, &key, condition)? && ctx.ks.remove(&key);
    if is_deleted {
        ctx.changed(&key, EventClass::GENERIC, "del");
        ctx.ks.effect(&key, &[b"DEL", key.bytes]);
    }
    ctx.reply.integer(i64::from(is_deleted));
    Ok(())
}

/// `SETNX key value`
pub(super) fn setnx(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let is_absent = is_absent(ctx, &key);
    if is_absent {
        store(ctx, &key, args, 2, Ttl::Clear, true);
    }
    ctx.reply.integer(i64::from(is_absent));
    Ok(())
}

/// `SETEX key seconds value`
pub(super) fn setex(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    set_for(ctx, args, ExpireForm::Seconds)
}

/// `PSETEX key milliseconds value`
pub(super) fn psetex(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    set_for(ctx, args, ExpireForm::Milliseconds)
}

fn set_for(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, form: ExpireForm) -> CommandResult {
    let key = ctx.key(args, 1);
    let expiry = Expiry::parse_positive(ctx.spec.name, form, args.get(2), ctx.now_ms())?;
    let deadline_ms = ctx.deadline_ms(key.bytes, expiry);
    put_with_deadline(ctx, &key, args, 3, deadline_ms, false);
    ctx.reply.ok();
    Ok(())
}

/// `GETSET key value`
pub(super) fn getset(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    get::reply_old(ctx, &key)?;
    store(ctx, &key, args, 2, Ttl::Clear, false);
    Ok(())
}

/// Whether a value may be added. A value that is due counts as missing while a client loads the next one.
fn is_absent(ctx: &mut Ctx<'_, '_>, key: &Key<'_>) -> bool {
    !ctx.ks.exists(key) || ctx.ks.is_shielding() && ctx.ks.is_being_replaced(key)
}

/// Whether the key fulfils SET's condition.
pub(super) fn holds(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, condition: Condition<'_>) -> Result<bool, CommandError> {
    Ok(match condition {
        Condition::None => true,
        Condition::Absent => is_absent(ctx, key),
        Condition::Present => ctx.ks.exists(key),
        Condition::Equals(value) => peek_string(ctx.ks, key)?.is_some_and(|old| old.joined() == value),
        Condition::Differs(value) => peek_string(ctx.ks, key)?.is_none_or(|old| old.joined() != value),
    })
}

/// Stores an argument as a string.
#[inline]
pub(super) fn put_argument(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, args: &Args<'_>, index: usize, ttl: Ttl) {
    match args.storable(index) {
        None => ctx.ks.put_string(key, args.get(index), ttl),
        Some(string) => ctx.ks.put_shared(key, string.clone(), ttl),
    }
}

/// Stores an argument as a string, reports the change, and records its effect. `adds`: only because of the value that was
/// there before, or was not.
pub(super) fn store(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, args: &Args<'_>, index: usize, ttl: Ttl, adds: bool) {
    if ctx.ks.is_shielding() && protected::store(ctx, key, args, index, ttl, adds) {
        return;
    }
    put_argument(ctx, key, args, index, ttl);
    ctx.changed(key, EventClass::STRING, "set");
    if let Ttl::At(_) = ttl {
        ctx.ks.event(key, EventClass::GENERIC, "expire");
    }
    if !ctx.ks.records_effects() {
        return;
    }
    let (value, mut deadline) = (args.get(index), itoa::Buffer::new());
    match ttl {
        Ttl::Clear => ctx.ks.effect(key, &[b"SET", key.bytes, value]),
        Ttl::Keep => ctx.ks.effect(key, &[b"SET", key.bytes, value, b"KEEPTTL"]),
        Ttl::At(deadline_ms) => {
            let deadline = deadline.format(deadline_ms).as_bytes();
            ctx.ks.effect(key, &[b"SET", key.bytes, value, b"PXAT", deadline]);
        }
    }
}

/// As [`store`] with a deadline. If the deadline has passed, deletes the key instead.
fn put_with_deadline(
    ctx: &mut Ctx<'_, '_>,
    key: &Key<'_>,
    args: &Args<'_>,
    index: usize,
    deadline_ms: u64,
    adds: bool,
) {
    if deadline_ms <= ctx.now_ms() {
        ctx.delete_as_past(key);
    } else {
        store(ctx, key, args, index, Ttl::At(deadline_ms), adds);
    }
}
