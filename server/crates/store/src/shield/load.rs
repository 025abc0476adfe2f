//! The load record that the shield keeps about one key for a few seconds: the client that loads it, and reads that may
//! be outdated.
//!
//! ```text
//!              GET: nil, lease                SET
//!   (nothing) ────────────────► being loaded ─────► loaded
//!       ▲                          │    │ DEL, or a SET over a value
//!       └──── LEASE has passed ────┘    └─► loads that began before may carry the stale value: their SETs are in doubt
//! ```
//! A SET does not say whether it comes from a client that loads or from one that has changed the origin. So the store
//! looks at its own replies. It has a load to wait for once it has returned nil, and the first SET afterwards ends that
//! load. Any other SET is taken as a sign that the origin has changed. A value is in doubt if a load that began before
//! the last change, or within `LAG` after it, may still have been under way.
//!
//! All functions are transitions of this state. They get the time as an argument.

use bitflags::bitflags;
pub(crate) use rondache_common::shield::load::DELETE_TO_COMMIT_GRACE_MS;
pub use rondache_common::shield::load::{Lease, WrappingTime};

use super::rules::{LEASE_MS_MAX, RuleTimes};

/// A client that has just seen a key, as with EXISTS, expects its GET to return a value. So for this time no GET of the
/// key returns nil to trigger a reload. That holds for all connections, because a pool may send the GET on another one.
pub const EXISTENCE_SHOWN_GRACE_MS: u32 = 500;

/// How long a read waits for the value if its own connection holds the lease, and no other connection has asked for the
/// key (ms). It is short, because a lone client would be waiting for itself. With a connection pool, another connection
/// asks within this time, and the normal `WAIT` applies.
pub const OWN_LEASE_WAIT_MS: u32 = 25;

bitflags! {
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    struct LoadFlags: u16 {
        /// A lease was given, and no value has arrived since.
        const LEASED = 1;
        /// The lease was granted by FETCH and has a token. Only FILL completes its load.
        const TOKEN = 1 << 1;
        /// Another connection than the holder's has asked for the key during the lease.
        const CONTENDED = 1 << 2;
        /// The lease holder has read the key a second time, and got nil again.
        const ASKED_TWICE = 1 << 3;
        /// A load has ended since the key's last miss: a value was written, or the lease was released. So the next SET
        /// is an ordinary write, and not the result of a load.
        const LOAD_ENDED = 1 << 4;
        /// The origin has no value. `LoadRecord::holder` then stores the time until which this absence is cached.
        const ABSENT = 1 << 5;
        /// The last change happened while a load may have been under way.
        const CHANGED_DURING_LOAD = 1 << 6;
        /// The last nil was that of a GET, and not of EXISTS or a read of a hash.
        const LAST_MISS_WAS_GET = 1 << 7;
        /// Since the key was last stored, a load has failed, or two were refused.
        const FAILED = 1 << 8;
        /// Since the key was last stored, a loaded value was refused because the key had changed.
        const REFUSED = 1 << 9;
    }
}

/// The shield's load record for one key: its lease, and its recent misses and changes. It takes 40 bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct LoadRecord {
    /// When the last lease was granted, or when a miss began a load without a lease.
    leased_at: WrappingTime,
    /// When nil was last returned to a client that may load and SET. For a blocked client: the end of its wait.
    nil_at: WrappingTime,
    /// The time of the last nil reply whose client may have loaded a value from before the last change.
    outdated_nil_at: WrappingTime,
    /// Loads that begin at or after this time see the last deletion or overwrite.
    change_visible_at: WrappingTime,
    /// When a reply last showed that the key exists: see [`EXISTENCE_SHOWN_GRACE_MS`].
    shown_at: WrappingTime,
    /// The connection id of the lease holder. While `ABSENT` is set: the time until which the absence is cached.
    holder: u32,
    /// Begins at random, and grows with every write of the key. A token is valid while it has this version.
    version: u32,
    /// How long clients have tried in vain to load the key (ms): from the first of a series of leases that expired
    /// without a value, to the grant of the latest lease. 0 if there is no such series.
    fruitless_ms: u16,
    /// When the lease holder's own repeated read stops waiting, in ms after `leased_at`. 0: it has not waited.
    holder_wait_ends_ms: u16,
    /// The number of the last INVALIDATE that this state has taken into account.
    pub(super) invalidation: u32,
    flags: LoadFlags,
}

