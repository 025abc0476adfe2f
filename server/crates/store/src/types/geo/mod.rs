//! Geohashes and distances, bit for bit as Redis computes them.
//!
//! A position is kept as the score of a sorted set: 26 bits of latitude interleaved with 26 of longitude, so that positions
//! near each other mostly have scores near each other, and an area on the map is a handful of score ranges.

mod polygon;
mod search;
#[cfg(test)]
mod tests;

pub use self::{
    polygon::Polygon,
    search::{Search, Shape},
};

/// The radius that distances are computed with, in metres.
const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
/// The alphabet of geohash texts.
const GEOHASH_ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
/// Characters of a geohash text.
pub(crate) const GEOHASH_CHARS: usize = 11;

/// A point on the map, in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Position {
    /// East of Greenwich, -180 to 180.
    pub longitude: f64,
    /// North of the equator, -85.05112878 to 85.05112878.
    pub latitude: f64,
}

impl Position {
    /// Whether the position is on the map that can be indexed; the poles are not.
    pub fn is_valid(self) -> bool {
        WEB_MERCATOR.contains(self)
    }

    /// The score that stands for this position, or `None` if it is off the map.
    pub fn to_score(self) -> Option<f64> {
        self.is_valid().then(|| Cell::containing(self, WEB_MERCATOR, MAX_BITS_PER_COORDINATE).interleaved_bits() as f64)
    }

    /// The centre of a score's cell. Any score gives a position, also one that no GEOADD has produced.
    pub fn from_score(score: f64) -> Self {
        let extent = Cell::from_bits(score as u64, MAX_BITS_PER_COORDINATE).extent();
        let middle = |(low, high): (f64, f64), (min, max): (f64, f64)| ((low + high) / 2.0).clamp(min, max);
        Self {
            longitude: middle(extent.longitude, WEB_MERCATOR.longitude),
            latitude: middle(extent.latitude, WEB_MERCATOR.latitude),
        }
    }

    /// The great-circle distance in metres (haversine).
    pub fn distance_m(self, other: Self) -> f64 {
        let half_lon = ((other.longitude.to_radians_like_redis() - self.longitude.to_radians_like_redis()) / 2.0).sin();
        if half_lon == 0.0 {
            return latitude_distance_m(self.latitude, other.latitude);
        }
        let lat1 = self.latitude.to_radians_like_redis();
        let lat2 = other.latitude.to_radians_like_redis();
        let half_lat = ((lat2 - lat1) / 2.0).sin();
        let a = half_lat * half_lat + lat1.cos() * lat2.cos() * half_lon * half_lon;
        2.0 * EARTH_RADIUS_M * a.sqrt().asin()
    }
}

/// The distance between two parallels, in metres.
fn latitude_distance_m(a: f64, b: f64) -> f64 {
    EARTH_RADIUS_M * (b.to_radians_like_redis() - a.to_radians_like_redis()).abs()
}

/// Angles, converted with exactly the operations that Redis's C code uses: other roundings would be visible in printed
/// distances.
trait Angle {
    fn to_radians_like_redis(self) -> f64;
    fn to_degrees_like_redis(self) -> f64;
}

const RADIANS_PER_DEGREE: f64 = std::f64::consts::PI / 180.0;

impl Angle for f64 {
    fn to_radians_like_redis(self) -> f64 {
        self * RADIANS_PER_DEGREE
    }

    fn to_degrees_like_redis(self) -> f64 {
        self / RADIANS_PER_DEGREE
    }
}

/// The standard geohash text of a score's position.
///
/// A standard geohash covers the latitudes from pole to pole, but a score only those up to about ±85°. So the position
/// is encoded anew. 52 bits fill ten characters; the eleventh is always `0`.
pub fn geohash_text(score: f64) -> [u8; GEOHASH_CHARS] {
    let bits = Cell::containing(Position::from_score(score), WHOLE_GLOBE, MAX_BITS_PER_COORDINATE).interleaved_bits();
    let mut text = [GEOHASH_ALPHABET[0]; GEOHASH_CHARS];
    for (index, character) in text.iter_mut().take(GEOHASH_CHARS - 1).enumerate() {
        let digit = (bits >> (52 - 5 * (index + 1))) & 0x1f;
        *character = GEOHASH_ALPHABET[digit as usize];
    }
    text
}

/// A unit of length that commands accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// `m`
    Metres,
    /// `km`
    Kilometres,
    /// `ft`
    Feet,
    /// `mi`
    Miles,
}

impl Unit {
    /// Reads `m`, `km`, `ft` or `mi`, in any case.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let table = [("m", Self::Metres), ("km", Self::Kilometres), ("ft", Self::Feet), ("mi", Self::Miles)];
        table.iter().find(|(name, _)| text.eq_ignore_ascii_case(name.as_bytes())).map(|&(_, unit)| unit)
    }

    /// The unit's length in metres.
    pub fn metres(self) -> f64 {
        match self {
            Self::Metres => 1.0,
            Self::Kilometres => 1000.0,
            Self::Feet => 0.3048,
            Self::Miles => 1609.34,
        }
    }
}

