//! The options of commands.

use std::{
    ops::{Bound, RangeBounds},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use rondache_protocol::resp::double::double_text;

use crate::{Cmd, ToArg, request::bytes_of};

/// When a key expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Expiry {
    /// Never.
    #[default]
    Never,
    /// After this time, in whole milliseconds, at least one. A Rondache node shortens the TTL by up to its setting
    /// `ttl-jitter` (10 % by default), so that keys written together do not expire together.
    In(Duration),
    /// At this time, in whole milliseconds.
    At(SystemTime),
    /// The key keeps its present TTL.
    Keep,
}

impl Expiry {
    /// Appends the expiry in the syntax of SET.
    pub(crate) fn add_to(self, cmd: Cmd) -> Cmd {
        match self {
            Self::Never => cmd,
            Self::In(ttl) => match whole_seconds(ttl) {
                Some(seconds) => cmd.arg("EX").arg(seconds),
                None => cmd.arg("PX").arg(nonzero_millis(ttl)),
            },
            Self::At(time) => cmd.arg("PXAT").arg(unix_ms(time)),
            Self::Keep => cmd.arg("KEEPTTL"),
        }
    }

    /// Adds the option in the form of GETEX, which needs the argument PERSIST for "never".
    pub(crate) fn add_to_getex(self, cmd: Cmd) -> Cmd {
        match self {
            Self::Never => cmd.arg("PERSIST"),
            Self::Keep => cmd,
            expiry => expiry.add_to(cmd),
        }
    }
}

fn whole_seconds(ttl: Duration) -> Option<u64> {
    (ttl.subsec_nanos() == 0 && ttl.as_secs() > 0).then_some(ttl.as_secs())
}

pub(crate) fn nonzero_millis(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1)
}

pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(1, nonzero_millis)
}

/// A condition for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition {
    /// NX: write only if the key does not exist.
    IfMissing,
    /// XX: write only if the key exists.
    IfPresent,
}

impl ToArg for Condition {
    fn write_to(&self, cmd: &mut Cmd) {
        cmd.push(match self {
            Self::IfMissing => b"NX",
            Self::IfPresent => b"XX",
        });
    }
}

/// The options of SET. Functions that take them also accept an [`Expiry`] or a [`Condition`] alone.
///
/// ```
/// use std::time::Duration;
/// use rondache_client::{Condition, Expiry, SetOptions};
///
/// let options = SetOptions::default().with_expiry(Expiry::In(Duration::from_secs(60))).with_condition(Condition::IfPresent);
/// # let _ = options;
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SetOptions {
    /// When the key expires.
    pub expiry: Expiry,
    /// The condition for the write. `None` always writes.
    pub condition: Option<Condition>,
}

impl SetOptions {
    /// Sets [`expiry`](Self::expiry).
    #[must_use]
    pub fn with_expiry(mut self, expiry: Expiry) -> Self {
        self.expiry = expiry;
        self
    }

    /// Sets [`condition`](Self::condition).
    #[must_use]
    pub fn with_condition(mut self, condition: Condition) -> Self {
        self.condition = Some(condition);
        self
    }

    pub(crate) fn add_to(self, cmd: Cmd) -> Cmd {
        self.expiry.add_to(cmd.optional(self.condition))
    }

    /// Adds the options in the form of HSETEX, whose conditions apply to fields.
    pub(crate) fn add_to_hsetex(self, cmd: Cmd) -> Cmd {
        self.expiry.add_to(cmd.optional(self.condition.map(|condition| match condition {
            Condition::IfMissing => "FNX",
            Condition::IfPresent => "FXX",
        })))
    }
}

impl From<Expiry> for SetOptions {
    fn from(expiry: Expiry) -> Self {
        Self::default().with_expiry(expiry)
    }
}

impl From<Condition> for SetOptions {
    fn from(condition: Condition) -> Self {
        Self::default().with_condition(condition)
    }
}