/// A lease token, which FETCH returns and FILL presents. It is valid until the key is next written or deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Token(pub u64);

impl Token {
    /// When the token's lease was granted.
    pub(crate) fn leased_at(self) -> WrappingTime {
        WrappingTime((self.0 >> 32) as u32)
    }

    fn version(self) -> u32 {
        self.0 as u32
    }
}

/// The state in which a read has found a shielded key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyState {
    /// The key is missing.
    Nothing,
    /// The value is near expiry, or stale.
    Due,
    /// The value may be outdated. It becomes due for a reload once no outdated load can still be running.
    InDoubt,
}

/// The client that reads a key.
#[derive(Clone, Copy, Debug)]
pub struct Reader {
    /// The client's connection. 0: unknown.
    pub id: u32,
    /// How long the client may still wait for the value (ms). 0: not at all.
    pub wait_ms: u32,
    /// Whether the client blocks, and gets nil if its wait times out. Otherwise its read is retried.
    pub blocks: bool,
    /// Whether the client uses FETCH, and so proves with a token that its load is recent.
    pub has_token: bool,
}

/// The shield's reply to a read of a key that is missing or due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadVerdict {
    /// The stored value.
    Value,
    /// Nil, and the lease: this client is the one that loads.
    Lease,
    /// Nil without a lease.
    Nil,
    /// No reply yet: the client waits for the value for this time in ms.
    Wait(u32),
    /// The origin has no value. The client need not ask it again for this time in ms.
    Absent(u32),
}

/// What the shield concludes from a SET: whether the value may be outdated, and which load it completes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FillOutcome {
    /// For how long a load may still bring an outdated value (ms). 0: the new value is known to be current.
    pub doubt_ms: u32,
    /// The lease that the SET ends.
    pub lease: Option<Lease>,
    /// A lower bound for the duration of the load (ms), or `None` if it is unknown.
    pub load_ms: Option<u32>,
}

impl LoadRecord {
    /// Creates a record. Its version starts at `random`, so that tokens from an earlier record or another node do not
    /// match.
    pub fn new(random: u32) -> Self {
        Self { version: random, ..Self::default() }
    }

    /// Whether a client is loading the key.
    pub(crate) fn is_leased(&self, lease_ms: u32, now: WrappingTime) -> bool {
        self.flags.contains(LoadFlags::LEASED) && self.leased_at.is_within(lease_ms, now)
    }

    /// Whether the lease before the last one has expired without a value.
    pub(crate) fn follows_fruitless_lease(&self) -> bool {
        self.fruitless_ms > 0
    }

    /// Whether the next SET is that of a client that has loaded the key.
    pub(crate) fn expects_set(&self, lease_ms: u32, now: WrappingTime) -> bool {
        !self.flags.contains(LoadFlags::LOAD_ENDED) && self.nil_at.is_within(lease_ms, now)
    }

    /// Whether a GET has returned nil so recently that its client's SET may still come.
    pub(crate) fn may_be_loading_string(&self, lease_ms: u32, now: WrappingTime) -> bool {
        self.flags.contains(LoadFlags::LAST_MISS_WAS_GET) && self.nil_at.is_within(lease_ms, now)
    }

    /// Whether the origin is known to have no value.
    pub(crate) fn is_absent_at_origin(&self, now: WrappingTime) -> bool {
        self.flags.contains(LoadFlags::ABSENT) && WrappingTime(self.holder).is_after(now)
    }

    /// Records that a reply has shown that the key exists.
    pub fn note_existence_shown(&mut self, now: WrappingTime) {
        self.shown_at = now;
    }

    /// Whether a recent reply has shown that the key exists, so that a client may rely on it.
    pub(crate) fn was_existence_just_shown(&self, now: WrappingTime) -> bool {
        self.shown_at.is_within(EXISTENCE_SHOWN_GRACE_MS, now)
    }

    /// Whether the next SET ends a load that may have missed a change, even if its `LEASE` is over.
    pub(crate) fn expects_outdated_set(&self, now: WrappingTime) -> bool {
        self.expects_set(LEASE_MS_MAX, now) && self.outdated_nil_at == self.nil_at
    }

