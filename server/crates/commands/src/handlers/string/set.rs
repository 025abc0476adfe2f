//! SET with its older variants, and the conditional deletions DELEX and DELIFEQ.

use rondache_protocol::time::UnixTime;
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
        if !ctx.ks.is_shielding() || !protected::store_if_protected(ctx, &key, args, 2, Ttl::Clear, false) {
            put_argument_as_string(ctx, &key, args, 2, Ttl::Clear);
            ctx.notify_changed(&key, EventClass::STRING, "set");
        }
        ctx.reply.ok();
        return Ok(());
    }

    let options = SetOptions::parse(args, 3)?;
    if options.marks.is_some() && ctx.ks.command_context().role == ExpiryRole::Owner {
        return Err(CommandError::Syntax);
    }
    let expiry = options.expiry(ctx)?;

    if options.get {
        string::reply_old_value(ctx, &key)?;
    }
    if !condition_holds(ctx, &key, options.condition)? {
        if !options.get {
            ctx.reply.null();
        }
        return Ok(());
    }

    store_with_options(ctx, &key, args, 2, &options, expiry);
    if let Some(marks) = options.marks {
        ctx.ks.set_marks(&key, marks);
    }
    if !options.get {
        ctx.reply.ok();
    }
    Ok(())
}

/// Stores argument `index` with the TTL that `options` ask for. The caller must have checked `options.condition`.
#[inline]
pub(super) fn store_with_options(
    ctx: &mut Ctx<'_, '_>,
    key: &Key<'_>,
    args: &Args<'_>,
    index: usize,
    options: &SetOptions<'_>,
    expiry: Option<Expiry>,
) {
    let adds = matches!(options.condition, SetCondition::Absent | SetCondition::Equals(_));
    match expiry {
        Some(expiry) => {
            let deadline = match options.condition {
                SetCondition::None if !options.get => ctx.deadline_for_set_command(key, args.len_of(index), expiry),
                // After a cache miss, SET NX probably stores a loaded value, so its TTL gets jitter. Otherwise it may
                // be a lock, whose TTL must be exact.
                SetCondition::Absent if ctx.ks.may_be_loading(key) => ctx.jittered_deadline(key, expiry),
                _ => ctx.deadline(expiry),
            };
            store_with_deadline(ctx, key, args, index, deadline, adds);
        }
        None if options.ttl == TtlOption::Keep => store(ctx, key, args, index, Ttl::Keep, adds),
        None => store(ctx, key, args, index, Ttl::Clear, adds),
    }
}

/// `DELIFEQ key value`
pub(super) fn delifeq(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    delete_if(ctx, args, SetCondition::Equals(args.get(2)))
}

/// `DELEX key [IFEQ value | IFNE value]`
pub(super) fn delex(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let condition = match args.len() {
        2 => SetCondition::None,
        4 if args.is(2, "ifeq") => SetCondition::Equals(args.get(3)),
        4 if args.is(2, "ifne") => SetCondition::Differs(args.get(3)),
        _ => return Err(CommandError::Syntax),
    };
    delete_if(ctx, args, condition)
}

fn delete_if(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, condition: SetCondition<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let is_deleted = condition_holds(ctx, &key, condition)? && ctx.ks.remove(&key);
    if is_deleted {
        ctx.notify_changed(&key, EventClass::GENERIC, "del");
        ctx.ks.record_effect(&key, &[b"DEL", key.bytes]);
    }
    ctx.reply.integer(i64::from(is_deleted));
    Ok(())
}

/// `SETNX key value`
pub(super) fn setnx(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let is_absent = is_absent_for_nx(ctx, &key);
    if is_absent {
        store(ctx, &key, args, 2, Ttl::Clear, true);
    }
    ctx.reply.integer(i64::from(is_absent));
    Ok(())
}

/// `SETEX key seconds value`
pub(super) fn setex(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    set_with_ttl(ctx, args, ExpireForm::Seconds)
}

/// `PSETEX key milliseconds value`
pub(super) fn psetex(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    set_with_ttl(ctx, args, ExpireForm::Milliseconds)
}

fn set_with_ttl(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, form: ExpireForm) -> CommandResult {
    let key = ctx.key(args, 1);
    let expiry = Expiry::parse_positive(ctx.spec.name, form, args.get(2), ctx.now())?;
    let deadline = ctx.deadline_for_set_command(&key, args.len_of(3), expiry);
    store_with_deadline(ctx, &key, args, 3, deadline, false);
    ctx.reply.ok();
    Ok(())
}

