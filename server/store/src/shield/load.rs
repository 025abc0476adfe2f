//! The shield's memory of one key for a few seconds: the client that loads it, and reads that may be outdated.
//!
//! ```text
//!              GET: nil, lease                SET
//!   (nothing) ────────────────► being loaded ─────► loaded
//!       ▲                          │    │ DEL, or a SET over a value
//!       └──── LEASE has passed ────┘    └─► loads that began before may carry the old value: their SETs are in doubt
//! ```
//! A SET does not say whether it comes from a client that loads or from one that has changed the origin. So the store
//! looks at its own replies. It has a load to wait for once it has returned nil, and the first SET afterwards ends that
//! load. Any other SET counts as a change. A value is in doubt if a load that began before the last change may
//! still have been under way.
//!
//! All functions are transitions of this state. They get the time as an argument.

use bitflags::bitflags;

use super::rules::Options;

/// Writers that delete a key shortly before they commit: a load that begins this long after the deletion may still read
/// the old value.
pub const SKEW_MS: u32 = 100;

/// The low 32 bits of a Unix time in ms. A [`Load`] is forgotten long before they repeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment(u32);

impl Moment {
    const NEVER: Self = Self(0);

    /// The moment at a Unix time in ms.
    #[must_use]
    pub fn at(unix_ms: u64) -> Self {
        Self((unix_ms as u32).max(1))
    }

    /// The time since this moment. `None` for never. A moment that is still to come counts as now.
    fn age_ms(self, now: Self) -> Option<u32> {
        (self != Self::NEVER).then(|| now.0.wrapping_sub(self.0).cast_signed().max(0).cast_unsigned())
    }

    /// The part of `window_ms` after this moment that is still left.
    pub(super) fn left_ms(self, window_ms: u32, now: Self) -> u32 {
        self.age_ms(now).map_or(0, |age_ms| window_ms.saturating_sub(age_ms))
    }

    /// The time from `earlier` to this moment. 0 if it was later.
    pub(super) fn since_ms(self, earlier: Self) -> u32 {
        earlier.age_ms(self).unwrap_or(0)
    }

    /// Whether `now` is less than `window_ms` later.
    pub(super) fn is_within(self, window_ms: u32, now: Self) -> bool {
        self.left_ms(window_ms, now) > 0
    }

    /// Whether this moment is later than another.
    pub(super) fn is_after(self, other: Self) -> bool {
        self != Self::NEVER && (other == Self::NEVER || self.0.wrapping_sub(other.0).cast_signed() > 0)
    }

    fn later(self, other: Self) -> Self {
        if other.is_after(self) { other } else { self }
    }

    fn earlier(self, other: Self) -> Self {
        if self.is_after(other) { other } else { self }
    }

    /// The moment that many ms later.
    pub(crate) fn after_ms(self, ms: u32) -> Self {
        Self(self.0.wrapping_add(ms).max(1))
    }
}

bitflags! {
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    struct Marks: u8 {
        /// A lease was given, and no value has arrived since.
        const LEASED = 1;
        /// The lease has a token, and only FILL ends it as a load.
        const TOKEN = 1 << 1;
        /// The key has changed since, so the token is void.
        const VOID = 1 << 2;
        /// The holder of the lease has asked a second time.
        const ASKED_TWICE = 1 << 3;
        /// The lease before brought no value.
        const FRUITLESS = 1 << 4;
        /// A SET has arrived since the last nil. A further one is not the end of that load.
        const SPENT = 1 << 5;
        /// The origin has no value. `holder` is the moment until which this holds.
        const ABSENT = 1 << 6;
        /// A second look was another load: the clients share their connection. There are no second looks any more.
        const SHARED = 1 << 7;
    }
}

/// The memory of one key: 24 bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    /// When the last lease was given.
    leased: Moment,
    /// When nil was last returned to a client that may load and SET. For a client that waits: the end of its wait.
    nil: Moment,
    /// The last nil whose load may have read a value from before the last change.
    old_nil: Moment,
    /// When the key was last deleted or overwritten.
    changed: Moment,
    /// The client that holds the lease: see [`Reader::id`].
    holder: u32,
    marks: Marks,
    /// Tells leases of the same key apart.
    serial: u8,
}

