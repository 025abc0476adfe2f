//! FETCH, FILL and RELEASE: loads with a token.
//!
//! A token proves that a load began after the last change of its key. So a value that is stored with it is never
//! outdated, and the client learns if the key has changed meanwhile.

use rondache_store::{
    key::Key,
    keyspace::{Ttl, shielded::Fetch},
    shield::load::Verdict,
};

use crate::{
    command::{
        ctx::{Ctx, Waiting},
        expire_args::{ExpireForm, Expiry},
        string::protected::{reply_present, store_as},
    },
    request::{
        args::Args,
        error::{CommandError, CommandResult},
        timeout::TimeoutReply,
    },
};

/// The longest time for which RELEASE remembers that there is no value (ms). This uses little memory, but none that
/// `maxmemory` limits.
const ABSENT_MS_MAX: u64 = 3_600_000;

/// Parses the options of FETCH.
fn parse(args: &Args<'_>) -> Result<Fetch, CommandError> {
    let mut fetch = Fetch::default();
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
        let ms = args.integer_from(at + 1, 0, "ERR value is out of range, must be positive")?;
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
/// | yes | | the rest of its TTL; -1: it has none | use the value |
/// | yes | yes | the same | use it, but load a new one and FILL |
/// | | yes | how long nobody else loads | load it and FILL |
/// | | | more than 0 | the origin has no value, so it need not be asked for this time |
/// | | | 0 | another client is still loading it |
///
/// `WAIT` is the longest time to wait for another client's load. `RENEW` asks for a token although the value is not due.
/// `LEASE` ends the lease of another client that got it longer ago.
pub(super) fn fetch(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let fetch = parse(args)?;
    ctx.ks.read(&key);
    if !ctx.waiting.is_atomic() && ctx.ask_owner(&key) {
        return Ok(());
    }
    let verdict = if ctx.waiting.is_atomic() { None } else { ctx.ks.fetch(&key, fetch) };
    if ctx.waiting == Waiting::Served && verdict.is_none() {
        ctx.ks.count_saved(&key);
    }
    match verdict {
        Some(Verdict::Wait(wait_ms)) => {
            ctx.wait_for_load(&key, wait_ms, TimeoutReply::NotFetched);
            return Ok(());
        }
        Some(Verdict::Absent(ms)) => reply(ctx, &key, None, ms.into())?,
        Some(Verdict::Lease) => {
            let token = ctx.ks.token(&key);
            let lease_ms = ctx.settings.shield.of_fetched(key.bytes).options.lease_ms;
            reply(ctx, &key, token, lease_ms.into())?;
        }
        Some(Verdict::Value | Verdict::Nil) | None => reply(ctx, &key, None, 0)?,
    }
    Ok(())
}

/// Writes the value, a token, and the rest of the value's TTL. If there is no value, `absent_ms` takes its place.
fn reply(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, token: Option<u64>, absent_ms: i64) -> CommandResult {
    let deadline_ms = ctx.ks.deadline_ms(key);
    ctx.reply.array(3);
    reply_present(ctx, key)?;
    match token {
        Some(token) => ctx.reply.bulk(format!("{token:016x}").as_bytes()),
        None => ctx.reply.null(),
    }
    ctx.reply.integer(match deadline_ms {
        None => absent_ms,
        Some(None) => -1,
        Some(Some(deadline_ms)) => deadline_ms.saturating_sub(ctx.now_ms()) as i64,
    });
    Ok(())
}

/// `FILL key token value [EX s | PX ms]`
///
/// Stores a value that was loaded with the token. Replies with nil if the token is void: the key was changed or deleted
/// since, or given to another client.
pub(super) fn fill(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let ttl = match args.len() {
        4 => Ttl::Clear,
        6 => {
            let form = ExpireForm::of(args.get(4)).ok_or(CommandError::Syntax)?;
            let expiry = Expiry::parse_positive(ctx.spec.name, form, args.get(5), ctx.now_ms())?;
            Ttl::At(ctx.jittered_deadline_ms(&key, expiry))
        }
        _ => return Err(CommandError::Syntax),
    };
    let protected = token_of(args).and_then(|token| ctx.ks.fill_with_token(&key, token, ttl));
    match protected {
        Some(protected) => {
            store_as(ctx, &key, args, 3, protected);
            ctx.reply.ok();
        }
        None => ctx.reply.null(),
    }
    Ok(())
}

/// `RELEASE key token [ABSENT seconds]`
///
/// Ends a load that brings no value, so that another client can load the key. With `ABSENT`, FETCH replies for that time
/// that the origin has no value. Replies with 0 if the token is void.
pub(super) fn release(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let absent_ms = match args.len() {
        3 => None,
        5 if args.is(3, "ABSENT") => {
            let seconds = args.integer_from(4, 1, "ERR invalid expire time in 'release' command")?;
            Some(seconds.unsigned_abs().saturating_mul(1000).min(ABSENT_MS_MAX))
        }
        _ => return Err(CommandError::Syntax),
    };
    let is_valid = token_of(args).is_some_and(|token| match absent_ms {
        // At most an hour, so the cast is lossless.
        Some(absent_ms) => ctx.ks.fill_absent(&key, token, absent_ms as u32),
        None => ctx.ks.release_lease(&key, token),
    });
    ctx.reply.integer(i64::from(is_valid));
    Ok(())
}

/// The token in the second argument. `None`: no token looks like that.
fn token_of(args: &Args<'_>) -> Option<u64> {
    let text = args.get(2);
    let is_token = text.len() == 16 && text.iter().all(u8::is_ascii_hexdigit);
    is_token.then(|| u64::from_str_radix(std::str::from_utf8(text).ok()?, 16).ok()).flatten()
}
