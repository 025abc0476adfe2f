//! FETCH, FILL and RELEASE: loads with a token.
//!
//! A token shows that a load from the origin began after the key's last change. FILL refuses it if the key has changed
//! since. So a stored value is outdated only if the origin itself was behind (see the rule option `LAG`).
//!
//! Each load counts as one miss, usually when FETCH gives its token. But a client that renews a value may find that
//! another client has just done so, and return its token unused. So a renewal counts when its load ends.

use rondache_protocol::tables::QUIET_FETCH;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
    timeout::TimeoutReply,
};
use rondache_store::{
    key::Key,
    keyspace::{Ttl, shielded::FetchOptions},
    shield::load::{ReadVerdict, Token},
};

use crate::handlers::{
    ctx::Ctx,
    expire_args::{ExpireForm, Expiry},
    string::protected::{note_shield_verdict, reply_value_and_get_deadline, store_with_shield_ttl},
};

/// The longest time for which `RELEASE … ABSENT` remembers that the origin has no value (ms). It is capped because
/// `maxmemory` does not limit such records.
const NEGATIVE_CACHE_TTL_MS_MAX: u64 = 3_600_000;

/// Ends the token of a renewal, whose load is not counted yet.
const RENEWAL_SUFFIX: &str = "r";

fn parse_fetch_options(args: &Args<'_>) -> Result<FetchOptions, CommandError> {
    let mut fetch = FetchOptions::default();
    let mut at = 2;
    while at < args.len() {
        if args.is(at, "RENEW") {
            fetch.renews = true;
            at += 1;
            continue;
        }

        let option = match args.get(at).to_ascii_uppercase().as_slice() {
            b"WAIT" => &mut fetch.wait_ms,
            b"LEASE" => &mut fetch.lease_ms,
            _ => return Err(CommandError::Syntax),
        };
        if at + 1 == args.len() {
            return Err(CommandError::Syntax);
        }

        let ms = args.integer_at_least(at + 1, 0, "ERR value is out of range, must be positive")?;
        *option = Some(u32::try_from(ms).unwrap_or(u32::MAX));
        at += 2;
    }

    Ok(fetch)
}

/// `FETCH key [WAIT ms] [RENEW] [LEASE ms]`
///
/// Replies with a value, a token, and a time in ms. Each of the first two may be nil:
///
/// | value | token | ms | meaning |
/// |---|---|---|---|
/// | yes | | the rest of its TTL; 0: it is stale; -1: it has none | use the value |
/// | yes | yes | the same | use it, but load a new one and FILL |
/// | | yes | how long nobody else loads | load it and FILL |
/// | | | more than 0 | the origin has no value, so it need not be asked for this time |
/// | | | 0 | another client is still loading it |
///
/// `WAIT` is the longest time to wait for another client's load. `RENEW` asks for a token even if the value is not near
/// expiry. `LEASE ms` takes over another client's lease if that is at least `ms` old.
pub(super) fn fetch(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let fetch = parse_fetch_options(args)?;
    let is_counted = args.get(0) != QUIET_FETCH.as_bytes();

    let verdict = shield_verdict(ctx, &key, fetch, is_counted)?;
    note_shield_verdict(ctx, &key, verdict);
    let (token, missing_ms) = match verdict {
        Some(ReadVerdict::Wait(wait_ms)) => return ctx.wait_for_load(&key, wait_ms, TimeoutReply::NotFetched),
        Some(ReadVerdict::Absent(ms)) => (None, ms),
        Some(ReadVerdict::Lease) => (
            ctx.ks.lease_token(&key),
            ctx.settings.shield.rule_for_fetch(ctx.session.db, key.bytes).effective_times().lease_ms,
        ),
        Some(ReadVerdict::Value | ReadVerdict::Nil) | None => (None, 0),
    };

    let exists = ctx.ks.exists(&key);
    let is_renewal = fetch.renews && exists;
    if !is_renewal && is_counted {
        if exists && token.is_some() {
            ctx.ks.count_reload(&key);
        } else {
            // A client that the shield refuses a token asks again, or knows that the origin has no value.
            ctx.ks.read_counting_miss_if(&key, || token.is_some() || verdict.is_none());
        }
    }

    ctx.reply.array(3);
    let deadline = reply_value_and_get_deadline(ctx, &key)?;
    let suffix = if is_renewal { RENEWAL_SUFFIX } else { "" };
    match token {
        Some(Token(token)) => ctx.reply.bulk(format!("{token:016x}{suffix}").as_bytes()),
        None => ctx.reply.null(),
    }
    ctx.reply.integer(match deadline {
        None => missing_ms.into(),
        Some(None) => -1,
        Some(Some(deadline)) => deadline.ms_since(ctx.now()) as i64,
    });
    Ok(())
}