/// The value that a read has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// None.
    Nothing,
    /// One that is near its end.
    Due,
}

/// The client that reads a key.
#[derive(Clone, Copy, Debug)]
pub struct Reader {
    /// The client's connection. 0: unknown.
    pub id: u32,
    /// How long the client waits for the value (ms). 0: not at all.
    pub wait_ms: u32,
    /// Whether the client uses FETCH, and so proves with a token that its load is recent.
    pub has_token: bool,
}

/// The reply to a read of a key that is missing or due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The value, which is still valid.
    Value,
    /// Nil, and the lease: this client is the one that loads.
    Lease,
    /// Nil without a lease.
    Nil,
    /// None yet: the client waits for the value for this time in ms.
    Wait(u32),
    /// The origin has no value. The client need not ask it again for this time in ms.
    Absent(u32),
}

/// The meaning of a SET.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fill {
    /// For how long a load may still bring an outdated value. 0: the new value is certain.
    pub doubt_ms: u32,
    /// The lease that it ends.
    pub lease: Option<Moment>,
}

impl Load {
    /// Whether a client is loading the key.
    #[must_use]
    pub fn is_leased(&self, lease_ms: u32, now: Moment) -> bool {
        self.marks.contains(Marks::LEASED) && self.leased.is_within(lease_ms, now)
    }

    /// Whether the next SET is that of a client that has loaded the key.
    #[must_use]
    pub fn is_expected(&self, lease_ms: u32, now: Moment) -> bool {
        !self.marks.contains(Marks::SPENT) && self.may_be_loading(lease_ms, now)
    }

    /// Whether a client has got nil so recently that its SET may still come.
    #[must_use]
    pub fn may_be_loading(&self, lease_ms: u32, now: Moment) -> bool {
        self.nil.is_within(lease_ms, now)
    }

    /// Whether the origin is known to have no value.
    #[must_use]
    pub fn is_absent(&self, now: Moment) -> bool {
        self.marks.contains(Marks::ABSENT) && Moment(self.holder).is_after(now)
    }

    /// Decides what a read returns. `may_load` is called only if the client would get the lease, and says whether the
    /// origin bears one more load.
    pub fn read(
        &mut self,
        found: Found,
        reader: Reader,
        options: &Options,
        now: Moment,
        may_load: impl FnOnce() -> bool,
    ) -> Verdict {
        if reader.has_token && self.is_absent(now) {
            return Verdict::Absent(self.holder.wrapping_sub(now.0));
        }
        if self.is_leased(options.lease_ms, now) {
            if self.is_second_look(reader) {
                self.marks |= Marks::ASKED_TWICE;
                self.note_nil(now, now);
                return Verdict::Nil;
            }
        } else if may_load() {
            self.give_lease(reader, options.lease_ms, now);
            return Verdict::Lease;
        }
        if found == Found::Due {
            return Verdict::Value;
        }
        let wait_ms = match reader.wait_ms {
            _ if self.marks.contains(Marks::FRUITLESS) => 0,
            // It will ask again, and gets the lease then if that has brought nothing.
            wait_ms if reader.has_token && self.is_leased(options.lease_ms, now) => {
                wait_ms.min(self.leased.left_ms(options.lease_ms, now))
            }
            wait_ms => wait_ms,
        };
        if !reader.has_token {
            self.note_nil(now.after_ms(wait_ms), now);
        }
        if wait_ms == 0 { Verdict::Nil } else { Verdict::Wait(wait_ms) }
    }

    /// Some libraries look twice before they load (Spring). So the holder of a lease gets nil once more.
    fn is_second_look(&self, reader: Reader) -> bool {
        reader.id != 0
            && reader.id == self.holder
            && !self.marks.intersects(Marks::ASKED_TWICE | Marks::TOKEN | Marks::SHARED)
    }

