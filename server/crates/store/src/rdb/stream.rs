//! Streams in the format of Redis.
//!
//! ```text
//! nodes: [ first id (16 bytes) · listpack ]
//! number of entries · last id · first id · highest removed id · number of added entries
//! groups: [ name · last id · entries read · pending: [ id · delivered · deliveries ]
//!                                         · consumers: [ name · seen · active · pending: [ id ] ] ]
//! ```
//! The first version had neither the last three numbers of the second line nor the entries read, the second one no
//! active time. A node's listpack begins with the fields of most of its entries. Entries that were removed stay there:
//!
//! ```text
//! entries · removed entries · n · field × n · 0
//! flags · ms · seq · [ n · field value × n | value × n ] · number of items of this entry
//! ```

use std::collections::BTreeMap;

use rondache_protocol::time::UnixTime;

use super::{
    encode,
    input::Input,
    kind,
    listpack::{Items, ListpackBuilder},
    reader::Malformed,
};
use crate::types::{
    limits::ChunkLimit,
    stream::{CellBuf, FieldNames, Group, Id, Node, PendingEntry, Stream},
};

/// The flags of an entry.
const FLAG_REMOVED: i64 = 1;
const FLAG_SHARES_FIELDS: i64 = 1 << 1;

/// Stands for an unknown number of read entries.
const ENTRIES_READ_UNKNOWN: u64 = u64::MAX;
/// The active time of a consumer that never got an entry.
const NEVER_ACTIVE: i64 = -1;

/// Appends the stream's nodes, metadata and consumer groups.
pub(super) fn encode(out: &mut Vec<u8>, stream: &Stream) {
    encode::len(out, stream.log.nodes().len());
    stream.log.nodes().for_each(|node| put_node(out, node));
    put_metadata_and_groups(out, stream);
}

pub(super) fn put_node(out: &mut Vec<u8>, node: &Node) {
    encode::len(out, size_of::<Id>());
    out.extend_from_slice(&id_bytes(node.base_id()));
    let listpack = encode_node(node);
    encode::len(out, listpack.len());
    out.extend_from_slice(&listpack);
}

/// Appends the stream's metadata and consumer groups, which follow its nodes.
pub(super) fn put_metadata_and_groups(out: &mut Vec<u8>, stream: &Stream) {
    let log = &stream.log;
    encode::len(out, log.len());
    for id in [log.last_id, log.first_entry_id().unwrap_or(Id::MIN), log.max_removed_id] {
        encode_id(out, id);
    }
    encode::number(out, log.added);
    encode::len(out, stream.groups().len());
    for (name, group) in stream.groups() {
        encode::byte_string(out, name);
        encode_group(out, group);
    }
}

fn encode_node(node: &Node) -> Vec<u8> {
    let mut listpack = ListpackBuilder::default();
    listpack.push_integer(node.len() as i64);
    listpack.push_integer(0);
    listpack.push_integer(node.fields().len() as i64);
    node.fields().iter().for_each(|field| listpack.push(field));
    listpack.push_integer(0);

    for entry in node.iter() {
        let shares_fields = entry.has_shared_fields();
        let begin = listpack.len();
        listpack.push_integer(if shares_fields { FLAG_SHARES_FIELDS } else { 0 });
        // As in Redis, the differences may wrap around.
        listpack.push_integer(entry.id.ms.wrapping_sub(node.base_id().ms) as i64);
        listpack.push_integer(entry.id.seq.wrapping_sub(node.base_id().seq) as i64);

        if !shares_fields {
            listpack.push_integer(entry.len() as i64);
        }
        for (field, value) in entry.pairs() {
            if !shares_fields {
                listpack.push(field);
            }
            listpack.push(value);
        }
        listpack.push_integer((listpack.len() - begin) as i64);
    }

    listpack.finish()
}