/// `GETSET key value`
pub(super) fn getset(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    string::reply_old_value(ctx, &key)?;
    store(ctx, &key, args, 2, Ttl::Clear, false);
    Ok(())
}

/// Whether NX may write the key: it is missing, or the shield has told a client to reload its expiring value.
pub(super) fn is_absent_for_nx(ctx: &mut Ctx<'_, '_>, key: &Key<'_>) -> bool {
    let is_absent = !ctx.ks.exists(key) || ctx.ks.is_shielding() && ctx.ks.is_being_reloaded(key);
    if !is_absent && ctx.ks.is_shielding() {
        ctx.ks.note_existence_shown(key);
    }
    is_absent
}

/// Whether the key fulfils SET's condition.
pub(super) fn condition_holds(
    ctx: &mut Ctx<'_, '_>,
    key: &Key<'_>,
    condition: SetCondition<'_>,
) -> Result<bool, CommandError> {
    if matches!(condition, SetCondition::Present | SetCondition::Equals(_)) && !ctx.ks.exists(key) {
        ctx.ks.record_write_to_absent(key);
        if ctx.ks.is_shielding() {
            // XX or IFEQ fails because the key is missing. Report this to the shield as a deletion: the writer has
            // probably changed the origin, so a value that another client is loading may be outdated.
            ctx.ks.note_removal(key);
        }
    }
    Ok(match condition {
        SetCondition::None => true,
        SetCondition::Absent => is_absent_for_nx(ctx, key),
        SetCondition::Present => ctx.ks.exists(key),
        SetCondition::Equals(value) => peek_string(ctx.ks, key)?.is_some_and(|old| old.joined() == value),
        SetCondition::Differs(value) => peek_string(ctx.ks, key)?.is_none_or(|old| old.joined() != value),
    })
}

/// Stores an argument as a string.
#[inline]
pub(super) fn put_argument_as_string(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, args: &Args<'_>, index: usize, ttl: Ttl) {
    match args.long_arg_at(index) {
        None => ctx.ks.put_string(key, args.get(index), ttl),
        Some(string) => ctx.ks.put_shared_string(key, string.clone(), ttl),
    }
}

/// Stores an argument as a string, reports the change, and records its effect. `adds` is set for a write with NX or
/// IFEQ, which may be a lock.
pub(super) fn store(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, args: &Args<'_>, index: usize, ttl: Ttl, adds: bool) {
    if ctx.ks.is_shielding() && protected::store_if_protected(ctx, key, args, index, ttl, adds) {
        return;
    }

    put_argument_as_string(ctx, key, args, index, ttl);
    if adds && ctx.named_jitter_percent(key).is_some() {
        // Flag the key as a possible lock, so that a following EXPIRE gets no TTL jitter.
        ctx.ks.set_marks(key, Marks::NEVER_DUE);
    }

    ctx.notify_changed(key, EventClass::STRING, "set");
    if let Ttl::At(_) = ttl {
        ctx.ks.publish_event(key, EventClass::GENERIC, "expire");
    }

    if !ctx.ks.records_effects() {
        return;
    }
    let value = args.get(index);
    let mut digits = itoa::Buffer::new();
    match ttl {
        Ttl::Clear => ctx.ks.record_effect(key, &[b"SET", key.bytes, value]),
        Ttl::Keep => ctx.ks.record_effect(key, &[b"SET", key.bytes, value, b"KEEPTTL"]),
        Ttl::At(deadline) => {
            let deadline = digits.format(deadline.as_ms()).as_bytes();
            ctx.ks.record_effect(key, &[b"SET", key.bytes, value, b"PXAT", deadline]);
        }
    }
}

/// As [`store`] with a deadline. If the deadline has passed, deletes the key instead.
fn store_with_deadline(
    ctx: &mut Ctx<'_, '_>,
    key: &Key<'_>,
    args: &Args<'_>,
    index: usize,
    deadline: UnixTime,
    adds: bool,
) {
    if deadline <= ctx.now() {
        ctx.delete_as_expired(key);
    } else {
        store(ctx, key, args, index, Ttl::At(deadline), adds);
    }
}

