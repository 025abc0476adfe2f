//! Reads a key whose DUMP is too large for a node, with ordinary reads of about a megabyte.
//!
//! Clients may write meanwhile. As with SCAN, the result has the elements that were there all the time.

use std::{cell::Cell, collections::BTreeMap};

use bytes::Bytes;
use rondache_protocol::{resp::value::Value, time::UnixTime};
use rondache_store::{
    object::CollectionType,
    rdb::{self, RestoredValue, file::quote_key},
    types::{
        hash::Hash,
        limits::EncodingLimits,
        list::List,
        set::Set,
        stream::{Group, Id, PendingEntry, Stream},
        zset::ZSet,
    },
};
use rondache_system::clock;

use super::{Result, TransferError, peer::ServerConnection};

/// A part of the error with which a node replaces a reply.
pub(super) const REPLY_TOO_LARGE: &str = "the reply exceeds the maximum allowed size";

const PIECE_BYTES: usize = 1024 * 1024;
const PIECE_ELEMENTS_MAX: usize = 8192;
/// The place in a list is recognised by this many elements.
const ANCHOR_ELEMENTS_MAX: usize = 8;
/// How often the place in a list may get lost, and how often a string is read, before the key counts as too busy.
const LOST_PLACES_MAX: usize = 1000;
const STRING_READS_MAX: usize = 8;

/// Returns what DUMP would return.
pub(super) fn dump(source: &mut ServerConnection, db: usize, key: &[u8]) -> Result<Value> {
    let mut reader = Reader { source, db, key, count: 1, limits: EncodingLimits::default() };
    let value = match bytes(&reader.query("TYPE", &[], "")?) {
        b"string" => RestoredValue::String(reader.string()?.into()),
        b"list" => RestoredValue::Object(reader.list()?.into_object()),
        b"set" => RestoredValue::Object(reader.set()?.into_object()),
        b"zset" => RestoredValue::Object(reader.sorted_set()?.into_object()),
        b"hash" => RestoredValue::Object(reader.hash()?.into_object()),
        b"stream" => RestoredValue::Object(reader.stream()?.into_object()),
        _ => return Ok(Value::Null),
    };

    // A key that has expired or was evicted meanwhile is incomplete.
    let exists = reader.query("EXISTS", &[], "")? == Value::Integer(1);
    let payload = rdb::dump(value.as_value(), clock::unix_time()).filter(|_| exists);
    Ok(payload.map_or(Value::Null, |payload| Value::Bulk(Bytes::from(payload))))
}

struct Reader<'a> {
    source: &'a mut ServerConnection,
    db: usize,
    key: &'a [u8],
    /// The number of elements in the next piece.
    count: usize,
    limits: EncodingLimits,
}