    /// Decides what a read returns. `may_load` is called only if the client would get the lease, and says whether the
    /// `LOADS` limit allows another load.
    pub(crate) fn decide_read(
        &mut self,
        found: KeyState,
        reader: Reader,
        times: RuleTimes,
        now: WrappingTime,
        may_load: impl FnOnce() -> bool,
    ) -> ReadVerdict {
        if reader.has_token && self.is_absent_at_origin(now) {
            return ReadVerdict::Absent(self.holder.wrapping_sub(now.0));
        }

        let is_promised = found != KeyState::Nothing && !reader.has_token && self.was_existence_just_shown(now);
        if found == KeyState::InDoubt && self.outdated_nil_at.is_within(times.lease_ms, now) || is_promised {
            return ReadVerdict::Value;
        }

        let is_leased = self.is_leased(times.lease_ms, now);
        if !is_leased && may_load() {
            self.give_lease(reader, times.lease_ms, now);
            return ReadVerdict::Lease;
        }

        if is_leased && self.is_holders_second_read(found, reader) {
            self.flags |= LoadFlags::ASKED_TWICE;
            self.note_get_miss(now, now);
            return ReadVerdict::Lease;
        }

        if found != KeyState::Nothing {
            return ReadVerdict::Value;
        }

        let wait_ms = reader.wait_ms.min(self.useful_wait_ms(reader, times, now));
        if !reader.has_token && (wait_ms == 0 || reader.blocks) {
            self.note_get_miss(now.after_ms(wait_ms), now);
        }
        if wait_ms == 0 { ReadVerdict::Nil } else { ReadVerdict::Wait(wait_ms) }
    }

    /// Whether this is the lease holder's second read, which gets nil again. Some libraries (Spring) read twice before
    /// they load.
    ///
    /// On a multiplexed connection the second read may be another caller's, and the nil then causes a duplicate load.
    /// So this returns `false` where a duplicate load does harm: if the value may be outdated, or if the previous lease
    /// expired without a value (the origin may be down).
    fn is_holders_second_read(&self, found: KeyState, reader: Reader) -> bool {
        self.is_held_by(reader)
            && !self.flags.intersects(LoadFlags::ASKED_TWICE | LoadFlags::TOKEN)
            && found != KeyState::InDoubt
            && self.fruitless_ms == 0
    }

    fn is_held_by(&self, reader: Reader) -> bool {
        reader.id != 0 && reader.id == self.holder
    }

    /// Whether the last lease has recently expired without a value.
    fn has_lease_just_expired(&self, lease_ms: u32, now: WrappingTime) -> bool {
        self.is_leased(lease_ms.saturating_mul(4), now) && !self.is_leased(lease_ms, now)
    }

    /// Returns how long a read should wait for a missing key (ms), and records whether other connections want the key.
    ///
    /// FETCH waits until the lease expires. GET waits at most until `WAIT` after the lease was granted, and not at all
    /// if the previous lease brought no value. The reason: a GET client that finds nothing at the origin does not
    /// report that, so its SET may never come.
    fn useful_wait_ms(&mut self, reader: Reader, times: RuleTimes, now: WrappingTime) -> u32 {
        if !self.is_leased(times.lease_ms, now) {
            // No lease is running, so the `LOADS` limit has denied this client one. It may wait as long as its own
            // limit allows, unless it is a GET and the previous lease brought no value.
            return if self.has_lease_just_expired(times.lease_ms, now) && !reader.has_token { 0 } else { u32::MAX };
        }

        if reader.has_token {
            return self.leased_at.left_ms(times.lease_ms, now);
        }
        if self.fruitless_ms > 0 {
            return 0;
        }

        self.flags.set(LoadFlags::CONTENDED, self.flags.contains(LoadFlags::CONTENDED) || !self.is_held_by(reader));
        if self.flags.contains(LoadFlags::CONTENDED) {
            return self.leased_at.left_ms(times.wait_ms, now);
        }

        if self.holder_wait_ends_ms == 0 {
            self.holder_wait_ends_ms = saturate_to_u16(now.since_ms(self.leased_at) + OWN_LEASE_WAIT_MS);
        }
        self.leased_at.left_ms(times.wait_ms.min(self.holder_wait_ends_ms.into()), now)
    }

