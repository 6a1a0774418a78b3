//! Charts of results, for the dashboard and the command line. The kind of chart is chosen once, then rendered as SVG or
//! as text.
use quipu_calc::render::record::csv_line;
use quipu_spec::job::INDEX_COLUMNS;

mod bins;
mod choice;
mod svg;
mod text;
mod ticks;

pub use bins::{HISTOGRAM_PROBES, histogram_bins};
pub use choice::{ChartKeys, charts_of};
pub use svg::svg_document;

/// Maximum size in bytes of a result that is charted. An image could not show more.
pub const CHART_BYTES_MAX: usize = 8 << 20;
/// Maximum number of lines in a chart, and of charts for a result.
const SERIES_MAX: usize = 6;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChartError {
    #[error("there is nothing to draw: no result is a finite number or a histogram")]
    NoNumbers,
    #[error("a chart needs one or two axes or group keys, and the result has {0}")]
    Keys(usize),
    #[error("a chart can show at most {0} {1}, and the result has more")]
    TooMany(usize, &'static str),
}

#[derive(Debug)]
pub struct Chart {
    /// The name of the plotted value.
    name: String,
    /// The name of the key or axis that the value is plotted against.
    over: String,
    shape: ChartShape,
}

#[derive(Debug)]
enum ChartShape {
    Lines {
        x: ChartAxis,
        y: ChartAxis,
        lines: Vec<ChartLine>,
    },
    Bars {
        axis: ChartAxis,
        bars: Vec<(String, ChartValue)>,
    },
    /// The first-order and the total Sobol index of each input, by descending total.
    Tornado {
        axis: ChartAxis,
        inputs: Vec<(String, [ChartValue; 2])>,
    },
    Bins {
        x: ChartAxis,
        y: ChartAxis,
        edges: Vec<f64>,
        counts: Vec<u64>,
        marks: Vec<(String, f64)>,
        /// A note on the values that are in no bin, if there are any.
        outside: Option<String>,
    },
    /// A heat map. Each entry of `cells` holds a column index, a row index and a value.
    Heat {
        axis: ChartAxis,
        down: String,
        columns: Vec<String>,
        rows: Vec<String>,
        cells: Vec<(usize, usize, ChartValue)>,
    },
}

#[derive(Debug)]
struct ChartLine {
    name: String,
    /// The line's name in the legend. A name that is a long number is rounded.
    label: String,
    points: Vec<[ChartValue; 2]>,
}

/// A value of the result, both as its original text and as a number. The number is NaN for a null.
#[derive(Clone, Debug)]
struct ChartValue {
    text: String,
    number: f64,
    /// The 95 % confidence interval, if it is known and finite.
    interval: Option<[f64; 2]>,
}

impl ChartValue {
    /// Returns the numbers that an axis must span to show the value.
    fn extent(&self) -> impl Iterator<Item = f64> + use<> {
        self.interval.into_iter().flatten().chain([self.number])
    }

    /// Returns the original text, or else the value and its interval with the digits that are significant.
    fn described(&self) -> String {
        let Some(([low, high], axis)) = self.interval.zip(ChartAxis::around(self.extent())) else {
            return self.text.clone();
        };
        let axis = ChartAxis { high: axis.low + 10.0 * (axis.high - axis.low), ..axis };
        format!("{} ({} to {})", axis.label(self.number), axis.label(low), axis.label(high))
    }
}

#[derive(Clone, Copy, Debug)]
struct ChartAxis {
    low: f64,
    high: f64,
    scale: AxisScale,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AxisScale {
    Linear,
    /// Linear, in days since 1970.
    Time,
    Logarithmic,
}

const DAY_SECONDS: f64 = 86_400.0;

impl ChartAxis {
    /// Returns the axis that spans the finite `values`.
    fn around(values: impl Iterator<Item = f64>) -> Option<Self> {
        let finite = values.filter(|value| value.is_finite());
        let (low, high) = finite.fold((f64::INFINITY, f64::NEG_INFINITY), |(low, high), x| (low.min(x), high.max(x)));
        // Pad a range that is no wider than a few rounding errors.
        let padding = if high - low < (low.abs() * 2e-15).max(1e-300) { low.abs().max(1.0) * 0.5 } else { 0.0 };
        let (low, high) = (low - padding, high + padding);
        (high - low).is_finite().then_some(Self { low, high, scale: AxisScale::Linear })
    }

    /// Returns this axis on a logarithmic scale, if its numbers are positive.
    fn logarithmic(self) -> Self {
        if self.low > 0.0 { Self { scale: AxisScale::Logarithmic, ..self } } else { self }
    }

    /// Returns the position of `value`, from 0 at the axis's lower end to 1 at its upper end.
    fn share(&self, value: f64) -> f64 {
        let scaled = |x: f64| if self.scale == AxisScale::Logarithmic { x.ln() } else { x };
        (scaled(value) - scaled(self.low)) / (scaled(self.high) - scaled(self.low))
    }

    /// Returns the order of magnitude of the axis's length.
    fn magnitude(&self) -> i32 {
        (self.high - self.low).log10().floor() as i32
    }

    /// Formats a value with the digits that are significant on this axis.
    fn label(&self, value: f64) -> String {
        if self.scale == AxisScale::Time
            && let Ok(moment) = jiff::Timestamp::from_second((value * DAY_SECONDS).round() as i64)
        {
            return moment.strftime(if self.high - self.low < 5.0 { "%m-%d %T" } else { "%F" }).to_string();
        }
        let digits = value.abs().log10().floor() + 3.0 - f64::from(self.magnitude());
        let digits = if self.scale == AxisScale::Logarithmic { digits.max(6.0) } else { digits };
        let rounded = if digits < 0.0 { 0.0 } else { round_to_digits(value, digits as usize + 1) };
        number_text(rounded, rounded)
    }

    fn ends(&self) -> [String; 2] {
        [self.low, self.high].map(|end| self.label(end))
    }
}

impl Chart {
    /// Returns the chart's data as CSV.
    pub fn csv(&self) -> String {
        let Self { name, over, shape } = self;
        let mut text = Vec::new();
        let mut row = |cells: &[&str]| text.extend(csv_line(cells, b','));
        match shape {
            ChartShape::Lines { lines, .. } => {
                row(&["line", over, "value"]);
                lines
                    .iter()
                    .for_each(|line| line.points.iter().for_each(|[x, y]| row(&[&line.name, &x.text, &y.text])));
            }
            ChartShape::Bars { bars, .. } => {
                row(&[over, name]);
                bars.iter().for_each(|(label, value)| row(&[label, &value.text]));
            }
            ChartShape::Tornado { inputs, .. } => {
                row(&[over, INDEX_COLUMNS[0], INDEX_COLUMNS[1]]);
                inputs.iter().for_each(|(input, [first, total])| row(&[input, &first.text, &total.text]));
            }
            ChartShape::Bins { edges, counts, .. } => {
                row(&["from", "to", name]);
                for (edges, count) in edges.windows(2).zip(counts) {
                    row(&[&edges[0].to_string(), &edges[1].to_string(), &count.to_string()]);
                }
            }
            ChartShape::Heat { down, columns, rows, cells, .. } => {
                row(&[over, down, name]);
                cells.iter().for_each(|(x, y, value)| row(&[&columns[*x], &rows[*y], &value.text]));
            }
        }
        String::from_utf8_lossy(&text).into_owned()
    }

    /// Returns a description for screen readers, which is also the title in a terminal.
    fn summary(&self) -> String {
        let Self { name, over, shape } = self;
        match shape {
            ChartShape::Lines { x, y, .. } => {
                let scale = if x.scale == AxisScale::Logarithmic { " (log scale)" } else { "" };
                format!("{name} over {over}{scale} from {}; between {}", x.ends().join(" to "), y.ends().join(" and "))
            }
            ChartShape::Bars { .. } if over.is_empty() => name.clone(),
            ChartShape::Bars { .. } | ChartShape::Tornado { .. } => format!("{name} by {over}"),
            ChartShape::Bins { x, counts, .. } => {
                let values = counts.iter().copied().fold(0, u64::saturating_add);
                format!("Histogram of {values} values in {} bins from {}", counts.len(), x.ends().join(" to "))
            }
            ChartShape::Heat { axis, down, .. } => {
                format!("{name} over {over} and {down}; between {}", axis.ends().join(" and "))
            }
        }
    }
}

/// Rounds a number to `digits` significant digits, at least one.
pub fn round_to_digits(value: f64, digits: usize) -> f64 {
    format!("{value:.*e}", digits.saturating_sub(1)).parse().unwrap_or(value)
}

/// Formats a number, in scientific notation if `scale` is very large or very small.
pub fn number_text(value: f64, scale: f64) -> String {
    let is_plain = value == 0.0 || (1e-4..1e7).contains(&scale.abs());
    if is_plain { value.to_string() } else { format!("{value:e}") }.replace('-', "−")
}

/// Truncates a text, and replaces control characters and those that XML forbids.
fn clipped(text: &str, chars_max: usize) -> String {
    let is_long = text.chars().nth(chars_max).is_some();
    let sanitize = |letter: char| {
        if letter.is_control() || matches!(letter, '\u{fffe}' | '\u{ffff}') { '\u{fffd}' } else { letter }
    };
    text.chars().take(chars_max - usize::from(is_long)).map(sanitize).chain(is_long.then_some('…')).collect()
}