impl Reader<'_> {
    /// Sends the words of `command`, the key, `binary`, and the words of `rest`.
    fn query(&mut self, command: &str, binary: &[&[u8]], rest: &str) -> Result<Value> {
        let [command, rest] = [command, rest].map(|text| Vec::from_iter(text.split_whitespace().map(str::as_bytes)));
        self.source.query_in_db(self.db, &[&command[..], &[self.key], binary, &rest].concat())
    }

    /// As `query`, with a number of elements that follows their size.
    fn piece(&mut self, command: &str, binary: &[&[u8]], rest: impl Fn(usize) -> String) -> Result<Value> {
        loop {
            match self.query(command, binary, &rest(self.count)) {
                Err(error) if self.count > 1 && error.to_string().contains(REPLY_TOO_LARGE) => self.count /= 2,
                reply => {
                    let fitting = self.count * PIECE_BYTES / reply.as_ref().map_or(0, size).max(1);
                    self.count = fitting.clamp(1, PIECE_ELEMENTS_MAX.min(2 * self.count));
                    return reply;
                }
            }
        }
    }

    fn too_busy(&self) -> TransferError {
        TransferError::Other(format!("{} changes too fast to be read in pieces", quote_key(self.key)))
    }

    /// Reads until two results are equal, because pieces of different strings must not be joined.
    fn string(&mut self) -> Result<Vec<u8>> {
        let mut before = None;
        for _ in 0..STRING_READS_MAX {
            let mut string = Vec::new();
            loop {
                let piece =
                    self.query("GETRANGE", &[], &format!("{} {}", string.len(), string.len() + PIECE_BYTES - 1))?;
                string.extend_from_slice(bytes(&piece));
                if bytes(&piece).len() < PIECE_BYTES {
                    break;
                }
            }

            if before.as_ref() == Some(&string) {
                return Ok(string);
            }
            before = Some(string);
        }

        Err(self.too_busy())
    }

    /// Pushes and pops at the head shift the indexes. So pieces overlap, and each continues behind the last elements
    /// that were read. If these are gone, they are dropped, and earlier ones take their part.
    fn list(&mut self) -> Result<List> {
        let mut read = Vec::<Value>::new();
        let mut next = 0_usize;
        let mut dropped = 0;
        let mut losses = 0;

        while losses < LOST_PLACES_MAX {
            let asked = Cell::new((0, 0));
            let piece = self.piece("LRANGE", &[], |count| {
                asked.set((next.saturating_sub(count.div_ceil(2)), next + count));
                format!("{} {}", asked.get().0, asked.get().1 - 1)
            })?;
            let piece = items(&piece);
            let (from, to) = asked.get();

            let anchor = &read[read.len().saturating_sub(ANCHOR_ELEMENTS_MAX.min(next - from))..];
            let ends = (0..=piece.len()).filter(|end| piece[..*end].ends_with(anchor));
            let Some(end) = ends.min_by_key(|end| end.abs_diff(next - from)) else {
                next = 0;
                while next == 0 && !read.is_empty() {
                    read.truncate(read.len().saturating_sub(dropped));
                    dropped = (2 * dropped).max(1);
                    let found = read.last().map(|last| self.query("LPOS", &[bytes(last)], "")).transpose()?;
                    next = found.as_ref().and_then(number).map_or(0, |index| index as usize + 1);
                }
                losses += 1;
                continue;
            };

            read.extend_from_slice(&piece[end..]);
            next = from + piece.len();
            dropped = 0;
            if next < to {
                let mut list = List::new();
                read.iter().for_each(|element| list.push_back(bytes(element), &self.limits));
                return Ok(list);
            }
        }

        Err(self.too_busy())
    }

    fn scan<T: Default>(
        &mut self,
        command: &str,
        add: impl Fn(&mut Self, &mut T, &[Value]) -> Result<()>,
    ) -> Result<T> {
        let mut collection = T::default();
        let mut cursor = b"0".to_vec();
        loop {
            let piece = self.piece(command, &[&cursor], |count| format!("COUNT {count}"))?;
            add(self, &mut collection, items(item(&piece, 1)))?;
            cursor = bytes(item(&piece, 0)).to_vec();
            if cursor == b"0" {
                return Ok(collection);
            }
        }
    }

    fn set(&mut self) -> Result<Set> {
        self.scan("SSCAN", |this, set: &mut Set, members| {
            members.iter().for_each(|member| _ = set.add(bytes(member), &this.limits));
            Ok(())
        })
    }

    fn sorted_set(&mut self) -> Result<ZSet> {
        self.scan("ZSCAN", |this, zset: &mut ZSet, piece| {
            for (member, score) in pairs(piece) {
                let score = String::from_utf8_lossy(score).parse().map_err(|_| this.source.refusal_error(score))?;
                zset.insert(member, score, &this.limits);
            }
            Ok(())
        })
    }

    fn hash(&mut self) -> Result<Hash> {
        self.scan("HSCAN", |this, hash: &mut Hash, piece| {
            if piece.is_empty() {
                return Ok(());
            }

            let count = pairs(piece).len().to_string();
            let words = [b"FIELDS", count.as_bytes()].into_iter().chain(pairs(piece).map(|(field, _)| field));
            let deadlines = this.query("HPEXPIRETIME", &Vec::from_iter(words), "")?;
            for ((field, value), deadline) in
                pairs(piece).zip(items(&deadlines)).filter(|(_, it)| **it != Value::Integer(-2))
            {
                hash.insert(field, value, UnixTime::ZERO, &this.limits);
                number(deadline)
                    .map(UnixTime::from_ms)
                    .inspect(|deadline| _ = hash.set_deadline(field, *deadline, UnixTime::ZERO));
            }
            Ok(())
        })
    }

    /// Visits the rows of XRANGE or XPENDING up to the id `last`.
    fn rows(&mut self, command: &str, group: &[&[u8]], last: Id, mut visit: impl FnMut(Id, &Value)) -> Result<()> {
        let mut next = Some(Id::MIN);
        let keyword = if group.is_empty() { "COUNT" } else { "" };
        while let Some(from) = next {
            let range = format!("{}-{} {}-{}", from.ms, from.seq, last.ms, last.seq);
            let piece = self.piece(command, group, |count| format!("{range} {keyword} {count}"))?;
            items(&piece).iter().for_each(|row| visit(id(item(row, 0)), row));
            next = items(&piece).last().and_then(|row| id(item(row, 0)).next());
        }
        Ok(())
    }

    /// When a group's pending entries were delivered, if one reply can hold that. XPENDING only allows an estimate.
    fn delivery_times(&mut self, name: &[u8], pending: u64) -> Result<BTreeMap<Id, UnixTime>> {
        let info = match self.query("XINFO STREAM", &[], &format!("FULL COUNT {}", pending.max(1))) {
            Err(error) if error.to_string().contains(REPLY_TOO_LARGE) => Value::Null,
            info => info?,
        };
        let groups = items(field(&info, "groups")).iter().filter(|group| bytes(field(group, "name")) == name);
        let rows = groups.flat_map(|group| items(field(group, "pending")));
        Ok(rows.filter_map(|row| Some((id(item(row, 0)), UnixTime::from_ms(number(item(row, 2))?)))).collect())
    }

    /// Reads the groups first, so that none has passed an entry that the result lacks.
    fn stream(&mut self) -> Result<Stream> {
        let mut stream = Stream::default();
        let limit = self.limits.stream_node_limit();
        let time_of = |idle: &Value| number(idle).map(|idle_ms| clock::unix_time().saturating_sub(idle_ms));

        for info in items(&self.query("XINFO GROUPS", &[], "")?) {
            let name = bytes(field(info, "name"));
            let mut group = Group::new(id(field(info, "last-delivered-id")), number(field(info, "entries-read")));
            for info in items(&self.query("XINFO CONSUMERS", &[name], "")?) {
                let (key, _) = group.find_or_add_consumer(
                    bytes(field(info, "name")),
                    time_of(field(info, "idle")).unwrap_or(UnixTime::ZERO),
                );
                group.consumer_mut(key).into_iter().for_each(|it| it.active_at = time_of(field(info, "inactive")));
            }

            let exact_times = self.delivery_times(name, number(field(info, "pending")).unwrap_or(0))?;
            self.rows("XPENDING", &[name], Id::MAX, |id, row| {
                let delivered_at = exact_times.get(&id).copied().or(time_of(item(row, 2))).unwrap_or(UnixTime::ZERO);
                let deliveries = number(item(row, 3)).unwrap_or(1);
                let owner = bytes(item(row, 1));
                let consumer =
                    group.find_consumer(owner).unwrap_or_else(|| group.find_or_add_consumer(owner, delivered_at).0);
                group.assign_pending(id, PendingEntry { consumer, delivered_at, deliveries });
            })?;

            _ = stream.add_group(name, group);
        }

        let info = self.query("XINFO STREAM", &[], "")?;
        let log = &mut stream.log;
        let last = id(field(&info, "last-generated-id"));
        self.count = 1;
        self.rows("XRANGE", &[], last, |id, row| log.append(id, pairs(items(item(row, 1))), limit))?;
        log.last_id = last;
        log.max_removed_id = id(field(&info, "max-deleted-entry-id"));
        log.added = number(field(&info, "entries-added")).unwrap_or(0).max(log.len() as u64);
        Ok(stream)
    }
}

fn bytes(value: &Value) -> &[u8] {
    value.as_bytes().unwrap_or_default()
}

/// `None` for null, and for a negative number.
fn number(value: &Value) -> Option<u64> {
    if let Value::Integer(number) = value { u64::try_from(*number).ok() } else { None }
}

fn id(value: &Value) -> Id {
    Id::parse(bytes(value), 0).unwrap_or(Id::MAX)
}

fn items(array: &Value) -> &[Value] {
    if let Value::Array(items) = array { items } else { &[] }
}

fn item(array: &Value, index: usize) -> &Value {
    items(array).get(index).unwrap_or(&Value::Null)
}

fn field<'v>(map: &'v Value, name: &str) -> &'v Value {
    items(map).chunks_exact(2).find(|pair| bytes(&pair[0]) == name.as_bytes()).map_or(&Value::Null, |pair| &pair[1])
}

fn pairs(items: &[Value]) -> impl ExactSizeIterator<Item = (&[u8], &[u8])> + Clone {
    items.chunks_exact(2).map(|pair| (bytes(&pair[0]), bytes(&pair[1])))
}

fn size(value: &Value) -> usize {
    bytes(value).len() + items(value).iter().map(size).sum::<usize>()
}
