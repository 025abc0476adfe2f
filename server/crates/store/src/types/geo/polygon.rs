//! Searches within a polygon. Its edges are straight lines on a map of longitudes and latitudes, as in Valkey.

use super::{Angle, Position, Search, Shape, search::Bounds};
use crate::types::zset::ScoreRange;

/// An area given by its corners.
#[derive(Clone, Debug, PartialEq)]
pub struct Polygon {
    corners: Vec<Position>,
    /// The mean of the corners on the globe. Distances are measured from here.
    center: Position,
}

impl Polygon {
    /// A polygon whose last corner is connected to the first.
    pub fn new(corners: Vec<Position>) -> Self {
        let [x, y, z] = corners.iter().fold([0.0_f64; 3], |[x, y, z], corner| {
            let east = corner.longitude.to_radians_like_redis();
            let north = corner.latitude.to_radians_like_redis();
            [x + north.cos() * east.cos(), y + north.cos() * east.sin(), z + north.sin()]
        });
        let center = Position {
            longitude: y.atan2(x).to_degrees_like_redis(),
            latitude: z.atan2(x.hypot(y)).to_degrees_like_redis(),
        };
        Self { corners, center }
    }

    /// The distance from the centre in metres, if the position is inside the polygon. A position is inside if a line
    /// from it to the east crosses an odd number of edges.
    pub fn distance_if_inside(&self, position: Position) -> Option<f64> {
        let edges = self.corners.iter().zip(self.corners.iter().cycle().skip(1));
        let crossed = edges.filter(|(a, b)| {
            let share = (position.latitude - a.latitude) / (b.latitude - a.latitude);
            (a.latitude > position.latitude) != (b.latitude > position.latitude)
                && position.longitude < a.longitude + share * (b.longitude - a.longitude)
        });
        (crossed.count() % 2 == 1).then(|| self.center.distance_m(position))
    }

    /// The score ranges that cover the polygon.
    pub fn score_ranges(&self) -> Vec<ScoreRange> {
        let span = |of: fn(&Position) -> f64| {
            self.corners.iter().map(of).fold((f64::MAX, f64::MIN), |(min, max), at| (min.min(at), max.max(at)))
        };
        let (west, east) = span(|corner| corner.longitude);
        let (south, north) = span(|corner| corner.latitude);

        // The centre of a wide polygon can lie outside of the polygon's bounding box, so clamp it to the box.
        let center = Position {
            longitude: self.center.longitude.max(west).min(east),
            latitude: self.center.latitude.max(south).min(north),
        };
        let radius_m = [(west, south), (west, north), (east, south), (east, north)]
            .into_iter()
            .map(|(longitude, latitude)| center.distance_m(Position { longitude, latitude }))
            .fold(0.0, f64::max);

        Search { center, shape: Shape::Circle { radius_m } }
            .score_ranges_covering(Bounds { west, south, east, north }, u32::MAX)
    }
}