    fn give_lease(&mut self, reader: Reader, lease_ms: u32, now: WrappingTime) {
        let since_first_ms = u32::from(self.fruitless_ms) + now.since_ms(self.leased_at);
        self.fruitless_ms =
            if self.has_lease_just_expired(lease_ms, now) { saturate_to_u16(since_first_ms) } else { 0 };
        self.flags -= LoadFlags::CONTENDED | LoadFlags::ASKED_TWICE | LoadFlags::ABSENT;
        self.flags |= LoadFlags::LEASED;
        self.flags.set(LoadFlags::TOKEN, reader.has_token);
        // Give each lease a distinct timestamp, so that its token differs from the previous one.
        self.leased_at = if now.is_after(self.leased_at) { now } else { self.leased_at.after_ms(1) };
        self.holder = reader.id;
        self.holder_wait_ends_ms = 0;
        if !reader.has_token {
            self.note_get_miss(now, now);
        }
    }

    /// Records that a load has failed.
    pub(crate) fn note_failure(&mut self) {
        self.flags |= LoadFlags::FAILED;
    }

    /// Records that a FILL was refused. The second in a row shows that the key changes faster than it loads.
    pub(crate) fn note_refusal(&mut self) {
        self.flags |= if self.flags.contains(LoadFlags::REFUSED) { LoadFlags::FAILED } else { LoadFlags::REFUSED };
    }

    fn note_stored(&mut self) {
        self.flags -= LoadFlags::FAILED | LoadFlags::REFUSED;
        self.invalidate_tokens();
    }

    /// Ends and returns the lease if a FETCH should not wait for it:
    /// - A plain GET got it. A client may send GET and then FETCH, and would wait for itself.
    /// - The connection of its holder `has_ended`.
    /// - Loads fail, or are refused. The clients would otherwise load one after the other.
    pub(crate) fn take_lease_for_fetch(&mut self, has_ended: impl FnOnce(u32) -> bool) -> Option<Lease> {
        let has_failed = self.flags.contains(LoadFlags::FAILED);
        let lease = self.lease().filter(|lease| !lease.has_token || has_failed || has_ended(self.holder))?;
        self.flags -= LoadFlags::LEASED;
        Some(lease)
    }

    /// Call when the key is deleted. Ends and returns the lease if it is now useless: it has a token, which the
    /// deletion invalidates, or clients have stopped waiting for its load. The next read then gets a new lease.
    pub(crate) fn end_lease_if_token_or_overdue(&mut self, times: RuleTimes, now: WrappingTime) -> Option<Lease> {
        let is_overdue = self.fruitless_ms > 0 || !self.leased_at.is_within(times.wait_ms, now);
        let lease = self.lease().filter(|lease| lease.has_token || is_overdue)?;
        self.flags -= LoadFlags::LEASED | LoadFlags::TOKEN;
        Some(lease)
    }

    /// Records the nil of a GET, after which the client may load the key and SET it. `until` is when the client gets
    /// the nil: now, or at the end of its wait.
    pub(crate) fn note_get_miss(&mut self, until: WrappingTime, now: WrappingTime) {
        self.note_miss(until, now);
        self.flags |= LoadFlags::LAST_MISS_WAS_GET;
    }

    /// Records a miss of any command, not only GET. The client may then load the key. `until` is when the client gets
    /// its reply: now, or at the end of its wait.
    pub fn note_miss(&mut self, until: WrappingTime, now: WrappingTime) {
        if !self.expects_set(LEASE_MS_MAX, now) && self.lease().is_none() {
            self.leased_at = self.leased_at.later_of(now);
        }
        if self.flags.contains(LoadFlags::LOAD_ENDED) {
            self.flags -= LoadFlags::LOAD_ENDED | LoadFlags::LAST_MISS_WAS_GET;
        }
        self.nil_at = self.nil_at.later_of(until);
        if self.change_visible_at.is_after(now) {
            self.outdated_nil_at = self.outdated_nil_at.later_of(until);
        }
    }

    /// Records that the key was deleted or changed, so that running loads may carry the stale value. Invalidates all
    /// tokens, and forgets a cached absence.
    pub(crate) fn note_change(&mut self, times: RuleTimes, now: WrappingTime) {
        self.outdated_nil_at = self.nil_at;
        self.change_visible_at = self.change_visible_at.later_of(times.change_visible_at(now));
        self.flags.set(LoadFlags::CHANGED_DURING_LOAD, self.nil_at.is_within(times.lease_ms, now));
        self.invalidate_tokens();
    }

    /// Invalidates all tokens issued so far. Also forgets a client's report that the origin has no value.
    pub(crate) fn invalidate_tokens(&mut self) {
        self.flags -= LoadFlags::ABSENT;
        self.version = self.version.wrapping_add(1);
    }