    fn give_lease(&mut self, reader: Reader, lease_ms: u32, now: Moment) {
        // As long as a key is read without ever being filled, nobody waits for it.
        let is_fruitless = self.marks.contains(Marks::LEASED) && self.leased.is_within(lease_ms.saturating_mul(2), now);
        self.marks = (self.marks & (Marks::SPENT | Marks::SHARED)) | Marks::LEASED;
        if is_fruitless {
            // The holder may have needed its second look after all.
            self.marks = (self.marks - Marks::SHARED) | Marks::FRUITLESS;
        }
        self.marks.set(Marks::TOKEN, reader.has_token);
        self.leased = now;
        self.holder = reader.id;
        self.serial = self.serial.wrapping_add(1);
        if !reader.has_token {
            self.note_nil(now, now);
        }
    }

    /// Ends the lease of a client without a token. Returns when it was given. A client that uses tokens may have read the
    /// key before, and then it has this lease itself.
    pub fn take_plain_lease(&mut self) -> Option<Moment> {
        let is_plain = self.marks.contains(Marks::LEASED) && !self.marks.contains(Marks::TOKEN);
        is_plain.then(|| {
            self.marks -= Marks::LEASED;
            self.leased
        })
    }

    /// Records a nil, after which the client may load the key and SET it. `until` is the end of the client's wait.
    pub fn note_nil(&mut self, until: Moment, now: Moment) {
        self.nil = self.nil.later(until);
        self.marks -= Marks::SPENT;
        if self.changed.is_within(SKEW_MS, now) {
            self.old_nil = self.old_nil.later(until);
        }
    }

    /// Records that the key was deleted or changed. Loads that are under way may carry the old value.
    pub fn note_change(&mut self, now: Moment) {
        self.old_nil = self.nil;
        self.changed = now;
        self.marks -= Marks::ABSENT;
        self.marks |= Marks::VOID;
    }

    /// Records a SET. `is_same`: the key had this value before.
    pub fn fill(&mut self, is_same: bool, options: &Options, now: Moment) -> Fill {
        let lease_ms = options.lease_ms;
        // Clients that were waiting get the value. They do not load.
        self.nil = self.nil.earlier(now);
        self.old_nil = self.old_nil.earlier(now);
        let is_expected = self.is_expected(lease_ms, now);
        let mut doubt_ms = self.old_nil.left_ms(lease_ms, now).max(self.changed.left_ms(SKEW_MS, now));
        if self.marks.contains(Marks::SPENT) && !is_same {
            // One load, two SETs: one of them may be a change, and nothing says which.
            doubt_ms = doubt_ms.max(self.nil.left_ms(lease_ms, now));
        }
        if self.marks.contains(Marks::SPENT | Marks::ASKED_TWICE) && self.may_be_loading(lease_ms, now) {
            self.marks |= Marks::SHARED;
        }
        if !is_expected && !is_same {
            self.note_change(now);
        }
        Fill { doubt_ms, lease: self.end_lease() }
    }

    /// Records a FILL with a valid token. The load began after the last change, so only a writer that deletes before it
    /// commits can have outrun it.
    pub fn fill_with_token(&mut self, options: &Options, now: Moment) -> Fill {
        let is_early = self.changed.is_within(SKEW_MS, self.leased);
        let doubt_ms = if is_early { self.leased.left_ms(options.lease_ms, now).max(1) } else { 0 };
        Fill { doubt_ms, lease: self.end_lease() }
    }

    /// Records until when the origin has no value for the key.
    pub fn note_absent(&mut self, until: Moment) -> Option<Moment> {
        let lease = self.end_lease();
        self.marks |= Marks::ABSENT;
        self.holder = until.0;
        lease
    }

    /// Ends the lease, because its load has ended. Returns when it was given.
    pub fn end_lease(&mut self) -> Option<Moment> {
        let lease = self.marks.contains(Marks::LEASED).then_some(self.leased);
        self.marks = (self.marks - (Marks::LEASED | Marks::TOKEN | Marks::FRUITLESS | Marks::ABSENT)) | Marks::SPENT;
        lease
    }