fn encode_group(out: &mut Vec<u8>, group: &Group) {
    encode_id(out, group.last_id);
    encode::number(out, group.entries_read.unwrap_or(ENTRIES_READ_UNKNOWN));

    encode::len(out, group.pending_len());
    for (id, pending) in group.pending_from(Id::MIN) {
        out.extend_from_slice(&id_bytes(id));
        out.extend_from_slice(&pending.delivered_at.to_le_bytes());
        encode::number(out, pending.deliveries);
    }

    encode::len(out, group.consumers_len());
    for consumer in group.consumers() {
        encode::byte_string(out, consumer.name());
        out.extend_from_slice(&consumer.seen_at.to_le_bytes());
        let active_at = consumer.active_at.map_or(NEVER_ACTIVE, |active_at| active_at.as_ms() as i64);
        out.extend_from_slice(&active_at.to_le_bytes());
        encode::len(out, consumer.pending_len());
        consumer.pending_from(Id::MIN).for_each(|id| out.extend_from_slice(&id_bytes(id)));
    }
}

fn encode_id(out: &mut Vec<u8>, id: Id) {
    encode::number(out, id.ms);
    encode::number(out, id.seq);
}

fn id_bytes(id: Id) -> [u8; size_of::<Id>()] {
    (u128::from(id.ms) << 64 | u128::from(id.seq)).to_be_bytes()
}

/// Decodes a stream in any of its five RDB types.
pub(super) fn decode(input: &mut Input<'_>, kind: u8, limit: ChunkLimit) -> Result<Stream, Malformed> {
    let mut stream = Stream::default();
    let mut cells = CellBuf::default();
    for _ in 0..input.read_count()? {
        let base = <[u8; size_of::<Id>()]>::try_from(&*input.read_string()?).map_err(|_| Malformed)?;
        decode_node(&input.read_string()?, id_from_bytes(base), &mut stream, &mut cells, limit)?;
    }

    let log = &mut stream.log;
    let len = input.read_count()?;
    let last_id = decode_id(input)?;
    if len != log.len() || last_id < log.last_id {
        return Err(Malformed);
    }

    log.last_id = last_id;
    log.added = len as u64;
    if kind != kind::STREAM {
        // Skip the first id: it can be derived from the entries.
        decode_id(input)?;
        log.max_removed_id = decode_id(input)?;
        log.added = input.read_number()?.min(i64::MAX as u64);
        if log.added < len as u64 || log.max_removed_id > last_id {
            return Err(Malformed);
        }
    }

    for _ in 0..input.read_count()? {
        let name = input.read_string()?.into_owned();
        let group = decode_group(input, kind, &stream)?;
        if !stream.add_group(&name, group) {
            return Err(Malformed);
        }
    }

    if kind >= kind::STREAM_4 {
        skip_idempotency_state(input)?;
    }
    Ok(stream)
}

/// Skips the ids by which XADD's option IDMP detects repeated entries. That option does not exist here.
fn skip_idempotency_state(input: &mut Input<'_>) -> Result<(), Malformed> {
    // Two limits come first, and two counters last.
    input.skip_numbers(2)?;
    for _ in 0..input.read_count()? {
        input.read_string()?;
        for _ in 0..input.read_count()? {
            input.read_string()?;
            decode_id(input)?;
        }
    }
    input.skip_numbers(2)
}

