//! SORT and SORT_RO.

use std::{borrow::Cow, cmp::Ordering, rc::Rc};

use hashbrown::HashMap;
use rondache_acl::call::Call;
use rondache_protocol::command::lookup;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
    keys::sort_pattern_index,
};
use rondache_store::{
    key::Key,
    keyspace::{Keyspace, Ttl},
    object::{CollectionType, Object, WrongType},
    observer::EventClass,
    types::{hash::Hash, item::Item, list::List},
    util::number,
};

use crate::handlers::ctx::{BlockingContext, Ctx};

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC | DESC] [ALPHA] [STORE destination]`
pub(super) fn sort(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let query = SortOptions::parse(args, true)?;
    check_pattern_permissions(ctx, args)?;
    let Some(store_at) = query.store_at else { return reply_sorted(ctx, args, &query) };

    let source = read_source(ctx.ks, &ctx.key(args, 1))?;
    let sorted = sorted_elements(ctx.ks, source.as_deref(), &query, true)?;

    let mut list = List::new();
    let mut bytes = 0;
    let fits = for_each_output(ctx.ks, &sorted, &query, |value| {
        list.push_back(value.unwrap_or_default(), &ctx.settings.encoding);
        // GET can repeat a value any number of times, so the size limit of a reply applies to the stored list, too.
        bytes += value.map_or(0, <[u8]>::len) + size_of::<&[u8]>();
        query.gets.is_empty() || ctx.reply.has_room_for(bytes)
    });
    if !fits {
        return Err(CommandError::err("the result exceeds the maximum allowed size"));
    }

    drop(sorted);
    ctx.check_memory_for_growth(&ctx.key(args, store_at), 0, bytes)?;
    store_sorted_list(ctx, args, store_at, list);
    Ok(())
}

/// `SORT_RO key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC | DESC] [ALPHA]`
pub(super) fn sort_ro(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let query = SortOptions::parse(args, false)?;
    check_pattern_permissions(ctx, args)?;
    reply_sorted(ctx, args, &query)
}

/// Refuses BY and GET patterns unless the user may read all keys, because a pattern can refer to any key.
fn check_pattern_permissions(ctx: &Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let Some(at) = sort_pattern_index(args) else {
        return Ok(());
    };
    let Some(user) = &ctx.session.login.user else {
        return Ok(());
    };
    let Some(command) = lookup(args.get(0)) else {
        return Ok(());
    };
    if user.may_read_all_keys(&Call::new(command, args, ctx.session.db)) {
        return Ok(());
    }
    let option = if args.is(at, "by") { "BY" } else { "GET" };
    Err(CommandError::err(format_args!("{option} option of SORT denied due to insufficient ACL permissions.")))
}

fn reply_sorted(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, query: &SortOptions<'_>) -> CommandResult {
    let source = read_source(ctx.ks, &ctx.key(args, 1))?;
    let sorted = sorted_elements(ctx.ks, source.as_deref(), query, ctx.waiting == BlockingContext::Scripted)?;
    ctx.reply.array(sorted.len() * query.gets.len().max(1));
    let reply = &mut ctx.reply;
    for_each_output(ctx.ks, &sorted, query, |value| {
        reply.optional_bulk(value);
        reply.has_room_for(0)
    });
    Ok(())
}

fn store_sorted_list(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, store_at: usize, list: List) {
    let key = ctx.key(args, store_at);
    let len = list.len();
    if list.is_empty() {
        if ctx.ks.remove(&key) {
            ctx.notify_changed(&key, EventClass::GENERIC, "del");
            ctx.ks.record_effect(&key, &[b"DEL", key.bytes]);
        }
    } else {
        if ctx.ks.records_effects() {
            ctx.ks.record_effect(&key, &[b"DEL", key.bytes]);
            let mut push: Vec<&[u8]> = vec![b"RPUSH", key.bytes];
            push.extend(list.iter());
            ctx.ks.record_effect(&key, &push);
        }
        ctx.ks.put_object(&key, list.into_object(), Ttl::Clear);
        ctx.notify_changed(&key, EventClass::LIST, "sortstore");
    }

    ctx.reply.count(len);
}

#[derive(Default)]
struct SortOptions<'a> {
    by: Option<LookupPattern<'a>>,
    /// The order stays as it is: `BY` with a pattern without `*`.
    keeps_order: bool,
    gets: Vec<LookupPattern<'a>>,
    descends: bool,
    is_alpha: bool,
    skip: usize,
    take: Option<usize>,
    store_at: Option<usize>,
}

impl<'a> SortOptions<'a> {
    fn parse(args: &Args<'a>, may_store: bool) -> Result<Self, CommandError> {
        let mut query = Self::default();
        let mut at = 2;
        while at < args.len() {
            let behind = args.len() - at - 1;
            if args.is(at, "asc") {
                query.descends = false;
            } else if args.is(at, "desc") {
                query.descends = true;
            } else if args.is(at, "alpha") {
                query.is_alpha = true;
            } else if args.is(at, "limit") && behind >= 2 {
                query.skip = usize::try_from(args.integer(at + 1)?).unwrap_or(0);
                query.take = usize::try_from(args.integer(at + 2)?).ok();
                at += 2;
            } else if may_store && args.is(at, "store") && behind >= 1 {
                query.store_at = Some(at + 1);
                at += 1;
            } else if args.is(at, "by") && behind >= 1 {
                query.by = Some(LookupPattern(args.get(at + 1)));
                query.keeps_order |= !args.get(at + 1).contains(&b'*');
                at += 1;
            } else if args.is(at, "get") && behind >= 1 {
                query.gets.push(LookupPattern(args.get(at + 1)));
                at += 1;
            } else {
                return Err(CommandError::Syntax);
            }
            at += 1;
        }

        Ok(query)
    }
}

/// A pattern of BY or GET: `#`, or a key's name with `*` in place of the element. `->` and the name of a hash field may
/// follow.
#[derive(Clone, Copy)]
struct LookupPattern<'a>(&'a [u8]);