/// The condition for a SET.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SetCondition<'a> {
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
    pub(super) condition: SetCondition<'a>,
    pub(super) ttl: TtlOption<'a>,
    /// `GET`: reply with the old value.
    pub(super) get: bool,
    /// `MARKS`: the shield's flags for the value, such as "may be outdated". Only effects sent to replicas use this
    /// option.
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
            let operands = options.parse_option(args.get(at), (at + 1 < args.len()).then(|| args.get(at + 1)));
            at += 1 + operands.ok_or(CommandError::Syntax)?;
        }
        Ok(options)
    }

    /// Whether there are no other options than NX, XX and those about the TTL.
    pub(super) fn has_only_nx_xx_or_ttl(&self) -> bool {
        !self.get
            && self.marks.is_none()
            && !matches!(self.condition, SetCondition::Equals(_) | SetCondition::Differs(_))
    }

    /// The expiry time, if the options have one.
    #[inline]
    pub(super) fn expiry(&self, ctx: &Ctx<'_, '_>) -> Result<Option<Expiry>, CommandError> {
        match self.ttl {
            TtlOption::Expire(form, ttl) => Expiry::parse_positive(ctx.spec.name, form, ttl, ctx.now()).map(Some),
            TtlOption::Clear | TtlOption::Keep => Ok(None),
        }
    }

    /// Adds one option. Returns its number of operands, or `None` if it contradicts the others.
    pub(super) fn parse_option(&mut self, option: &[u8], operand: Option<&'a [u8]>) -> Option<usize> {
        let condition = if option.eq_ignore_ascii_case(b"NX") {
            SetCondition::Absent
        } else if option.eq_ignore_ascii_case(b"XX") {
            SetCondition::Present
        } else if option.eq_ignore_ascii_case(b"IFEQ") {
            SetCondition::Equals(operand?)
        } else if option.eq_ignore_ascii_case(b"IFNE") {
            SetCondition::Differs(operand?)
        } else if option.eq_ignore_ascii_case(b"GET") {
            self.get = true;
            return Some(0);
        } else {
            return self.parse_ttl_or_marks_option(option, operand);
        };

        if self.condition != SetCondition::None && self.condition != condition {
            return None;
        }
        self.condition = condition;
        Some(usize::from(matches!(condition, SetCondition::Equals(_) | SetCondition::Differs(_))))
    }

    fn parse_ttl_or_marks_option(&mut self, option: &[u8], operand: Option<&'a [u8]>) -> Option<usize> {
        if option.eq_ignore_ascii_case(b"KEEPTTL") {
            let fits = matches!(self.ttl, TtlOption::Clear | TtlOption::Keep);
            self.ttl = TtlOption::Keep;
            return fits.then_some(0);
        }
        if option == b"MARKS" {
            self.marks = number::parse_i64(operand?).and_then(|bits| Marks::from_bits(bits.try_into().ok()?));
            return self.marks.map(|_| 1);
        }

        let form = ExpireForm::from_option_name(option)?;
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

    fn with_parsed_options(options: &str, check: impl FnOnce(Result<SetOptions<'_>, CommandError>)) {
        let args = OwnedArgs::from_parts("SET k v".split(' ').chain(options.split_whitespace()));
        check(SetOptions::parse(&args.as_args(), 3));
    }

    #[test]
    fn options_combine_in_any_order_and_case() {
        with_parsed_options("px 100 Get nx", |options| {
            let ttl = TtlOption::Expire(ExpireForm::Milliseconds, b"100");
            assert_eq!(options, Ok(SetOptions { condition: SetCondition::Absent, ttl, get: true, marks: None }));
        });
        with_parsed_options("KEEPTTL IFEQ old", |options| {
            let condition = SetCondition::Equals(b"old");
            assert_eq!(options, Ok(SetOptions { condition, ttl: TtlOption::Keep, get: false, marks: None }));
        });
    }

    #[test]
    fn an_option_may_be_repeated() {
        with_parsed_options("XX XX GET GET EX 1 EX 2", |options| {
            let ttl = TtlOption::Expire(ExpireForm::Seconds, b"2");
            assert_eq!(options, Ok(SetOptions { condition: SetCondition::Present, ttl, get: true, marks: None }));
        });
    }

    #[test]
    fn options_that_contradict_each_other_are_refused() {
        for options in ["NX XX", "XX IFEQ v", "EX 1 PX 1", "EX 1 KEEPTTL", "KEEPTTL EXAT 1", "IFEQ a IFEQ b"] {
            with_parsed_options(options, |parsed| assert_eq!(parsed, Err(CommandError::Syntax), "{options}"));
        }
    }

    #[test]
    fn a_missing_operand_or_an_unknown_word_is_refused() {
        for options in ["EX", "IFEQ", "GET PX", "PERSIST", "10"] {
            with_parsed_options(options, |parsed| assert_eq!(parsed, Err(CommandError::Syntax), "{options}"));
        }
    }
}
