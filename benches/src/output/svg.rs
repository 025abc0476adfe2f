//! Line plots as SVG: a title, axes, a legend, and a line per series.

use plotters::prelude::*;

/// Colours that can also be distinguished without colour vision (Okabe and Ito's set). The first is Rondache's.
const COLOURS: [RGBColor; 5] =
    [RGBColor(0, 114, 178), RGBColor(213, 94, 0), RGBColor(0, 158, 115), RGBColor(204, 121, 167), RGBColor(85, 85, 85)];

/// One line.
#[derive(Debug, Clone, PartialEq)]
pub struct Series {
    /// The text in the legend.
    pub label: String,
    /// Points in order of x.
    pub points: Vec<(f64, f64)>,
}

/// A plot with linear axes from zero.
#[derive(Debug, Clone, PartialEq)]
pub struct Plot {
    /// The headline.
    pub title: String,
    /// A smaller line below the title, with the conditions of the measurement.
    pub subtitle: String,
    /// The x axis with its unit.
    pub x_label: String,
    /// The y axis with its unit.
    pub y_label: String,
    /// The lines.
    pub series: Vec<Series>,
}

impl Plot {
    /// The whole SVG document.
    pub fn to_svg(&self) -> String {
        let mut svg = String::new();
        // Drawing into a string cannot fail.
        let _ = self.draw(&SVGBackend::with_string(&mut svg, (900, 440)).into_drawing_area());
        svg
    }

    fn draw(
        &self,
        area: &DrawingArea<SVGBackend<'_>, plotters::coord::Shift>,
    ) -> Result<(), DrawingAreaErrorKind<std::io::Error>> {
        let points = || self.series.iter().flat_map(|series| &series.points);
        let end = |of: fn(&(f64, f64)) -> f64| 1.05 * points().map(of).filter(|at| at.is_finite()).fold(1.0, f64::max);
        area.fill(&WHITE)?;
        let area = area.titled(&self.title, ("sans-serif", 22))?.titled(&self.subtitle, ("sans-serif", 15))?;
        let mut chart = ChartBuilder::on(&area)
            .margin(16)
            .x_label_area_size(44)
            .y_label_area_size(72)
            .build_cartesian_2d(0.0..end(|point| point.0), 0.0..end(|point| point.1))?;
        chart
            .configure_mesh()
            .max_light_lines(0)
            .label_style(("sans-serif", 15))
            .x_desc(&self.x_label)
            .y_desc(&self.y_label)
            .draw()?;
        for (series, colour) in self.series.iter().zip(COLOURS.iter().cycle()) {
            // The first line is wider, so that a later one with the same values does not hide it.
            let style = colour.stroke_width(if *colour == COLOURS[0] { 6 } else { 2 });
            let line = chart.draw_series(LineSeries::new(series.points.iter().copied(), style))?;
            line.label(&series.label).legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], style));
        }
        chart
            .configure_series_labels()
            .position(SeriesLabelPosition::UpperRight)
            .background_style(WHITE)
            .label_font(("sans-serif", 15))
            .draw()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plot_names_its_axes_and_series_and_escapes_them() {
        let plot = Plot {
            title: "a < b & c".to_owned(),
            subtitle: "conditions".to_owned(),
            x_label: "time in s".to_owned(),
            y_label: "requests/s".to_owned(),
            series: vec![Series { label: "jitter 10 %".to_owned(), points: vec![(0.0, 0.0), (1.0, 12_000.0)] }],
        };
        let svg = plot.to_svg();
        for part in ["a &lt; b &amp; c", "time in s", "requests/s", "jitter 10 %", "<polyline", "</svg>"] {
            assert!(svg.contains(part), "{part}");
        }
    }
}