/// A condition for changing a TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ExpireIf {
    /// NX: only if there is no TTL yet.
    NoTtl,
    /// XX: only if there is a TTL already.
    HasTtl,
    /// GT: only if the new TTL is longer. A key without a TTL counts as having an infinite one.
    Later,
    /// LT: only if the new TTL is shorter. A key without a TTL counts as having an infinite one.
    Sooner,
}

impl ToArg for ExpireIf {
    fn write_to(&self, cmd: &mut Cmd) {
        cmd.push(match self {
            Self::NoTtl => b"NX",
            Self::HasTtl => b"XX",
            Self::Later => b"GT",
            Self::Sooner => b"LT",
        });
    }
}

/// The options of SORT: the order, the part of the result to return, and its form. By default the elements are sorted
/// as numbers, the smallest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SortOptions {
    by: Option<String>,
    limit: Option<(u64, i64)>,
    get: Vec<String>,
    descending: bool,
    alphabetic: bool,
}

impl SortOptions {
    /// Sorts by the values of other keys. The name of such a key is `pattern` with `*` replaced by the element. These
    /// keys must be in the same slot.
    #[must_use]
    pub fn by(mut self, pattern: impl Into<String>) -> Self {
        self.by = Some(pattern.into());
        self
    }

    /// Returns the values of other keys instead of the elements. The name of such a key is `pattern` with `*` replaced
    /// by the element. `#` returns the element itself. Several calls return several values for each element.
    #[must_use]
    pub fn get(mut self, pattern: impl Into<String>) -> Self {
        self.get.push(pattern.into());
        self
    }

    /// Skips the first `skip` elements and returns at most `count`. A negative `count` returns all.
    #[must_use]
    pub fn limit(mut self, skip: u64, count: i64) -> Self {
        self.limit = Some((skip, count));
        self
    }

    /// Sorts in descending order.
    #[must_use]
    pub fn descending(mut self) -> Self {
        self.descending = true;
        self
    }

    /// Sorts the elements as text instead of numbers.
    #[must_use]
    pub fn alphabetic(mut self) -> Self {
        self.alphabetic = true;
        self
    }

    pub(crate) fn add_to(self, mut cmd: Cmd) -> Cmd {
        if let Some(pattern) = self.by {
            cmd = cmd.arg("BY").arg(pattern);
        }
        if let Some((skip, count)) = self.limit {
            cmd = cmd.arg("LIMIT").arg(skip).arg(count);
        }
        cmd = self.get.into_iter().fold(cmd, |cmd, pattern| cmd.arg("GET").arg(pattern));
        cmd.flag("DESC", self.descending).flag("ALPHA", self.alphabetic)
    }
}

/// An end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The head.
    Left,
    /// The tail.
    Right,
}

impl ToArg for Side {
    fn write_to(&self, cmd: &mut Cmd) {
        cmd.push(match self {
            Self::Left => b"LEFT",
            Self::Right => b"RIGHT",
        });
    }
}

/// Which new scores ZADD accepts for members that exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ScoreUpdate {
    /// GT: only scores that are greater than the present one.
    Greater,
    /// LT: only scores that are smaller than the present one.
    Less,
}

/// The options of ZADD.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ZAdd {
    /// Whether to change only members that exist, or only add new ones.
    pub condition: Option<Condition>,
    /// Which new scores to accept for members that exist. `None` accepts all.
    pub update: Option<ScoreUpdate>,
    /// Whether the reply counts the changed members too, not only the new ones.
    pub count_changed: bool,
}

impl ZAdd {
    /// Sets [`condition`](Self::condition).
    #[must_use]
    pub fn with_condition(mut self, condition: Condition) -> Self {
        self.condition = Some(condition);
        self
    }

    /// Sets [`update`](Self::update).
    #[must_use]
    pub fn with_update(mut self, update: ScoreUpdate) -> Self {
        self.update = Some(update);
        self
    }

    /// Sets [`count_changed`](Self::count_changed).
    #[must_use]
    pub fn counting_changed(mut self) -> Self {
        self.count_changed = true;
        self
    }

