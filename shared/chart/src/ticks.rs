//! Chooses the ticks of an axis: round values, spaced so that their labels do not overlap.

use super::{AxisScale, ChartAxis, DAY_SECONDS, clipped, number_text, round_to_digits};
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use std::collections::HashSet;

/// Width of a digit in the charts' font, in pixels.
pub(crate) const CHAR_WIDTH: f64 = 7.5;
pub(crate) const LINE_HEIGHT: f64 = 14.0;
pub(crate) const LABEL_CHARS_MAX: usize = 28;
/// Minimum space between two labels, in pixels.
pub(crate) const LABEL_GAP: f64 = 10.0;
const INTERVALS_MAX: f64 = 10.0;
/// Maximum length of a number in a label. Longer numbers are rounded.
const NUMBER_CHARS_MAX: usize = 10;
const STEPS_SECONDS: [i64; 20] = [
    1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1_800, 3_600, 7_200, 10_800, 21_600, 43_200, 86_400, 172_800, 604_800,
];
const STEPS_MONTHS: [i32; 15] = [1, 2, 3, 6, 12, 24, 60, 120, 240, 600, 1_200, 2_400, 6_000, 12_000, 24_000];
const MONTH_DAYS: f64 = 30.436_875;

#[derive(Clone, Debug)]
pub(crate) struct Tick {
    /// Position on the axis, from 0 to 1.
    pub(crate) share: f64,
    pub(crate) label: String,
}

/// The direction of an axis and its length in pixels.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Ruler {
    Horizontal(f64),
    Vertical(f64),
}

impl Ruler {
    /// Returns the ticks of a continuous axis.
    pub(crate) fn ticks(self, axis: &ChartAxis) -> Vec<Tick> {
        let own = match axis.scale {
            AxisScale::Linear => None,
            AxisScale::Time => time_ticks(axis).find(|ticks| self.fits(ticks)),
            AxisScale::Logarithmic => log_ticks(axis).find(|ticks| ticks.len() > 2 && self.fits(ticks)),
        };
        own.or_else(|| number_ticks(axis).find(|ticks| self.fits(ticks))).unwrap_or_default()
    }

    /// Returns the ticks of a heat map's axis, which has one cell of equal size for each distinct key value in
    /// `levels`.
    ///
    /// Evenly spaced numbers get ticks at round numbers. Otherwise the cells are labelled, as many of them as fit.
    pub(crate) fn level_ticks(self, levels: &[String]) -> Vec<Tick> {
        if let Some(axis) = even_axis(levels) {
            let ticks = self.ticks(&axis);
            // Use the round ticks only if there are fewer ticks than cells: keys such as 1, 2, 3 need no ticks between
            // them.
            if ticks.len() < levels.len() {
                return ticks;
            }
        }
        let labels = short_labels(levels);
        let tick = |index: usize| Tick {
            share: (index as f64 + 0.5) / labels.len() as f64,
            label: clipped(&labels[index], LABEL_CHARS_MAX),
        };
        let mut candidates = (1..=labels.len()).map(|step| (0..labels.len()).step_by(step).map(tick).collect());
        candidates.find(|ticks: &Vec<Tick>| self.fits(ticks)).unwrap_or_default()
    }

    fn fits(self, ticks: &[Tick]) -> bool {
        ticks.windows(2).all(|pair| {
            let (length, needed) = match self {
                Self::Horizontal(length) => (length, text_width(&pair[0].label).midpoint(text_width(&pair[1].label))),
                Self::Vertical(length) => (length, LINE_HEIGHT),
            };
            (pair[1].share - pair[0].share) * length >= needed + LABEL_GAP
        })
    }
}

/// Estimates the width of a text in pixels. The viewer chooses the font, so it cannot be measured.
pub(crate) fn text_width(text: &str) -> f64 {
    let digits = |letter: char| match letter {
        '\u{2e80}'.. => 2.0,
        'm' | 'w' | 'M' | 'W' => 1.6,
        _ if letter.is_uppercase() => 1.25,
        _ => 1.0,
    };
    text.chars().map(digits).sum::<f64>() * CHAR_WIDTH
}