    /// Records a SET: ends the lease, and invalidates all tokens. If no load was waiting for the SET, the shield
    /// assumes that its client has changed the origin, so running loads may bring an outdated value. It does not assume
    /// that if the key already has this value (`is_same`).
    pub(crate) fn record_set(&mut self, is_same: bool, times: RuleTimes, now: WrappingTime) -> FillOutcome {
        // For blocked clients, `nil_at` and `outdated_nil_at` lie in the future, at the end of the wait. Move both back
        // to now: those clients get this value instead of nil, and will not load.
        self.nil_at = self.nil_at.earlier_of(now);
        self.outdated_nil_at = self.outdated_nil_at.earlier_of(now);

        let load_ms = match self.lease() {
            Some(lease) => (!lease.has_token).then(|| now.since_ms(lease.given)),
            // Suppose loads take longer than `LEASE`. A slow load's SET then ends a later client's lease, and the
            // measured load time is too short. So if leases have timed out, also measure the SETs that follow without a
            // lease. They show the real duration.
            None => (self.fruitless_ms > 0).then(|| now.since_ms(self.nil_at).min(self.fruitless_ms.into())),
        };

        if !self.expects_set(times.lease_ms, now) && !is_same {
            // No load is waiting for this SET, and it stores another value. Treat it as an update of the origin.
            self.note_change(times, now);
        } else if times.lag_ms > 0 && !self.expects_set(times.lease_ms, now) {
            // The value is the same, but the origin may have changed: the previous SET, which stored this value, may
            // have come from a writer and not from a load. So restart the `LAG` period, because a lagging origin could
            // still give the next load the stale value.
            self.change_visible_at = self.change_visible_at.later_of(times.change_visible_at(now));
        }

        self.note_stored();
        let doubt_ms = if self.nil_at.is_within(times.lease_ms, now) {
            self.outdated_nil_at.left_ms(times.lease_ms, now)
        } else {
            0
        };
        FillOutcome { doubt_ms, lease: self.end_lease(), load_ms }
    }

    /// For how long the value loaded with `token` counts as possibly outdated (ms). 0: its load began late enough to
    /// see the last change.
    pub(crate) fn token_doubt_ms(&self, token: Token, times: RuleTimes, now: WrappingTime) -> u32 {
        if !self.change_visible_at.is_after(token.leased_at()) {
            return 0;
        }
        token.leased_at().left_ms(times.lease_ms, now).max(1)
    }

    /// The time until a new load is sure to see the last change at the origin (ms).
    pub(super) fn ms_until_change_visible(&self, now: WrappingTime) -> u32 {
        if self.change_visible_at.is_after(now) { self.change_visible_at.since_ms(now) } else { 0 }
    }

    /// Records a write of a hash, and ends the lease.
    ///
    /// A second SET of a string counts as a change of the origin. A second write of a hash does not, because one load
    /// may store a hash with several commands. So the hash may be outdated in two cases only: it was deleted during a
    /// load, or a load began within `LAG` after a change.
    pub(crate) fn record_hash_write(&mut self, times: RuleTimes, now: WrappingTime) -> FillOutcome {
        let is_first = !self.flags.contains(LoadFlags::LOAD_ENDED) && self.leased_at.is_within(LEASE_MS_MAX, now);
        let may_be_outdated = self.flags.contains(LoadFlags::CHANGED_DURING_LOAD) || times.lag_ms > 0;
        let doubt_ms = if may_be_outdated { self.outdated_nil_at.left_ms(times.lease_ms, now) } else { 0 };
        self.invalidate_tokens();
        FillOutcome { doubt_ms, lease: self.end_lease(), load_ms: is_first.then(|| now.since_ms(self.leased_at)) }
    }

    /// Records a FILL. `None`: the key was written since the token was given. Otherwise the value counts as possibly
    /// outdated only if its load began too soon after a change.
    pub fn fill_with_token(&mut self, token: Token, times: RuleTimes, now: WrappingTime) -> Option<FillOutcome> {
        if !self.accepts(token) {
            return None;
        }
        let leased_at = token.leased_at();
        let doubt_ms = self.token_doubt_ms(token, times, now);
        if doubt_ms > 0 {
            self.outdated_nil_at = self.outdated_nil_at.later_of(leased_at);
        }
        self.note_stored();
        Some(FillOutcome { doubt_ms, lease: self.end_lease(), load_ms: Some(now.since_ms(leased_at)) })
    }