    pub(crate) fn add_to(self, cmd: Cmd) -> Cmd {
        let update = self.update.map(|update| match update {
            ScoreUpdate::Greater => "GT",
            ScoreUpdate::Less => "LT",
        });
        cmd.optional(self.condition).optional(update).flag("CH", self.count_changed)
    }
}

/// One bound of a range of scores. Sorted set commands write it as `1.5`, as `(1.5` if the score itself is excluded, or
/// as `-inf`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum ScoreBound {
    Included(f64),
    Excluded(f64),
}

impl ToArg for ScoreBound {
    fn write_to(&self, cmd: &mut Cmd) {
        match self {
            Self::Included(score) => score.write_to(cmd),
            Self::Excluded(score) => cmd.push(format!("({}", double_text(*score)).as_bytes()),
        }
    }
}

pub(crate) fn score_bounds(scores: &impl RangeBounds<f64>) -> (ScoreBound, ScoreBound) {
    let bound = |bound: Bound<&f64>, unbounded| match bound {
        Bound::Included(score) => ScoreBound::Included(*score),
        Bound::Excluded(score) => ScoreBound::Excluded(*score),
        Bound::Unbounded => ScoreBound::Included(unbounded),
    };
    (bound(scores.start_bound(), f64::NEG_INFINITY), bound(scores.end_bound(), f64::INFINITY))
}

/// A range of members of a sorted set.
///
/// ```
/// use rondache_client::ZRange;
///
/// let all = ZRange::ranks(0, -1);
/// let ten_best = ZRange::ranks(0, 9).descending();
/// let second_page = ZRange::scores(100.0..).limit(20, 20);
/// # let _ = (all, ten_best, second_page);
/// ```
#[derive(Clone, Debug, PartialEq)]
pub struct ZRange {
    by: RangeBy,
    descending: bool,
    limit: Option<(u64, i64)>,
}

#[derive(Clone, Debug, PartialEq)]
enum RangeBy {
    Rank(i64, i64),
    Score(ScoreBound, ScoreBound),
    Member(Vec<u8>, Vec<u8>),
}

impl ZRange {
    fn by(by: RangeBy) -> Self {
        Self { by, descending: false, limit: None }
    }

    /// Selects members by rank. Both ends are included. Negative ranks count from the end: -1 is the last member.
    #[must_use]
    pub fn ranks(start: i64, end: i64) -> Self {
        Self::by(RangeBy::Rank(start, end))
    }

    /// Selects members by score: `1.0..=5.0`, `100.0..`, `..`.
    #[must_use]
    pub fn scores(scores: impl RangeBounds<f64>) -> Self {
        let (min, max) = score_bounds(&scores);
        Self::by(RangeBy::Score(min, max))
    }

    /// Selects members in byte order, for a set in which all scores are equal. A bound is `[text` to include the text
    /// itself, `(text` to exclude it, `-` for the first member, or `+` for the last.
    #[must_use]
    pub fn members(min: impl ToArg, max: impl ToArg) -> Self {
        Self::by(RangeBy::Member(bytes_of(min), bytes_of(max)))
    }

    /// Returns the members in descending order. Ranks then count from the greatest score.
    #[must_use]
    pub fn descending(mut self) -> Self {
        self.descending = true;
        self
    }

    /// Skips the first `skip` members and returns at most `count`. A negative `count` returns all. Ranges of ranks do
    /// not support this: the node returns an error.
    #[must_use]
    pub fn limit(mut self, skip: u64, count: i64) -> Self {
        self.limit = Some((skip, count));
        self
    }