/// Rounds the long floats among `labels` to the fewest digits, at least four, that keep different labels different.
pub(crate) fn short_labels(labels: &[String]) -> Vec<String> {
    let shorten = |label: &String, digits: usize| match label.parse::<f64>() {
        Ok(value) if label.len() > NUMBER_CHARS_MAX && label.contains('.') => {
            number_text(round_to_digits(value, digits), value)
        }
        _ => label.clone(),
    };
    let distinct = |labels: &[String]| labels.iter().collect::<HashSet<_>>().len();
    let wanted = distinct(labels);
    let mut candidates = (4..16).map(|digits| labels.iter().map(|label| shorten(label, digits)).collect());
    candidates.find(|short: &Vec<String>| distinct(short) == wanted).unwrap_or_else(|| labels.to_vec())
}

/// Returns the axis that the cells of `levels` cover, if they are evenly spaced on a linear or logarithmic scale.
fn even_axis(levels: &[String]) -> Option<ChartAxis> {
    let values: Vec<f64> = levels.iter().map(|level| level.parse().ok()).collect::<Option<_>>()?;
    let (first, last) = (*values.first()?, *values.last()?);
    if is_geometric(&values) {
        let half_step = (values[1] / first).sqrt();
        return ChartAxis::around([first / half_step, last * half_step].into_iter()).map(ChartAxis::logarithmic);
    }
    let step = (last - first) / (values.len() - 1) as f64;
    let is_even = values.windows(2).all(|pair| (pair[1] - pair[0] - step).abs() < step * 1e-3);
    let (low, high) = (first - step / 2.0, last + step / 2.0);
    ChartAxis::around([low, high].into_iter()).filter(|axis| is_even && axis.low == low)
}

/// Whether `values` are positive with a constant ratio, and not nearly evenly spaced.
pub(crate) fn is_geometric(values: &[f64]) -> bool {
    let [first, second, .., last] = *values else { return false };
    let is_wide = first > 0.0 && second > 0.0 && (last / first).ln().abs() > 0.1;
    is_wide && values.windows(2).all(|pair| (pair[1] / pair[0] / (second / first) - 1.0).abs() < 1e-9)
}

/// Returns the float nearest to a decimal. Multiplying would give 0.30000000000000004.
fn decimal(digits: i64, exponent: i32) -> f64 {
    format!("{digits}e{exponent}").parse().unwrap_or(f64::NAN)
}

/// Yields candidate sets of ticks for a logarithmic axis: 1, 2 and 5 in each decade, then ever fewer powers of ten.
fn log_ticks(axis: &ChartAxis) -> impl Iterator<Item = Vec<Tick>> {
    let [first, last] = [axis.low, axis.high].map(|end| end.log10().floor() as i32);
    let scale = if axis.low < 1e-4 { axis.low } else { axis.high };
    let fine = (last - first <= 3).then_some((&[1, 2, 5][..], 1));
    fine.into_iter().chain([1, 2, 3, 5, 10, 20, 50, 100].map(|step| (&[1][..], step))).map(move |(factors, step)| {
        let exponents = (first..=last).filter(|exponent| exponent % step == 0);
        let values = exponents.flat_map(|exponent| factors.iter().map(move |factor| decimal(*factor, exponent)));
        within(axis, values.map(|value| (value, number_text(value, scale))))
    })
}

/// Yields candidate sets of ticks, from the finest step to the coarsest. Each step is 1, 2 or 5 times a power of ten.
fn number_ticks(axis: &ChartAxis) -> impl Iterator<Item = Vec<Tick>> {
    let scale = axis.low.abs().max(axis.high.abs());
    let exponents = axis.magnitude() - 1..=axis.magnitude() + 1;
    exponents.flat_map(|exponent| [1, 2, 5].map(|factor| (factor, exponent))).filter_map(move |(factor, exponent)| {
        let step = decimal(factor, exponent);
        let values = multiples(axis, step)?.map(|index| decimal(index * factor, exponent));
        Some(within(axis, values.map(|value| (value, number_text(value, scale)))))
    })
}