    /// Whether the key has not been written since the token was given. Its lease may be over.
    pub fn accepts(&self, token: Token) -> bool {
        token.version() == self.version && !token.leased_at().is_after(self.leased_at)
    }

    /// Records that the origin has no value for the key, and caches this absence until `until`.
    pub(crate) fn note_absent_at_origin(&mut self, until: WrappingTime) {
        self.flags |= LoadFlags::ABSENT;
        self.holder = until.0;
    }

    /// Ends and returns the present lease if the token belongs to it, even if a write has invalidated the token.
    pub fn release_lease(&mut self, token: Token) -> Option<Lease> {
        self.lease().filter(|lease| lease.has_token && lease.given == token.leased_at())?;
        self.end_lease()
    }

    /// The last lease, unless it was ended. It may have timed out.
    pub fn lease(&self) -> Option<Lease> {
        let has_token = self.flags.contains(LoadFlags::TOKEN);
        self.flags.contains(LoadFlags::LEASED).then_some(Lease { given: self.leased_at, has_token })
    }

    fn end_lease(&mut self) -> Option<Lease> {
        let lease = self.lease();
        self.flags = (self.flags - (LoadFlags::LEASED | LoadFlags::TOKEN | LoadFlags::ABSENT)) | LoadFlags::LOAD_ENDED;
        lease
    }

    /// The token for the lease that was just given.
    pub fn token(&self) -> Token {
        Token(u64::from(self.leased_at.0) << 32 | u64::from(self.version))
    }

    /// Whether a load began within the last `window_ms` and has not stored a value yet.
    pub(crate) fn has_pending_load(&self, window_ms: u32, now: WrappingTime) -> bool {
        self.is_leased(window_ms, now) || self.expects_set(window_ms, now)
    }

    /// Whether the record is still needed: a miss or a lease happened within `kept_ms`, or a reply has just shown the
    /// key.
    pub(crate) fn has_recent_activity(&self, kept_ms: u32, now: WrappingTime) -> bool {
        self.nil_at.is_within(kept_ms, now)
            || self.leased_at.is_within(kept_ms, now)
            || self.was_existence_just_shown(now)
    }
}

fn saturate_to_u16(ms: u32) -> u16 {
    u16::try_from(ms).unwrap_or(u16::MAX)
}

#[cfg(test)]
mod tests {
    use rondache_protocol::time::UnixTime;

    use super::*;

    const TIMES: RuleTimes = RuleTimes { lease_ms: 3000, wait_ms: 500, lag_ms: 0 };
    const READER: Reader = Reader { id: 1, wait_ms: 500, blocks: true, has_token: false };

    fn at(ms: u64) -> WrappingTime {
        WrappingTime::from_unix(UnixTime::from_ms(1_700_000_000_000 + ms))
    }

    /// A client reads the missing key.
    fn read_missing_key(load: &mut LoadRecord, id: u32, ms: u64) -> ReadVerdict {
        load.decide_read(KeyState::Nothing, Reader { id, ..READER }, TIMES, at(ms), || true)
    }

    fn fetch_lease_token(load: &mut LoadRecord, ms: u64) -> Token {
        let reader = Reader { has_token: true, ..READER };
        assert_eq!(load.decide_read(KeyState::Nothing, reader, TIMES, at(ms), || true), ReadVerdict::Lease);
        load.token()
    }

    fn set(load: &mut LoadRecord, ms: u64) -> FillOutcome {
        load.record_set(false, TIMES, at(ms))
    }

    #[test]
    fn state_has_40_bytes() {
        assert_eq!(size_of::<LoadRecord>(), 40);
    }

    #[test]
    fn moment_before_the_low_bits_start_again_is_earlier() {
        let before = WrappingTime::from_unix(UnixTime::from_ms((7 << 32) - 10));
        let after = WrappingTime::from_unix(UnixTime::from_ms((7 << 32) + 20));
        assert!(after.is_after(before) && !before.is_after(after));
        assert_eq!((after.since_ms(before), before.since_ms(after)), (30, 0));
        assert!(!WrappingTime::NEVER.is_within(u32::MAX, after) && after.is_after(WrappingTime::NEVER));
    }

