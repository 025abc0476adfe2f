//! The filters of CLIENT LIST and CLIENT KILL. A client must meet all conditions. `NOT-` before an option negates it.

use rondache_connections::client::{self, Client, ClientClass, ClientFacts};
use rondache_protocol::time::UnixTime;
use rondache_request::{args::Args, error::CommandError};
use rondache_store::{DATABASES, util::number};

use crate::handlers::ctx::Ctx;

/// The letters that Valkey accepts after FLAGS. Some of them never apply here.
const VALID_FLAG_LETTERS: &[u8] = b"OSMPxbtRBdcuAUreTIiEN";

/// A selection of clients.
pub(super) struct Filter<'a> {
    /// Each condition, and whether it is negated.
    conditions: Vec<(Condition<'a>, bool)>,
    /// Whether the calling client is left out (SKIPME).
    skips_caller: bool,
}

enum Condition<'a> {
    Ids(Vec<u64>),
    Class(ClientClass),
    Addr(&'a [u8]),
    LocalAddr(&'a [u8]),
    Ip(&'a [u8]),
    User(&'a [u8]),
    Name(&'a [u8]),
    LibName(&'a [u8]),
    LibVersion(&'a [u8]),
    Db(usize),
    Flags(&'a [u8]),
    Capabilities(&'a [u8]),
    AgeSeconds(u64),
    IdleSeconds(u64),
}

impl<'a> Filter<'a> {
    /// Selects the client with this address.
    pub(super) fn of_addr(addr: &'a [u8]) -> Self {
        Self { conditions: vec![(Condition::Addr(addr), false)], skips_caller: false }
    }

    /// Parses the arguments after the subcommand. `skips_caller` applies if they have no SKIPME.
    pub(super) fn parse(ctx: &Ctx<'_, '_>, args: &Args<'a>, skips_caller: bool) -> Result<Self, CommandError> {
        let mut filter = Self { conditions: Vec::new(), skips_caller };
        let mut at = 2;
        while at + 1 < args.len() {
            let word = args.get(at).to_ascii_lowercase();
            let (option, is_negated) = word.strip_prefix(b"not-").map_or((&word[..], false), |option| (option, true));
            let mut values = 1;
            if option == b"id" {
                let ids = args.from(at + 1).map_while(number::parse_i64).map(|id| require_positive(id, "client-id"));
                let ids: Vec<u64> = ids.collect::<Result<_, _>>()?;
                values = ids.len();
                filter.add(Condition::Ids(ids), is_negated);
            } else if word == b"skipme" && (args.is(at + 1, "yes") || args.is(at + 1, "no")) {
                filter.skips_caller = args.is(at + 1, "yes");
            } else {
                filter.add(Condition::parse(ctx, option, args.get(at + 1), is_negated)?, is_negated);
            }
            at += 1 + values;
        }

        if at < args.len() { Err(CommandError::Syntax) } else { Ok(filter) }
    }

    /// Adds a condition. It replaces an earlier one of the same option, except that ids accumulate.
    fn add(&mut self, condition: Condition<'a>, is_negated: bool) {
        let option = (std::mem::discriminant(&condition), is_negated);
        let earlier = self.conditions.iter_mut().find(|(other, not)| (std::mem::discriminant(other), *not) == option);
        match (earlier, condition) {
            (Some((Condition::Ids(ids), _)), Condition::Ids(more)) => ids.extend(more),
            (Some((earlier, _)), condition) => *earlier = condition,
            (None, condition) => self.conditions.push((condition, is_negated)),
        }
    }

    pub(super) fn selects(&self, ctx: &Ctx<'_, '_>, client: &Client) -> bool {
        let facts = client.facts().clone();
        !(self.skips_caller && client.id == ctx.session.client.id)
            && self.conditions.iter().all(|(condition, not)| condition.holds(client, &facts, ctx.now()) != *not)
    }
}

impl<'a> Condition<'a> {
    fn parse(ctx: &Ctx<'_, '_>, option: &[u8], value: &'a [u8], is_negated: bool) -> Result<Self, CommandError> {
        let text = String::from_utf8_lossy(value);
        let integer = |name: &str| {
            number::parse_i64(value)
                .ok_or_else(|| CommandError::err(format_args!("{name} is not an integer or out of range")))
        };
        let letters = |known: &[u8], name: &str| {
            if value.iter().all(|letter| known.contains(letter)) {
                return Ok(value);
            }
            let filter = if is_negated { format!("NOT-{}", name.to_uppercase()) } else { "provided".to_owned() };
            Err(CommandError::err(format_args!("Unknown {name} found in the {filter} filter: {text}")))
        };

        Ok(match option {
            b"type" => match ClientClass::from_name(value) {
                Some(class) => Self::Class(class),
                None => return Err(CommandError::err(format_args!("Unknown client type '{text}'"))),
            },
            b"addr" => Self::Addr(value),
            b"laddr" => Self::LocalAddr(value),
            b"ip" => Self::Ip(value),
            b"user" if ctx.node.settings.load().users.get(&text).is_some() => Self::User(value),
            b"user" => return Err(CommandError::err(format_args!("No such user '{text}'"))),
            b"name" => Self::Name(value),
            b"lib-name" => Self::LibName(value),
            b"lib-ver" => Self::LibVersion(value),
            b"db" => {
                let name = if is_negated { "NOT-DB" } else { "DB" };
                let last = DATABASES - 1;
                match usize::try_from(integer(name)?) {
                    Ok(db) if db <= last => Self::Db(db),
                    _ => return Err(CommandError::err(format_args!("{name} number should be between 0 and {last}"))),
                }
            }
            b"flags" => Self::Flags(letters(VALID_FLAG_LETTERS, "flags")?),
            b"capa" => Self::Capabilities(letters(b"r", "capa")?),
            b"maxage" if !is_negated => Self::AgeSeconds(require_positive(integer("maxage")?, "maxage")?),
            b"idle" if !is_negated => Self::IdleSeconds(require_positive(integer("idle")?, "idle")?),
            _ => return Err(CommandError::Syntax),
        })
    }

    fn holds(&self, client: &Client, facts: &ClientFacts, now: UnixTime) -> bool {
        // An empty attribute was never set, so it matches nothing.
        let is = |fact: &str, value: &[u8]| !fact.is_empty() && fact.as_bytes() == value;
        let has_all = |fact: &str, letters: &[u8]| letters.iter().all(|letter| fact.as_bytes().contains(letter));
        match self {
            Self::Ids(ids) => ids.contains(&client.id),
            Self::Class(class) => client.class() == *class,
            Self::Addr(addr) => is(&client.display_addrs().0, addr),
            Self::LocalAddr(addr) => is(&client.display_addrs().1, addr),
            Self::Ip(ip) => facts.unix_socket.is_none() && is(&client.addr.ip().to_string(), ip),
            Self::User(name) => facts.user.as_ref().is_some_and(|user| is(user, name)),
            Self::Name(name) => is(&facts.name, name),
            Self::LibName(name) => is(&facts.lib_name, name),
            Self::LibVersion(version) => is(&facts.lib_ver, version),
            Self::Db(db) => facts.db == *db,
            Self::Flags(letters) => has_all(&client::client_list_flags(client, facts), letters),
            Self::Capabilities(letters) => has_all(facts.capabilities, letters),
            Self::AgeSeconds(min) => now.ms_since(client.created_at) / 1000 >= *min,
            Self::IdleSeconds(min) => client.idle_ms(now) / 1000 >= *min,
        }
    }
}

fn require_positive(number: i64, name: &str) -> Result<u64, CommandError> {
    let positive = u64::try_from(number).ok().filter(|number| *number > 0);
    positive.ok_or_else(|| CommandError::err(format_args!("{name} should be greater than 0")))
}