/// Asks the shield how to reply to a FETCH. `None`: with what is stored, and without a token.
fn shield_verdict(
    ctx: &mut Ctx<'_, '_>,
    key: &Key<'_>,
    fetch: FetchOptions,
    is_counted: bool,
) -> Result<Option<ReadVerdict>, CommandError> {
    if ctx.waiting.is_in_transaction_or_script() {
        return Ok(None);
    }
    ctx.require_owner(key)?;

    if !ctx.may_store_with(&["fill"], key) {
        // A reply without a token would say that another client is loading, and this one would wait in vain.
        if fetch.renews || ctx.is_missing_or_stale(key) {
            if is_counted {
                count_load_without_token(ctx, key);
            }
            return Err(CommandError::coded("NOPERM No permissions to FILL this key, so FETCH gives no lease"));
        }
        return Ok(None);
    }

    // The node's first FETCH turns the shield on, so it comes without a reader.
    let mut client = ctx.reading_client();
    client.id = if client.id == 0 { ctx.session.client.id } else { client.id };
    Ok(ctx.ks.fetch(key, client, fetch))
}

fn count_load_without_token(ctx: &Ctx<'_, '_>, key: &Key<'_>) {
    if ctx.ks.peek(key).is_some() {
        ctx.ks.count_reload(key);
    } else {
        ctx.ks.read_counting_miss_if(key, || true);
    }
}

/// `FILL key token value [EX s | PX ms]`
///
/// Stores a value that was loaded with a token from FETCH. Replies with nil if the key was written or deleted since, or
/// has another owner. An expired lease alone does not invalidate the token.
pub(super) fn fill(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let ttl = match args.len() {
        4 => Ttl::Clear,
        6 => {
            let form = ExpireForm::from_option_name(args.get(4)).ok_or(CommandError::Syntax)?;
            let expiry = Expiry::parse_positive(ctx.spec.name, form, args.get(5), ctx.now())?;
            Ttl::At(ctx.jittered_deadline(&key, expiry))
        }
        _ => return Err(CommandError::Syntax),
    };

    count_if_renewal(ctx, &key, args);
    let protected = parse_token(args).and_then(|token| ctx.ks.fill_with_token(&key, token, ttl));
    match protected {
        Some(protected) => {
            store_with_shield_ttl(ctx, &key, args, 3, protected);
            ctx.reply.ok();
        }
        None => ctx.reply.null(),
    }
    Ok(())
}

/// `RELEASE key token [ABSENT seconds | FAILED]`
///
/// Ends a load that brings no value, so that another client can load the key. With `ABSENT`, FETCH replies for that
/// time that the origin has no value. With `FAILED`, clients no longer wait for each other until the key is written.
/// Replies with 0 if the token is no longer valid.
///
/// `RELEASE key ALL` deletes the key, which invalidates all its tokens, and replies as DEL. Unlike DEL, it waits for a
/// replica's acknowledgement even if no shield rule covers the key.
pub(super) fn release(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let absent_ms = match args.len() {
        3 if args.is(2, "ALL") => {
            let existed = ctx.ks.invalidate_key(&key);
            ctx.reply.integer(existed.into());
            return Ok(());
        }
        3 => None,
        4 if args.is(3, "FAILED") => {
            parse_token(args).into_iter().for_each(|token| ctx.ks.note_failed_load(&key, token));
            None
        }
        5 if args.is(3, "ABSENT") => {
            let seconds = args.integer_at_least(4, 1, "ERR invalid expire time in 'release' command")?;
            Some(seconds.unsigned_abs().saturating_mul(1000).min(NEGATIVE_CACHE_TTL_MS_MAX))
        }
        _ => return Err(CommandError::Syntax),
    };

    let has_loaded = args.len() > 3;
    if has_loaded {
        count_if_renewal(ctx, &key, args);
    }

    // At most an hour, so the cast is lossless.
    let is_valid =
        parse_token(args).is_some_and(|token| ctx.ks.release_lease(&key, token, absent_ms.map(|ms| ms as u32)));
    ctx.reply.integer(i64::from(is_valid));
    Ok(())
}

fn count_if_renewal(ctx: &Ctx<'_, '_>, key: &Key<'_>, args: &Args<'_>) {
    if args.get(2).ends_with(RENEWAL_SUFFIX.as_bytes()) {
        ctx.ks.count_reload(key);
    }
}

/// Parses the token in the second argument. Returns `None` if it is malformed.
fn parse_token(args: &Args<'_>) -> Option<Token> {
    let text = args.get(2);
    let text = text.strip_suffix(RENEWAL_SUFFIX.as_bytes()).unwrap_or(text);
    let is_token = text.len() == 16 && text.iter().all(u8::is_ascii_hexdigit);
    is_token.then(|| u64::from_str_radix(std::str::from_utf8(text).ok()?, 16).ok()).flatten().map(Token)
}