    #[test]
    fn limit_on_loads_lets_a_client_wait_without_a_lease() {
        let mut load = LoadRecord::default();
        assert_eq!(load.decide_read(KeyState::Nothing, READER, TIMES, at(0), || false), ReadVerdict::Wait(500));
        assert_eq!(load.decide_read(KeyState::Due, READER, TIMES, at(0), || false), ReadVerdict::Value);
        assert!(!load.is_leased(TIMES.lease_ms, at(0)));
        assert_eq!(read_missing_key(&mut load, 1, 1), ReadVerdict::Lease);
    }

    #[test]
    fn one_load_makes_one_set_certain() {
        let mut load = LoadRecord::default();
        assert_eq!(read_missing_key(&mut load, 1, 0), ReadVerdict::Lease);
        assert_eq!(set(&mut load, 50).doubt_ms, 0);
        assert_eq!(set(&mut load, 1000).doubt_ms, 2000, "either is from a client that has changed the origin");
        assert_eq!(set(&mut load, 3000).doubt_ms, 0);
    }

    #[test]
    fn set_of_the_same_value_is_no_change() {
        let mut load = LoadRecord::default();
        assert_eq!(read_missing_key(&mut load, 1, 0), ReadVerdict::Lease);
        assert_eq!(set(&mut load, 50).doubt_ms, 0);
        assert_eq!(load.record_set(true, TIMES, at(60)).doubt_ms, 0);
    }

    #[test]
    fn load_that_begins_right_after_a_deletion_may_be_too_early() {
        for (begins_ms, is_certain) in [(DELETE_TO_COMMIT_GRACE_MS - 1, false), (DELETE_TO_COMMIT_GRACE_MS, true)] {
            let mut load = LoadRecord::default();
            load.note_change(TIMES, at(0));
            assert_eq!(read_missing_key(&mut load, 1, begins_ms.into()), ReadVerdict::Lease);
            assert_eq!(set(&mut load, 500).doubt_ms == 0, is_certain, "{begins_ms}");
        }
    }

    #[test]
    fn client_that_waited_in_vain_counts_as_loading_from_then_on() {
        let mut load = LoadRecord::default();
        assert_eq!(read_missing_key(&mut load, 1, 0), ReadVerdict::Lease);
        assert_eq!(read_missing_key(&mut load, 2, 100), ReadVerdict::Wait(400));
        load.note_change(TIMES, at(800));
        assert!(set(&mut load, 3400).doubt_ms > 0, "the second client loads since 500 at the latest");
    }

    #[test]
    fn holder_waits_in_earnest_only_if_another_connection_asks_too() {
        for (is_pool, verdict) in [(false, ReadVerdict::Nil), (true, ReadVerdict::Wait(450))] {
            let mut load = LoadRecord::default();
            assert_eq!([read_missing_key(&mut load, 1, 0), read_missing_key(&mut load, 1, 1)], [ReadVerdict::Lease; 2]);
            assert_eq!(read_missing_key(&mut load, 1, 2), ReadVerdict::Wait(OWN_LEASE_WAIT_MS));
            if is_pool {
                assert_eq!(read_missing_key(&mut load, 2, 5), ReadVerdict::Wait(495));
            }
            assert_eq!(read_missing_key(&mut load, 1, 50), verdict);
        }
    }

    #[test]
    fn late_sets_show_how_long_loads_take() {
        let mut load = LoadRecord::default();
        for ms in [0, 3000, 6000] {
            assert_eq!(read_missing_key(&mut load, 1, ms), ReadVerdict::Lease);
        }
        assert_eq!([8000, 11_000, 14_000].map(|ms| set(&mut load, ms).load_ms), [2000, 5000, 6000].map(Some));
    }

    #[test]
    fn set_of_a_writer_is_no_sample() {
        let mut load = LoadRecord::default();
        assert_eq!(read_missing_key(&mut load, 1, 0), ReadVerdict::Lease);
        assert_eq!([5, 2500].map(|ms| set(&mut load, ms).load_ms), [Some(5), None]);
    }

    #[test]
    fn token_outlasts_its_lease_but_no_write() {
        let mut load = LoadRecord::new(7);
        let first = fetch_lease_token(&mut load, 0);
        let second = fetch_lease_token(&mut load, 3000);
        assert!(!LoadRecord::new(8).accepts(first) && load.release_lease(first).is_none());
        let fill = load.fill_with_token(first, TIMES, at(4000)).unwrap();
        assert_eq!((fill.doubt_ms, fill.load_ms), (0, Some(4000)));
        assert!(!load.accepts(first) && !load.accepts(second));
    }
}