/// Appends a distance with four decimals, as GEODIST and WITHDIST reply it.
pub fn write_distance(out: &mut Vec<u8>, distance: f64) {
    let scaled = (distance * 10_000.0).round_ties_even() as i64;
    if scaled < 0 {
        out.push(b'-');
    }
    let magnitude = scaled.unsigned_abs();
    out.extend_from_slice(format!("{}.{:04}", magnitude / 10_000, magnitude % 10_000).as_bytes());
}

/// The precision of a full geohash score: 26 bits for each coordinate.
const MAX_BITS_PER_COORDINATE: u32 = 26;

/// Lowest and highest longitude and latitude of an area, in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Extent {
    longitude: (f64, f64),
    latitude: (f64, f64),
}

/// The area that scores can encode: the square of the Web Mercator projection (EPSG:3857).
const WEB_MERCATOR: Extent = Extent { longitude: (-180.0, 180.0), latitude: (-85.051_128_78, 85.051_128_78) };
/// The area that standard geohash texts can encode.
const WHOLE_GLOBE: Extent = Extent { longitude: (-180.0, 180.0), latitude: (-90.0, 90.0) };

impl Extent {
    fn contains(&self, position: Position) -> bool {
        let within = |value: f64, (low, high): (f64, f64)| value >= low && value <= high;
        within(position.longitude, self.longitude) && within(position.latitude, self.latitude)
    }
}

/// A cell by its column and row, counted from the south-west.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cell {
    column: u32,
    row: u32,
    step: u32,
}

impl Cell {
    /// The cell of `map` that contains `position`, at a precision of `step` bits.
    fn containing(position: Position, map: Extent, step: u32) -> Self {
        let cells = (1u64 << step) as f64;
        let place = |value: f64, (low, high): (f64, f64)| ((value - low) / (high - low) * cells) as u32;
        Self { column: place(position.longitude, map.longitude), row: place(position.latitude, map.latitude), step }
    }

    fn from_bits(bits: u64, step: u32) -> Self {
        Self { column: gather_even_bits(bits >> 1), row: gather_even_bits(bits), step }
    }

    /// Rows in the even bits, columns in the odd ones.
    fn interleaved_bits(self) -> u64 {
        spread_to_even_bits(self.row) | (spread_to_even_bits(self.column) << 1)
    }

    /// The half-open range of the scores in the cell.
    fn score_range(self) -> (f64, f64) {
        let shift = 2 * (MAX_BITS_PER_COORDINATE - self.step);
        ((self.interleaved_bits() << shift) as f64, ((self.interleaved_bits() + 1) << shift) as f64)
    }

    /// The cell that lies `east` columns to the east and `north` rows to the north. Wraps around the map's edges.
    fn neighbour(self, east: i32, north: i32) -> Self {
        let mask = u32::MAX >> (32 - self.step);
        let shift = |place: u32, by: i32| {
            if by == 0 { place } else { place.wrapping_add_signed(by) & mask }
        };
        Self { column: shift(self.column, east), row: shift(self.row, north), step: self.step }
    }

    fn extent(self) -> Extent {
        let cells = (1u64 << self.step) as f64;
        let span = |place: u32, (low, high): (f64, f64)| {
            let edge = |index: f64| low + index / cells * (high - low);
            (edge(f64::from(place)), edge(f64::from(place.wrapping_add(1))))
        };
        Extent { longitude: span(self.column, WEB_MERCATOR.longitude), latitude: span(self.row, WEB_MERCATOR.latitude) }
    }
}

/// The masks that spread 32 adjacent bits to every other bit of a word, for interleaving.
const INTERLEAVE_MASKS: [u64; 5] =
    [0x0000_ffff_0000_ffff, 0x00ff_00ff_00ff_00ff, 0x0f0f_0f0f_0f0f_0f0f, 0x3333_3333_3333_3333, 0x5555_5555_5555_5555];

fn spread_to_even_bits(value: u32) -> u64 {
    INTERLEAVE_MASKS
        .iter()
        .zip([16, 8, 4, 2, 1])
        .fold(u64::from(value), |bits, (mask, shift)| (bits | (bits << shift)) & mask)
}

fn gather_even_bits(bits: u64) -> u32 {
    let gathered = INTERLEAVE_MASKS
        .iter()
        .rev()
        .zip([0, 1, 2, 4, 8])
        .fold(bits, |bits, (mask, shift)| (bits | (bits >> shift)) & mask);
    (gathered | (gathered >> 16)) as u32
}
