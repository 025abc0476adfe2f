//! The conventions by which a node recognises the Rust client's tables. Only its statistics and forecast use them.

use crate::time::UnixTime;

/// GET, spelled so that a node counts no miss. Many callers of a table may miss a key, but only the one with the token
/// loads it. Command names ignore case, so all other servers and versions run an ordinary GET.
pub const QUIET_GET: &str = "gET";
/// The same for FETCH. Making a tag's stamp is no load from the origin.
pub const QUIET_FETCH: &str = "fETCH";

/// The first bytes of a table's stored value.
pub const VALUE_MAGIC: &[u8] = b"\xc7U";

const LOADED_AT_OFFSET: usize = 17;
const FRESH_UNTIL_OFFSET: usize = 25;

/// The TTL of a table's value. Its key lasts longer, so that the value can be served while loads fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Freshness {
    /// When the value was loaded.
    pub from: UnixTime,
    /// From this time on, a read causes a load.
    pub until: UnixTime,
}

impl Freshness {
    /// How many of a value's first bytes [`Freshness::of`] needs.
    pub const HEAD_LEN: usize = FRESH_UNTIL_OFFSET + size_of::<u64>();

    /// Reads the times of the newest version in a stored value. `None`: no table has written it.
    #[must_use]
    pub fn of(head: &[u8]) -> Option<Self> {
        let time_at = |offset: usize| Some(UnixTime::from_le_bytes(*head.get(offset..)?.first_chunk()?));
        let times = Self { from: time_at(LOADED_AT_OFFSET)?, until: time_at(FRESH_UNTIL_OFFSET)? };

        head.starts_with(VALUE_MAGIC).then_some(times)
    }

    /// The length of the TTL.
    #[must_use]
    pub fn ttl_ms(self) -> u32 {
        u32::try_from(self.until.ms_since(self.from)).unwrap_or(u32::MAX)
    }
}

/// Whether a key and its value have the form of a tag and its stamp.
#[must_use]
pub fn is_stamp(key: &[u8], value: &[u8]) -> bool {
    value.len() == 16 && value.iter().all(u8::is_ascii_hexdigit) && key.windows(4).any(|part| part == b"tag:")
}