impl LookupPattern<'_> {
    fn means_element_itself(self) -> bool {
        self.0 == b"#"
    }

    /// The value at the key that results from the pattern and `element`. `name` is a reusable buffer.
    fn look_up<'k>(self, ks: &'k Keyspace<'_>, element: &[u8], name: &mut Vec<u8>) -> Option<Cow<'k, [u8]>> {
        let star = self.0.iter().position(|&byte| byte == b'*')?;
        let prefix = &self.0[..star];
        let behind = &self.0[star + 1..];
        // A trailing `->` names no hash field, and counts as part of the key's name.
        let arrow = memchr::memmem::find(behind, b"->").filter(|at| at + 2 < behind.len());
        let (suffix, field) = match arrow {
            Some(at) => (&behind[..at], Some(&behind[at + 2..])),
            None => (behind, None),
        };

        name.clear();
        name.extend_from_slice(prefix);
        name.extend_from_slice(element);
        name.extend_from_slice(suffix);

        let key = ks.key(name);
        match (ks.read(&key)?.value(), field) {
            (value, Some(field)) => match value.as_typed::<Hash>().ok()? {
                Cow::Borrowed(hash) => hash.get(field, ks.now()).map(Cow::Borrowed),
                Cow::Owned(hash) => hash.get(field, ks.now()).map(|text| Cow::Owned(text.to_vec())),
            },
            (value, None) => value.as_bytes(),
        }
    }
}

/// The value by which an element is sorted.
enum SortWeight<'a> {
    Number(f64),
    /// The value of the key that `BY` refers to, if there is one.
    Text(Option<Rc<Cow<'a, [u8]>>>),
    /// The element itself.
    Own,
}

fn read_source<'k>(ks: &'k Keyspace<'_>, key: &Key<'_>) -> Result<Option<Cow<'k, Object>>, WrongType> {
    ks.read(key).map(|entry| entry.value().as_object().ok_or(WrongType)).transpose()
}

/// The elements that the query selects, in its order.
fn sorted_elements<'k>(
    ks: &'k Keyspace<'_>,
    source: Option<&'k Object>,
    query: &SortOptions<'_>,
    needs_order: bool,
) -> Result<Vec<Item<'k>>, CommandError> {
    let mut elements: Vec<Item<'k>> = Vec::new();
    let mut is_set = false;
    match source {
        None => {}
        Some(Object::List(list)) => elements.extend(list.iter().map(Item::Bytes)),
        Some(Object::ZSet(zset)) => elements.extend(zset.iter().map(|(member, _)| Item::Bytes(member))),
        Some(Object::Set(set)) => {
            is_set = true;
            elements.extend(set.iter());
        }
        Some(_) => return Err(WrongType.into()),
    }

    // Sort a set alphabetically despite `BY nosort` if the result is stored or goes to a script, so that it is
    // deterministic.
    let (is_alpha, by, keeps_order) = if query.keeps_order && is_set && needs_order {
        (true, None, false)
    } else {
        (query.is_alpha, query.by, query.keeps_order)
    };
    if !keeps_order {
        elements = sorted_by_weight(ks, elements, is_alpha, by, query.descends)?;
    } else if query.descends && !is_set {
        elements.reverse();
    }

    elements.truncate(query.take.map_or(usize::MAX, |take| query.skip.saturating_add(take)));
    elements.drain(..query.skip.min(elements.len()));
    Ok(elements)
}