    /// The lease that a token belongs to. `None`: the present lease has none.
    #[must_use]
    pub fn ticket(&self) -> Option<[u8; 5]> {
        let [a, b, c, d] = self.leased.0.to_le_bytes();
        self.marks.contains(Marks::LEASED | Marks::TOKEN).then_some([a, b, c, d, self.serial])
    }

    /// Whether the key has changed since the lease was given.
    #[must_use]
    pub fn is_void(&self) -> bool {
        self.marks.contains(Marks::VOID)
    }

    /// Whether the state still matters. Loads that it knows of end within `kept_ms`.
    #[must_use]
    pub fn is_recent(&self, kept_ms: u32, now: Moment) -> bool {
        self.nil.is_within(kept_ms, now) || self.leased.is_within(kept_ms, now) || self.changed.is_within(SKEW_MS, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPTIONS: Options =
        Options { early_ms: 10_000, wait_ms: 500, lease_ms: 3000, doubt_ms: 1000, loads_max: 0, jitter_percent: 0 };

    fn at(ms: u64) -> Moment {
        Moment::at(1_700_000_000_000 + ms)
    }

    /// A client reads the missing key.
    fn read(load: &mut Load, id: u32, ms: u64) -> Verdict {
        load.read(Found::Nothing, Reader { id, wait_ms: 500, has_token: false }, &OPTIONS, at(ms), || true)
    }

    fn set(load: &mut Load, ms: u64) -> u32 {
        load.fill(false, &OPTIONS, at(ms)).doubt_ms
    }

    #[test]
    fn moment_before_the_low_bits_start_again_is_earlier() {
        let (before, after) = (Moment::at((7 << 32) - 10), Moment::at((7 << 32) + 20));
        assert!(after.is_after(before) && !before.is_after(after));
        assert_eq!((after.since_ms(before), before.since_ms(after)), (30, 0));
        assert!(!Moment::NEVER.is_within(u32::MAX, after) && after.is_after(Moment::NEVER));
    }

    #[test]
    fn limit_on_loads_lets_a_client_wait_without_a_lease() {
        let mut load = Load::default();
        let reader = Reader { id: 1, wait_ms: 500, has_token: false };
        assert_eq!(load.read(Found::Nothing, reader, &OPTIONS, at(0), || false), Verdict::Wait(500));
        assert_eq!(load.read(Found::Due, reader, &OPTIONS, at(0), || false), Verdict::Value);
        assert!(!load.is_leased(OPTIONS.lease_ms, at(0)));
        assert_eq!(read(&mut load, 1, 1), Verdict::Lease);
    }

    #[test]
    fn one_load_makes_one_set_certain() {
        let mut load = Load::default();
        assert_eq!(read(&mut load, 1, 0), Verdict::Lease);
        assert_eq!(set(&mut load, 50), 0);
        assert_eq!(set(&mut load, 1000), 2000, "either is from a client that has changed the origin");
        assert_eq!(set(&mut load, 3000), 0);
    }

    #[test]
    fn set_of_the_same_value_is_no_change() {
        let mut load = Load::default();
        assert_eq!(read(&mut load, 1, 0), Verdict::Lease);
        assert_eq!(set(&mut load, 50), 0);
        assert_eq!(load.fill(true, &OPTIONS, at(60)).doubt_ms, 0);
    }

    #[test]
    fn load_that_begins_right_after_a_deletion_may_be_too_early() {
        for (begins_ms, is_certain) in [(SKEW_MS - 1, false), (SKEW_MS, true)] {
            let mut load = Load::default();
            load.note_change(at(0));
            assert_eq!(read(&mut load, 1, begins_ms.into()), Verdict::Lease);
            assert_eq!(set(&mut load, 500) == 0, is_certain, "{begins_ms}");
        }
    }

    #[test]
    fn client_that_waited_in_vain_counts_as_loading_from_then_on() {
        let mut load = Load::default();
        assert_eq!(read(&mut load, 1, 0), Verdict::Lease);
        assert_eq!(read(&mut load, 2, 2400), Verdict::Wait(500));
        load.note_change(at(2800));
        assert!(set(&mut load, 5800) > 0, "the second client loads since 2900 at the latest");
    }
}
