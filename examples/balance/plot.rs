//! Draws the runs: a row for each size of cluster, with the busiest node and the bytes moved.

use crate::simulation::{Outcome, Point, Scenario};

const COLOURS: [&str; 4] = ["#1f77b4", "#d62728", "#2ca02c", "#9467bd"];
const PANEL_WIDTH: f64 = 340.0;
const PANEL_HEIGHT: f64 = 150.0;
const MARGIN: f64 = 60.0;
const GRID_LINES: u32 = 5;

/// A panel's title, its lowest value, the steps of which its grid may be made, and the value of a point.
type Axis = (&'static str, f64, &'static [f64], fn(&Point) -> f64);

const AXES: [Axis; 2] = [
    ("busiest node over the mean", 1.0, &[0.1, 0.15, 0.2, 0.3, 0.5, 1.0], |point| point.busiest),
    ("data moved, %", 0.0, &[1.0, 2.0, 4.0, 6.0, 8.0, 10.0, 20.0, 40.0], |point| point.moved * 100.0),
];

fn text((x, y): (f64, f64), anchor: &str, colour: &str, words: &str) -> String {
    format!("<text x=\"{x:.0}\" y=\"{y:.0}\" text-anchor=\"{anchor}\" fill=\"{colour}\">{words}</text>\n")
}

fn line(points: impl IntoIterator<Item = (f64, f64)>, colour: &str) -> String {
    let points: Vec<String> = points.into_iter().map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
    format!("<polyline points=\"{}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"1.5\"/>\n", points.join(" "))
}

fn panel((left, top): (f64, f64), nodes: u64, outcomes: &[Outcome], (title, lowest, steps, value): Axis) -> String {
    let points = || outcomes.iter().flat_map(|outcome| &outcome.points);
    let (most, minutes) = (points().map(value).fold(0.0, f64::max), points().map(|it| it.minute).fold(0.0, f64::max));
    let needed = (most - lowest) / f64::from(GRID_LINES);
    let step = steps.iter().copied().find(|step| *step >= needed).unwrap_or(needed.ceil());
    let x = |minute: f64| left + PANEL_WIDTH * minute / minutes;
    let y = |value: f64| top + PANEL_HEIGHT * (1.0 - (value - lowest) / step / f64::from(GRID_LINES));
    let mut svg = text((left, top - 10.0), "start", "black", &format!("{nodes} nodes: {title}"));
    for level in (0..=GRID_LINES).map(|index| lowest + step * f64::from(index)) {
        svg += &line([(left, y(level)), (left + PANEL_WIDTH, y(level))], "#dddddd");
        svg += &text((left - 6.0, y(level) + 4.0), "end", "black", &format!("{}", (level * 100.0).round() / 100.0));
    }
    for minute in [0.0, 1.0, 2.0, 3.0].map(|third| minutes * third / 3.0) {
        svg += &text((x(minute), top + PANEL_HEIGHT + 16.0), "middle", "black", &format!("{minute:.0} min"));
    }
    for (outcome, colour) in outcomes.iter().zip(COLOURS) {
        // Of a level stretch, the ends are enough.
        let stretches =
            outcome.points.chunk_by(|one, other| (y(value(one)) * 2.0).round() == (y(value(other)) * 2.0).round());
        let ends = stretches.flat_map(|it| it.first().into_iter().chain(it[1..].last()));
        svg += &line(ends.map(|point| (x(point.minute), y(value(point)))), colour);
    }
    svg
}

/// The drawing as SVG. Each row has the outcomes of [`Scenario::ALL`].
pub(crate) fn draw(rows: &[(u64, Vec<Outcome>)]) -> String {
    let (width, height) =
        (2.0 * (PANEL_WIDTH + MARGIN) + MARGIN / 2.0, rows.len() as f64 * (PANEL_HEIGHT + MARGIN) + 30.0);
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" font-family=\"sans-serif\" \
         font-size=\"12\">\n<rect width=\"{width}\" height=\"{height}\" fill=\"white\"/>\n"
    );
    for (index, scenario) in Scenario::ALL.into_iter().enumerate() {
        svg += &text((MARGIN + 80.0 * index as f64, 20.0), "start", COLOURS[index], scenario.name());
    }
    for (row, (nodes, outcomes)) in rows.iter().enumerate() {
        for (column, axis) in AXES.into_iter().enumerate() {
            let corner =
                (MARGIN + column as f64 * (PANEL_WIDTH + MARGIN), MARGIN + row as f64 * (PANEL_HEIGHT + MARGIN));
            svg += &panel(corner, *nodes, outcomes, axis);
        }
    }
    svg + "</svg>\n"
}