fn decode_node(
    bytes: &[u8],
    base: Id,
    stream: &mut Stream,
    cells: &mut CellBuf,
    limit: ChunkLimit,
) -> Result<(), Malformed> {
    let mut items = Items::new(bytes)?;
    let entries = items.next_count()?;
    let removed = items.next_count()?;
    let fields_len = items.next_count()?;

    cells.clear();
    for _ in 0..fields_len {
        cells.push_name(items.next_required()?.as_bytes(&mut itoa::Buffer::new()));
    }
    if items.next_integer()? != 0 || fields_len == 0 {
        return Err(Malformed);
    }

    let mut fields = stream.log.intern_field_names(FieldNames::from_cells(cells, fields_len));
    let mut kept = 0;
    for _ in 0..entries.checked_add(removed).ok_or(Malformed)? {
        let flags = items.next_integer()?;
        let ms = base.ms.wrapping_add(items.next_integer()? as u64);
        let id = Id { ms, seq: base.seq.wrapping_add(items.next_integer()? as u64) };
        let own = if flags & FLAG_SHARES_FIELDS == 0 { items.next_count()? } else { 0 };
        if flags & FLAG_SHARES_FIELDS == 0 && own == 0 {
            return Err(Malformed);
        }

        cells.clear();
        for _ in 0..own {
            cells.push_name(items.next_required()?.as_bytes(&mut itoa::Buffer::new()));
            cells.push_value(items.next_required()?.as_bytes(&mut itoa::Buffer::new()));
        }
        let shared = if own == 0 { fields_len } else { 0 };
        for _ in 0..shared {
            cells.push_value(items.next_required()?.as_bytes(&mut itoa::Buffer::new()));
        }

        // Skip the entry's item count, which is needed only for reading backwards.
        items.next_integer()?;
        if flags & FLAG_REMOVED == 0 {
            kept += 1;
            if !stream.log.append_encoded(id, &mut fields, own, cells, limit) {
                return Err(Malformed);
            }
        }
    }

    if kept == entries && items.next()?.is_none() { Ok(()) } else { Err(Malformed) }
}

fn decode_group(input: &mut Input<'_>, kind: u8, stream: &Stream) -> Result<Group, Malformed> {
    let last_id = decode_id(input)?;
    let entries_read = match kind {
        kind::STREAM => stream.log.entries_added_up_to(last_id),
        _ => Some(input.read_number()?).filter(|read| *read != ENTRIES_READ_UNKNOWN),
    };
    let mut group = Group::new(last_id, entries_read);

    // The pending entries come without their consumers. Each consumer lists its ids further on.
    let mut pending = BTreeMap::new();
    for _ in 0..input.read_count()? {
        let id = id_from_bytes(input.read_array()?);
        let delivered_at = decode_time(input)?;
        let deliveries = input.read_number()?;
        if pending.insert(id, (delivered_at, deliveries)).is_some() {
            return Err(Malformed);
        }
    }

    for _ in 0..input.read_count()? {
        let name = input.read_string()?.into_owned();
        let seen_at = decode_time(input)?;
        let active_at = match kind {
            kind::STREAM_3.. => input.read_time()?,
            _ => Some(seen_at),
        };

        let consumer = group.create_consumer(&name, seen_at).ok_or(Malformed)?;
        if let Some(created) = group.consumer_mut(consumer) {
            created.active_at = active_at;
        }

        for _ in 0..input.read_count()? {
            let id = id_from_bytes(input.read_array()?);
            let (delivered_at, deliveries) = pending.remove(&id).ok_or(Malformed)?;
            group.assign_pending(id, PendingEntry { consumer, delivered_at, deliveries });
        }
    }

    // XNACK has released these pending entries. Redis shows them with an empty consumer name, and any consumer may
    // claim them.
    for _ in 0..if kind >= kind::STREAM_5 { input.read_count()? } else { 0 } {
        let id = id_from_bytes(input.read_array()?);
        let (delivered_at, deliveries) = pending.remove(&id).ok_or(Malformed)?;
        let (consumer, _) = group.find_or_add_consumer(b"", UnixTime::ZERO);
        group.assign_pending(id, PendingEntry { consumer, delivered_at, deliveries });
    }

    if pending.is_empty() { Ok(group) } else { Err(Malformed) }
}

fn decode_id(input: &mut Input<'_>) -> Result<Id, Malformed> {
    Ok(Id { ms: input.read_number()?, seq: input.read_number()? })
}

fn id_from_bytes(bytes: [u8; size_of::<Id>()]) -> Id {
    let id = u128::from_be_bytes(bytes);
    Id { ms: (id >> 64) as u64, seq: id as u64 }
}

/// A Unix time in ms. One before 1970 counts as 0.
fn decode_time(input: &mut Input<'_>) -> Result<UnixTime, Malformed> {
    Ok(input.read_time()?.unwrap_or(UnixTime::ZERO))
}