    pub(crate) fn add_to(self, cmd: Cmd) -> Cmd {
        // With REV, ZRANGE expects the greater bound first.
        let cmd = match (self.by, self.descending) {
            (RangeBy::Rank(start, end), _) => cmd.arg(start).arg(end),
            (RangeBy::Score(min, max), false) => cmd.arg(min).arg(max).arg("BYSCORE"),
            (RangeBy::Score(min, max), true) => cmd.arg(max).arg(min).arg("BYSCORE"),
            (RangeBy::Member(min, max), false) => cmd.arg(min).arg(max).arg("BYLEX"),
            (RangeBy::Member(min, max), true) => cmd.arg(max).arg(min).arg("BYLEX"),
        };
        let cmd = cmd.flag("REV", self.descending);
        match self.limit {
            Some((skip, count)) => cmd.arg("LIMIT").arg(skip).arg(count),
            None => cmd,
        }
    }
}

/// How to combine the scores of a member that is in several sets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Aggregate {
    /// The sum of the scores.
    #[default]
    Sum,
    /// The smallest score.
    Min,
    /// The greatest score.
    Max,
}

impl ToArg for Aggregate {
    fn write_to(&self, cmd: &mut Cmd) {
        cmd.push(match self {
            Self::Sum => b"SUM",
            Self::Min => b"MIN",
            Self::Max => b"MAX",
        });
    }
}

/// A unit of length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GeoUnit {
    /// Metres.
    Metres,
    /// Kilometres.
    Kilometres,
    /// Miles.
    Miles,
    /// Feet.
    Feet,
}

impl ToArg for GeoUnit {
    fn write_to(&self, cmd: &mut Cmd) {
        cmd.push(match self {
            Self::Metres => b"m",
            Self::Kilometres => b"km",
            Self::Miles => b"mi",
            Self::Feet => b"ft",
        });
    }
}

/// The shape and size of a search area.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub enum GeoShape {
    /// A circle with this radius.
    Radius(f64, GeoUnit),
    /// A rectangle with this width and height.
    Box(f64, f64, GeoUnit),
}

/// A search for members of a geo index.
#[derive(Clone, Debug, PartialEq)]
pub struct GeoSearch {
    center: GeoCenter,
    shape: GeoShape,
    /// `ASC` or `DESC`.
    order: Option<&'static str>,
    count: Option<u64>,
}

#[derive(Clone, Debug, PartialEq)]
enum GeoCenter {
    Position(f64, f64),
    Member(Vec<u8>),
}

impl GeoSearch {
    fn new(center: GeoCenter, shape: GeoShape) -> Self {
        Self { center, shape, order: None, count: None }
    }

    /// Finds the members in an area around a position. `longitude` and `latitude` are in degrees.
    #[must_use]
    pub fn around(longitude: f64, latitude: f64, shape: GeoShape) -> Self {
        Self::new(GeoCenter::Position(longitude, latitude), shape)
    }

    /// Finds the members in an area around a member. The result includes the member itself.
    #[must_use]
    pub fn around_member(member: impl ToArg, shape: GeoShape) -> Self {
        Self::new(GeoCenter::Member(bytes_of(member)), shape)
    }

    /// Returns at most `count` members, the nearest first.
    #[must_use]
    pub fn nearest(mut self, count: u64) -> Self {
        self.order = Some("ASC");
        self.count = Some(count);
        self
    }

    /// Returns at most `count` members, the farthest first.
    #[must_use]
    pub fn farthest(mut self, count: u64) -> Self {
        self.order = Some("DESC");
        self.count = Some(count);
        self
    }

    pub(crate) fn add_to(self, cmd: Cmd) -> Cmd {
        let cmd = match self.center {
            GeoCenter::Position(longitude, latitude) => cmd.arg("FROMLONLAT").arg(longitude).arg(latitude),
            GeoCenter::Member(member) => cmd.arg("FROMMEMBER").arg(member),
        };
        let cmd = match self.shape {
            GeoShape::Radius(radius, unit) => cmd.arg("BYRADIUS").arg(radius).arg(unit),
            GeoShape::Box(width, height, unit) => cmd.arg("BYBOX").arg(width).arg(height).arg(unit),
        };
        let cmd = cmd.optional(self.order);
        match self.count {
            Some(count) => cmd.arg("COUNT").arg(count),
            None => cmd,
        }
    }
}

