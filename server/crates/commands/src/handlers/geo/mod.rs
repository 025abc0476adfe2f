//! Geospatial indices: <https://valkey.io/commands/?group=geo>. They are sorted sets whose scores are geohashes.

mod search;
#[cfg(test)]
mod tests;

use rondache_protocol::resp::writer::{ReplyWriter, shared};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{
    types::{
        geo::{Position, Unit, geohash_text, write_distance},
        zset::ZSet,
    },
    util::number::LongDouble,
};

use super::{
    ctx::{Ctx, HandlerList},
    zset::{AddOptions, add_members},
};

/// The handlers of this command family, by command name.
pub(super) const HANDLERS: HandlerList = &[
    ("geoadd", geoadd),
    ("geodist", geodist),
    ("geohash", geohash),
    ("geopos", geopos),
    ("georadius", search::georadius),
    ("georadius_ro", search::georadius_ro),
    ("georadiusbymember", search::georadiusbymember),
    ("georadiusbymember_ro", search::georadiusbymember_ro),
    ("geosearch", search::geosearch),
    ("geosearchstore", search::geosearchstore),
];

/// `GEOADD key [NX|XX] [CH] longitude latitude member [longitude latitude member …]`
fn geoadd(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let words = [("nx", AddOptions::NX), ("xx", AddOptions::XX), ("ch", AddOptions::CH)];
    let mut options = AddOptions::empty();
    let mut first = 2;
    while let Some((_, option)) = words.iter().find(|(word, _)| args.is(first, word)) {
        options |= *option;
        first += 1;
    }

    let rest = args.len().saturating_sub(first);
    if rest == 0 || !rest.is_multiple_of(3) || options.contains(AddOptions::NX | AddOptions::XX) {
        return Err(CommandError::Syntax);
    }

    // Check all positions before adding the first member.
    let places = (first..args.len()).step_by(3).map(|at| {
        let score = parse_position(args, at)?.to_score().ok_or(CommandError::NotFloat)?;
        Ok((score, args.get(at + 2)))
    });
    let places = places.collect::<Result<Vec<_>, CommandError>>()?;
    add_members(ctx, &key, options, places.into_iter())
}

/// `GEOPOS key [member …]`
fn geopos(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let set = ctx.ks.read_collection::<ZSet>(&key)?;
    ctx.reply.array(args.len() - 2);
    for member in args.from(2) {
        match set.as_deref().and_then(|set| set.score(member)) {
            Some(score) => reply_position(&mut ctx.reply, Position::from_score(score)),
            None => ctx.reply.null_array(),
        }
    }
    Ok(())
}

/// `GEOHASH key [member …]`
fn geohash(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let set = ctx.ks.read_collection::<ZSet>(&key)?;
    ctx.reply.array(args.len() - 2);
    for member in args.from(2) {
        match set.as_deref().and_then(|set| set.score(member)) {
            Some(score) => ctx.reply.bulk(&geohash_text(score)),
            None => ctx.reply.null(),
        }
    }
    Ok(())
}

/// `GEODIST key member1 member2 [M|KM|FT|MI]`
fn geodist(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let unit = match args.len() {
        4 => Unit::Metres,
        5 => parse_unit(args, 4)?,
        _ => return Err(CommandError::Syntax),
    };

    let distance_m = ctx.ks.read_collection::<ZSet>(&key)?.and_then(|set| {
        let from = set.score(args.get(2))?;
        let to = set.score(args.get(3))?;
        Some(Position::from_score(from).distance_m(Position::from_score(to)))
    });
    match distance_m {
        Some(distance_m) => reply_distance(&mut ctx.reply, distance_m, unit),
        None => ctx.reply.null(),
    }
    Ok(())
}

/// The longitude at `at`, and the latitude after it.
fn parse_position(args: &Args<'_>, at: usize) -> Result<Position, CommandError> {
    let position = Position { longitude: args.float(at)?, latitude: args.float(at + 1)? };
    if !position.is_valid() {
        return Err(CommandError::err(format_args!(
            "invalid longitude,latitude pair {:.6},{:.6}",
            position.longitude, position.latitude
        )));
    }
    Ok(position)
}

/// The unit of length at `at`.
fn parse_unit(args: &Args<'_>, at: usize) -> Result<Unit, CommandError> {
    Unit::parse(args.get(at)).ok_or(CommandError::coded("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

/// Writes a distance in the requested unit. It is a string in RESP3, too.
fn reply_distance(reply: &mut ReplyWriter<'_>, distance_m: f64, unit: Unit) {
    let mut text = Vec::new();
    write_distance(&mut text, distance_m / unit.metres());
    reply.bulk(&text);
}

/// Writes longitude and latitude with all their digits.
fn reply_position(reply: &mut ReplyWriter<'_>, position: Position) {
    reply.array(2);
    for coordinate in [position.longitude, position.latitude] {
        let mut text = Vec::new();
        LongDouble::from_f64(coordinate).write(&mut text);
        if reply.is_resp3() {
            reply.raw(b",");
            reply.raw(&text);
            reply.raw(shared::CRLF);
        } else {
            reply.bulk(&text);
        }
    }
}