/// Yields candidate sets of ticks at whole seconds, minutes, hours, days, months and years in UTC, from the finest step
/// to the coarsest.
fn time_ticks(axis: &ChartAxis) -> impl Iterator<Item = Vec<Tick>> {
    let tick =
        |time: Timestamp, format: &str| (time.as_second() as f64 / DAY_SECONDS, time.strftime(format).to_string());
    let fixed = STEPS_SECONDS.into_iter().filter_map(move |seconds| {
        let format = match seconds {
            ..60 => "%m-%d %T",
            60..86_400 => "%m-%d %H:%M",
            _ => "%F",
        };
        let indices = multiples(axis, seconds as f64 / DAY_SECONDS)?;
        let times = indices.filter_map(|index| Timestamp::from_second(index * seconds).ok());
        Some(within(axis, times.map(|time| tick(time, format))))
    });
    let monthly = STEPS_MONTHS.into_iter().filter_map(move |months| {
        let format = if months < 12 { "%Y-%m" } else { "%Y" };
        // Count days from the year 0, so that steps of several years fall on round years.
        let shift = 1970.0 * 12.0 * MONTH_DAYS;
        let shifted = ChartAxis { low: axis.low + shift, high: axis.high + shift, ..*axis };
        let indices = multiples(&shifted, f64::from(months) * MONTH_DAYS)?;
        let times = indices.filter_map(|index| month_start(index * i64::from(months)));
        Some(within(axis, times.map(|time| tick(time, format))))
    });
    fixed.chain(monthly)
}

/// Returns the start of a month, counted from January of the year 0.
fn month_start(month: i64) -> Option<Timestamp> {
    let date = Date::new(month.div_euclid(12).try_into().ok()?, month.rem_euclid(12) as i8 + 1, 1).ok()?;
    Some(date.to_zoned(TimeZone::UTC).ok()?.timestamp())
}

/// Returns the indices of the multiples of `step` that cover the axis, or `None` if the step is too fine.
fn multiples(axis: &ChartAxis, step: f64) -> Option<impl Iterator<Item = i64> + use<>> {
    let is_coarse = (axis.high - axis.low) / step <= INTERVALS_MAX;
    is_coarse.then(|| (axis.low / step).floor() as i64..=(axis.high / step).ceil() as i64)
}