/// For `BY … ALPHA`, a looked-up value of up to this length is copied per element, which is cheaper than sharing it.
const UNSHARED_WEIGHT_LEN_MAX: usize = 64;

fn sorted_by_weight<'k>(
    ks: &'k Keyspace<'_>,
    elements: Vec<Item<'k>>,
    is_alpha: bool,
    by: Option<LookupPattern<'_>>,
    descends: bool,
) -> Result<Vec<Item<'k>>, CommandError> {
    let mut name = Vec::new();
    // Many elements may refer to the same `BY` key, and each lookup may copy its long string. To save memory, these
    // elements share one copy.
    let mut copies = HashMap::new();
    let mut weighed: Vec<(SortWeight<'k>, Item<'k>)> = Vec::with_capacity(elements.len());
    for element in elements {
        let weight = match (is_alpha, by, element) {
            (true, None, _) => SortWeight::Own,
            (false, None, Item::Int(number)) => SortWeight::Number(number as f64),
            (false, None, Item::Bytes(bytes)) => SortWeight::Number(parse_weight(bytes)?),
            (_, Some(pattern), _) => {
                let found = pattern.look_up(ks, element.as_bytes(&mut itoa::Buffer::new()), &mut name);
                if is_alpha {
                    SortWeight::Text(found.map(|text| match text {
                        Cow::Owned(_) if text.len() > UNSHARED_WEIGHT_LEN_MAX => {
                            copies.entry(name.clone()).or_insert(Rc::new(text)).clone()
                        }
                        _ => Rc::new(text),
                    }))
                } else {
                    SortWeight::Number(found.map_or(Ok(0.0), |text| parse_weight(&text))?)
                }
            }
        };
        weighed.push((weight, element));
    }

    weighed.sort_by(|a, b| if descends { compare_by_weight(b, a) } else { compare_by_weight(a, b) });
    Ok(weighed.into_iter().map(|(_, element)| element).collect())
}

fn parse_weight(text: &[u8]) -> Result<f64, CommandError> {
    number::parse_f64(text)
        .filter(|weight| !weight.is_nan())
        .ok_or(CommandError::coded("ERR One or more scores can't be converted into double"))
}

fn compare_by_weight(a: &(SortWeight<'_>, Item<'_>), b: &(SortWeight<'_>, Item<'_>)) -> Ordering {
    match (&a.0, &b.0) {
        (SortWeight::Number(x), SortWeight::Number(y)) => {
            x.partial_cmp(y).unwrap_or(Ordering::Equal).then_with(|| compare_as_text(&a.1, &b.1))
        }
        // Elements without a value at their key come first.
        (SortWeight::Text(x), SortWeight::Text(y)) => x.cmp(y),
        _ => compare_as_text(&a.1, &b.1),
    }
}

fn compare_as_text(a: &Item<'_>, b: &Item<'_>) -> Ordering {
    a.as_bytes(&mut itoa::Buffer::new()).cmp(b.as_bytes(&mut itoa::Buffer::new()))
}

/// Calls `output` with each element, or with the result of each `GET` for it. Returns `false` as soon as `output` does.
fn for_each_output(
    ks: &Keyspace<'_>,
    elements: &[Item<'_>],
    query: &SortOptions<'_>,
    mut output: impl FnMut(Option<&[u8]>) -> bool,
) -> bool {
    let mut name = Vec::new();
    elements.iter().all(|element| {
        let mut digits = itoa::Buffer::new();
        let text = element.as_bytes(&mut digits);
        if query.gets.is_empty() {
            return output(Some(text));
        }
        query.gets.iter().all(|get| match get.means_element_itself() {
            true => output(Some(text)),
            false => output(get.look_up(ks, text, &mut name).as_deref()),
        })
    })
}
