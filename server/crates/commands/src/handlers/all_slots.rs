//! One node's part of a keyspace-wide command, such as KEYS. The entry node names the slots, and the reply says which
//! were covered:
//!
//! | command | reply to the entry node |
//! |---|---|
//! | a read | the mask as a string, and then the ordinary reply |
//! | FLUSHDB, FLUSHALL | the mask as a string |
//! | INVALIDATE | one string: the mask, and the number of deleted keys in eight bytes |

use rondache_protocol::resp::value::split_first_reply;
use rondache_request::encode::parse_reply_header;
use rondache_store::slots::SlotMask;

use super::ctx::Ctx;

impl Ctx<'_, '_> {
    /// The slots for which the entry node wants a command such as KEYS to run. `None`: all slots of this node.
    pub(crate) fn slots_requested_by_entry_node(&self) -> Option<SlotMask> {
        SlotMask::from_bytes(&self.session.remote.preface.as_ref()?.slots)
    }

    /// Runs a read such as KEYS on the slots that the entry node has requested. Prepends a mask of the slots actually
    /// covered to the reply, so that the entry node can ask again for those that have moved.
    pub(crate) fn read_and_report_covered_slots(&mut self, read: impl FnOnce(&mut Self, Option<&mut SlotMask>)) {
        let Some(mut slots) = self.slots_requested_by_entry_node() else { return read(self, None) };
        self.reply.bulk(slots.as_bytes());
        let end = self.reply.len().saturating_sub("\r\n".len());
        read(self, Some(&mut slots));
        if !self.reply.is_truncated() {
            self.reply.buf()[end - SlotMask::BYTES..end].copy_from_slice(slots.as_bytes());
        }
    }
}

/// Splits one node's reply into the slots that it covered and the rest: a read's ordinary reply, or the number of
/// deleted keys. Returns `None` for an error.
pub fn split_covered_slots_from_reply(part: &[u8], is_flush: bool) -> Option<(SlotMask, &[u8])> {
    let (string, reply) = part.starts_with(b"$").then(|| split_first_reply(part))??;
    let bytes = parse_reply_header(string)?.1.strip_suffix(b"\r\n")?;
    let slots = SlotMask::from_bytes(bytes).filter(|_| is_flush || !reply.is_empty())?;
    Some((slots, if is_flush { &bytes[SlotMask::BYTES..] } else { reply }))
}