fn within(axis: &ChartAxis, labelled: impl Iterator<Item = (f64, String)>) -> Vec<Tick> {
    let ticks = labelled.map(|(value, label)| Tick { share: axis.share(value), label });
    ticks.filter(|tick| (0.0..=1.0).contains(&tick.share)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENGTH: f64 = 840.0;
    const ACROSS: Ruler = Ruler::Horizontal(LENGTH);

    fn axis(low: f64, high: f64) -> ChartAxis {
        ChartAxis::around([low, high].into_iter()).unwrap()
    }

    fn labels(ticks: &[Tick]) -> String {
        ticks.iter().map(|tick| tick.label.as_str()).collect::<Vec<_>>().join(" | ")
    }

    fn levels(values: impl IntoIterator<Item = f64>) -> Vec<String> {
        values.into_iter().map(|value| value.to_string()).collect()
    }

    fn assert_apart(ticks: &[Tick]) {
        assert!(ticks.len() >= 2, "{ticks:?}");
        for pair in ticks.windows(2) {
            let end = pair[0].share * LENGTH + text_width(&pair[0].label) / 2.0;
            let start = pair[1].share * LENGTH - text_width(&pair[1].label) / 2.0;
            assert!(end < start, "{ticks:?}");
            assert_ne!(pair[0].label, pair[1].label);
        }
    }

    #[test]
    fn logarithmic_ticks_are_evenly_spaced_decades() {
        let ticks = ACROSS.ticks(&axis(0.01, 100.0).logarithmic());
        assert_eq!(labels(&ticks), "0.01 | 0.1 | 1 | 10 | 100");
        assert!((ticks[1].share - 0.25).abs() < 1e-9, "{ticks:?}");
    }

    #[test]
    fn logarithmic_tick_labels_never_overlap() {
        for (low, high) in [(1e-300, 1e300), (1e-9, 1e9), (1.0, 30.0), (3.0, 4.0)] {
            assert_apart(&ACROSS.ticks(&axis(low, high).logarithmic()));
        }
    }

    #[test]
    fn numeric_ticks_are_round_numbers() {
        assert_eq!(labels(&ACROSS.ticks(&axis(-0.13, 0.47))), "−0.1 | 0 | 0.1 | 0.2 | 0.3 | 0.4");
    }

    #[test]
    fn all_labels_of_an_axis_use_the_same_notation() {
        assert_eq!(labels(&ACROSS.ticks(&axis(0.0, 2.1e7))), "0 | 5e6 | 1e7 | 1.5e7 | 2e7");
    }

    #[test]
    fn tick_labels_never_overlap() {
        for exponent in [-280, -7, -1, 0, 6, 15, 300] {
            for low in [-1.234_567, 0.0, 9.876_543] {
                for span in [3e-9, 1e-6, 0.07, 1.0, 9.99, 470.0] {
                    let unit = 10_f64.powi(exponent);
                    assert_apart(&ACROSS.ticks(&axis(low * unit, (low + span) * unit)));
                }
            }
        }
    }

    #[test]
    fn time_ticks_fall_on_calendar_boundaries() {
        // Day 19,723 is 2024-01-01.
        for (days, expected) in [
            (0.2, "01-01 00:00 | 01-01 01:00"),
            (6.0, "2024-01-01 | 2024-01-02"),
            (366.0, "2024-01 | 2024-03"),
            (15_000.0, "2025 | 2030"),
        ] {
            let ticks = ACROSS.ticks(&ChartAxis { scale: AxisScale::Time, ..axis(19_723.0, 19_723.0 + days) });
            assert_eq!(labels(&ticks[..2]), expected);
            assert_apart(&ticks);
        }
    }

    #[test]
    fn evenly_spaced_heat_map_keys_get_ticks_at_round_numbers() {
        let ticks = ACROSS.level_ticks(&levels((0..30).map(|index| -1.0 + f64::from(index) * 2.0 / 29.0)));
        assert_eq!(labels(&ticks), "−1 | −0.5 | 0 | 0.5 | 1");
        assert!((ticks[0].share - 0.5 / 30.0).abs() < 1e-9, "−1 is the centre of the first cell: {ticks:?}");
    }

    #[test]
    fn short_integer_axis_of_a_heat_map_has_no_fractional_ticks() {
        assert_eq!(labels(&ACROSS.level_ticks(&levels([1.0, 2.0, 3.0]))), "1 | 2 | 3");
    }

    #[test]
    fn labels_of_unevenly_spaced_heat_map_keys_are_rounded() {
        let ticks = ACROSS.level_ticks(&levels([1.0 / 3.0, 2.0 / 3.0, 100.0 / 7.0]));
        assert_eq!(labels(&ticks), "0.3333 | 0.6667 | 14.29");
    }

    #[test]
    fn rounding_keeps_labels_distinct() {
        assert_eq!(short_labels(&levels([1.000_011_111_111, 1.000_022_222_222])), ["1.00001", "1.00002"]);
    }

    #[test]
    fn integer_labels_keep_all_digits() {
        assert_eq!(short_labels(&["123456789012".to_owned()]), ["123456789012"]);
    }

    #[test]
    fn long_category_labels_are_skipped_to_avoid_overlap() {
        let names: Vec<String> = (0..50).map(|index| format!("Warehouse number {index}")).collect();
        assert_apart(&ACROSS.level_ticks(&names));
    }
}
