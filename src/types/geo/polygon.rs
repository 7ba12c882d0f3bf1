//! Polygons whose edges are straight lines in the plane of longitude and latitude, as in Valkey.

use super::{Degrees, GeoBox, LATITUDE_MAX, LONGITUDE_MAX, Point, STEPS, degrees, radians, spread};

/// Maximum number of covering boxes in each direction.
const BOXES_ACROSS_MAX: u32 = 3;

/// A polygon's vertices. The last one is connected to the first.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Polygon(pub Vec<Point>);

impl Polygon {
    /// Returns the 3D mean of the vertices, projected onto the surface. Distances are measured from this point.
    pub(crate) fn center(&self) -> Point {
        let (mut x, mut y, mut z) = (0.0, 0.0, 0.0);
        for vertex in &self.0 {
            let (longitude, latitude) = (radians(vertex.longitude), radians(vertex.latitude));
            x += libm::cos(latitude) * libm::cos(longitude);
            y += libm::cos(latitude) * libm::sin(longitude);
            z += libm::sin(latitude);
        }
        Point { longitude: degrees(libm::atan2(y, x)), latitude: degrees(libm::atan2(z, libm::hypot(x, y))) }
    }

    /// Returns whether the point is inside: a ray from it to the east crosses an odd number of edges.
    pub(crate) fn contains(&self, point: Point) -> bool {
        let is_crossed = |(from, to): &(&Point, &Point)| {
            let share = (point.latitude - from.latitude) / (to.latitude - from.latitude);
            (from.latitude > point.latitude) != (to.latitude > point.latitude)
                && point.longitude < from.longitude + share * (to.longitude - from.longitude)
        };
        !self.0.iter().zip(self.0.iter().cycle().skip(1)).filter(is_crossed).count().is_multiple_of(2)
    }

    /// Returns distinct boxes that together cover the polygon.
    pub(crate) fn boxes(&self) -> Vec<GeoBox> {
        let span = |max: f64, of: fn(&Point) -> f64| {
            let cells = self.0.iter().map(|vertex| Degrees::symmetric(max).fixed_point(of(vertex), STEPS));
            (cells.clone().min().unwrap_or(0), cells.max().unwrap_or(0))
        };
        let (west, east) = span(LONGITUDE_MAX, |vertex| vertex.longitude);
        let (south, north) = span(LATITUDE_MAX, |vertex| vertex.latitude);
        let across = |shift: u8| ((east >> shift) - (west >> shift)).max((north >> shift) - (south >> shift)) + 1;
        let shift = (0..STEPS).find(|&shift| across(shift) <= BOXES_ACROSS_MAX).unwrap_or(STEPS);
        let mut boxes = Vec::new();
        for column in west >> shift..=east >> shift {
            for row in south >> shift..=north >> shift {
                boxes.push(GeoBox { bits: spread(row) | spread(column) << 1, steps: STEPS - shift });
            }
        }
        boxes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::geo::{point_of, score_of};
    use crate::types::rng::Rng;

    #[test]
    fn every_point_inside_is_in_one_box() {
        let (mut rng, mut inside) = (Rng::new(7), 0);
        for round in 0..2000 {
            let size = 0.5_f64.powi(round % 16);
            let mut share = || (1.0 - size) * 0.3 + size * (rng.below(2001) as f64 / 1000.0 - 1.0);
            let mut point = || Point { longitude: share() * LONGITUDE_MAX, latitude: share() * LATITUDE_MAX };
            let (polygon, score) = (Polygon((0..5).map(|_| point()).collect()), score_of(point()));
            if polygon.contains(point_of(score)) {
                inside += 1;
                let ranges = polygon.boxes().into_iter().map(GeoBox::scores);
                assert_eq!(ranges.filter(|&(from, to)| (from..to).contains(&score)).count(), 1, "{polygon:?}");
            }
        }
        assert!(inside > 100, "{inside}");
    }
}
