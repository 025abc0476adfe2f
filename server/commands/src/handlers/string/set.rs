//! SET with its older variants, and the conditional deletions DELEX and DELIFEQ.

use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{
    entry::Marks,
    key::Key,
    keyspace::{ExpiryRole, Ttl},
    observer::EventClass,
    util::number,
};

use super::{peek_string, protected};
use crate::handlers::{
    ctx::Ctx,
    expire_args::{ExpireForm, Expiry},
    string,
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
    if options.marks.is_some() && ctx.ks.circumstances().role == ExpiryRole::Owner {
        return Err(CommandError::Syntax);
    }
    let expiry = options.expiry(ctx)?;
    if options.get {
        string::reply_old(ctx, &key)?;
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

/// Stores an argument with the TTL that the options ask for. The caller must have checked their condition.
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
            let deadline_ms = match options.condition {
                Condition::None if !options.get => ctx.deadline_of_set_ms(key, args.len_of(index), expiry),
                // After a miss, NX stores a value that was loaded. Otherwise it takes a lock.
                Condition::Absent if ctx.ks.may_be_loading(key) => ctx.jittered_deadline_ms(key, expiry),
                _ => ctx.deadline_ms(expiry),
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
    let deadline_ms = ctx.deadline_of_set_ms(&key, args.len_of(3), expiry);
    put_with_deadline(ctx, &key, args, 3, deadline_ms, false);
    ctx.reply.ok();
    Ok(())
}

/// `GETSET key value`
pub(super) fn getset(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    string::reply_old(ctx, &key)?;
    store(ctx, &key, args, 2, Ttl::Clear, false);
    Ok(())
}

/// Whether the key counts as missing for NX. A value that is due counts as missing while a client loads the next one.
pub(super) fn is_absent(ctx: &mut Ctx<'_, '_>, key: &Key<'_>) -> bool {
    let is_absent = !ctx.ks.exists(key) || ctx.ks.is_shielding() && ctx.ks.is_being_replaced(key);
    if !is_absent && ctx.ks.is_shielding() {
        ctx.ks.note_shown(key);
    }
    is_absent
}

/// Whether the key fulfils SET's condition.
pub(super) fn holds(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, condition: Condition<'_>) -> Result<bool, CommandError> {
    if matches!(condition, Condition::Present | Condition::Equals(_)) && !ctx.ks.exists(key) {
        ctx.ks.note_absent(key);
        if ctx.ks.is_shielding() {
            // Treat the failed update as a deletion: the writer has changed the origin, and another client may be
            // loading the old value.
            ctx.ks.note_removal(key);
        }
    }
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

/// Stores an argument as a string, reports the change, and records its effect. `adds` is set for a write with NX or
/// IFEQ, which may be a lock.
pub(super) fn store(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, args: &Args<'_>, index: usize, ttl: Ttl, adds: bool) {
    if ctx.ks.is_shielding() && protected::store(ctx, key, args, index, ttl, adds) {
        return;
    }
    put_argument(ctx, key, args, index, ttl);
    if adds && ctx.settings.shield.of(key.bytes).is_some() {
        // The key may be a lock, so an EXPIRE that follows must not get the rule's jitter.
        ctx.ks.mark(key, Marks::NEVER_DUE);
    }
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
        ctx.delete_as_expired(key);
    } else {
        store(ctx, key, args, index, Ttl::At(deadline_ms), adds);
    }
}

/// The condition for a SET.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Condition<'a> {
    /// The SET is unconditional.
    #[default]
    None,
    /// `NX`: the key does not exist.
    Absent,
    /// `XX`: the key exists.
    Present,
    /// `IFEQ`: the key holds this string.
    Equals(&'a [u8]),
    /// `IFNE`: the key is missing, or holds another string.
    Differs(&'a [u8]),
}

/// The new TTL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum TtlOption<'a> {
    /// No TTL option was given, so any old TTL is removed.
    #[default]
    Clear,
    /// `KEEPTTL`
    Keep,
    /// `EX`, `PX`, `EXAT`, `PXAT` with their argument, which is not parsed yet.
    Expire(ExpireForm, &'a [u8]),
}

/// SET's options.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SetOptions<'a> {
    pub(super) condition: Condition<'a>,
    pub(super) ttl: TtlOption<'a>,
    /// `GET`: reply with the old value.
    pub(super) get: bool,
    /// `MARKS`: the marks that the shield has set at the owner. Only replicated commands use this option.
    pub(super) marks: Option<Marks>,
}

impl<'a> SetOptions<'a> {
    /// Parses the options, from argument `at` on. An option may be repeated if it does not contradict itself. Of several
    /// TTLs in the same form, the last one counts.
    ///
    /// # Errors
    /// [`CommandError::Syntax`]
    pub(super) fn parse(args: &Args<'a>, mut at: usize) -> Result<Self, CommandError> {
        let mut options = Self::default();
        while at < args.len() {
            let operands = options.take(args.get(at), (at + 1 < args.len()).then(|| args.get(at + 1)));
            at += 1 + operands.ok_or(CommandError::Syntax)?;
        }
        Ok(options)
    }

    /// Whether there are no other options than NX, XX and those about the TTL.
    pub(super) fn are_basic(&self) -> bool {
        !self.get && self.marks.is_none() && !matches!(self.condition, Condition::Equals(_) | Condition::Differs(_))
    }

    /// The expiry time, if the options have one.
    #[inline]
    pub(super) fn expiry(&self, ctx: &Ctx<'_, '_>) -> Result<Option<Expiry>, CommandError> {
        match self.ttl {
            TtlOption::Expire(form, ttl) => Expiry::parse_positive(ctx.spec.name, form, ttl, ctx.now_ms()).map(Some),
            TtlOption::Clear | TtlOption::Keep => Ok(None),
        }
    }

    /// Adds one option. Returns its number of operands, or `None` if it contradicts the others.
    pub(super) fn take(&mut self, option: &[u8], operand: Option<&'a [u8]>) -> Option<usize> {
        let condition = if option.eq_ignore_ascii_case(b"NX") {
            Condition::Absent
        } else if option.eq_ignore_ascii_case(b"XX") {
            Condition::Present
        } else if option.eq_ignore_ascii_case(b"IFEQ") {
            Condition::Equals(operand?)
        } else if option.eq_ignore_ascii_case(b"IFNE") {
            Condition::Differs(operand?)
        } else if option.eq_ignore_ascii_case(b"GET") {
            self.get = true;
            return Some(0);
        } else {
            return self.take_ttl(option, operand);
        };
        if self.condition != Condition::None && self.condition != condition {
            return None;
        }
        self.condition = condition;
        Some(usize::from(matches!(condition, Condition::Equals(_) | Condition::Differs(_))))
    }

    fn take_ttl(&mut self, option: &[u8], operand: Option<&'a [u8]>) -> Option<usize> {
        if option.eq_ignore_ascii_case(b"KEEPTTL") {
            let fits = matches!(self.ttl, TtlOption::Clear | TtlOption::Keep);
            self.ttl = TtlOption::Keep;
            return fits.then_some(0);
        }
        if option == b"MARKS" {
            self.marks = number::parse_i64(operand?).and_then(|bits| Marks::from_bits(bits.try_into().ok()?));
            return self.marks.map(|_| 1);
        }
        let form = ExpireForm::of(option)?;
        match self.ttl {
            TtlOption::Keep => return None,
            TtlOption::Expire(other, _) if other != form => return None,
            _ => {}
        }
        self.ttl = TtlOption::Expire(form, operand?);
        Some(1)
    }
}

#[cfg(test)]
mod tests {
    use rondache_request::args::OwnedArgs;

    use super::*;

    fn parse(options: &str, check: impl FnOnce(Result<SetOptions<'_>, CommandError>)) {
        let args = OwnedArgs::from_parts("SET k v".split(' ').chain(options.split_whitespace()));
        check(SetOptions::parse(&args.as_args(), 3));
    }

    #[test]
    fn options_combine_in_any_order_and_case() {
        parse("px 100 Get nx", |options| {
            let ttl = TtlOption::Expire(ExpireForm::Milliseconds, b"100");
            assert_eq!(options, Ok(SetOptions { condition: Condition::Absent, ttl, get: true, marks: None }));
        });
        parse("KEEPTTL IFEQ old", |options| {
            let condition = Condition::Equals(b"old");
            assert_eq!(options, Ok(SetOptions { condition, ttl: TtlOption::Keep, get: false, marks: None }));
        });
    }

    #[test]
    fn an_option_may_be_repeated() {
        parse("XX XX GET GET EX 1 EX 2", |options| {
            let ttl = TtlOption::Expire(ExpireForm::Seconds, b"2");
            assert_eq!(options, Ok(SetOptions { condition: Condition::Present, ttl, get: true, marks: None }));
        });
    }

    #[test]
    fn options_that_contradict_each_other_are_refused() {
        for options in ["NX XX", "XX IFEQ v", "EX 1 PX 1", "EX 1 KEEPTTL", "KEEPTTL EXAT 1", "IFEQ a IFEQ b"] {
            parse(options, |parsed| assert_eq!(parsed, Err(CommandError::Syntax), "{options}"));
        }
    }

    #[test]
    fn a_missing_operand_or_an_unknown_word_is_refused() {
        for options in ["EX", "IFEQ", "GET PX", "PERSIST", "10"] {
            parse(options, |parsed| assert_eq!(parsed, Err(CommandError::Syntax), "{options}"));
        }
    }
}