/// The type of an integer inside a string, with its width in bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BitInt {
    /// A signed integer of 1 to 64 bits.
    Signed(u32),
    /// An unsigned integer of 1 to 63 bits.
    Unsigned(u32),
}

impl ToArg for BitInt {
    fn write_to(&self, cmd: &mut Cmd) {
        let text = match self {
            Self::Signed(bits) => format!("i{bits}"),
            Self::Unsigned(bits) => format!("u{bits}"),
        };
        cmd.push(text.as_bytes());
    }
}

/// The behaviour of an increment whose result does not fit into the integer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Overflow {
    /// The result wraps around.
    #[default]
    Wrap,
    /// The result is the greatest or smallest possible value.
    Saturate,
    /// The integer stays unchanged.
    Fail,
}

/// An operation of BITFIELD on one integer. The `u64` is the offset of the integer in bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BitFieldOp {
    /// Returns the integer.
    Get(BitInt, u64),
    /// Stores an integer and returns the previous one.
    Set(BitInt, u64, i64),
    /// Adds to the integer and returns the sum.
    IncrBy(BitInt, u64, i64, Overflow),
}

impl BitFieldOp {
    pub(crate) fn add_to(self, cmd: Cmd) -> Cmd {
        match self {
            Self::Get(int, offset) => cmd.arg("GET").arg(int).arg(offset),
            Self::Set(int, offset, value) => cmd.arg("SET").arg(int).arg(offset).arg(value),
            Self::IncrBy(int, offset, number, overflow) => {
                let overflow = match overflow {
                    Overflow::Wrap => "WRAP",
                    Overflow::Saturate => "SAT",
                    Overflow::Fail => "FAIL",
                };
                cmd.arg("OVERFLOW").arg(overflow).arg("INCRBY").arg(int).arg(offset).arg(number)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Condition, Expiry, SetOptions, ZRange};
    use crate::Cmd;
    use std::time::{Duration, UNIX_EPOCH};

    fn arguments_text(cmd: &Cmd) -> String {
        cmd.iter().skip(1).map(String::from_utf8_lossy).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn times_are_written_in_the_coarsest_unit_that_is_exact() {
        let expiry = |expiry| arguments_text(&SetOptions::from(expiry).add_to(Cmd::new("SET")));
        assert_eq!(expiry(Expiry::Never), "");
        assert_eq!(expiry(Expiry::In(Duration::from_secs(60))), "EX 60");
        assert_eq!(expiry(Expiry::In(Duration::from_millis(1500))), "PX 1500");
        assert_eq!(expiry(Expiry::In(Duration::from_nanos(1))), "PX 1");
        assert_eq!(expiry(Expiry::At(UNIX_EPOCH + Duration::from_secs(5))), "PXAT 5000");
        let both = SetOptions::from(Expiry::Keep).with_condition(Condition::IfPresent);
        assert_eq!(arguments_text(&both.add_to(Cmd::new("SET"))), "XX KEEPTTL");
        assert_eq!(arguments_text(&both.add_to_hsetex(Cmd::new("HSETEX"))), "FXX KEEPTTL");
    }

    #[test]
    fn ranges_of_scores_are_written_as_rust_means_them() {
        let range = |range: ZRange| arguments_text(&range.add_to(Cmd::new("ZRANGE")));
        assert_eq!(range(ZRange::scores(1.5..=2.0)), "1.5 2 BYSCORE");
        assert_eq!(range(ZRange::scores(1.0..2.5)), "1 (2.5 BYSCORE");
        assert_eq!(range(ZRange::scores(..).descending().limit(5, -1)), "inf -inf BYSCORE REV LIMIT 5 -1");
        assert_eq!(range(ZRange::members("[a", "+").descending()), "+ [a BYLEX REV");
        assert_eq!(range(ZRange::ranks(0, -1).descending()), "0 -1 REV");
    }
}
