//! Chooses the bins of a histogram that shows the shape of a distribution.

use quipu_spec::job::Reduction;

/// The probabilities of the quantiles that [`histogram_bins`] takes.
pub const HISTOGRAM_PROBES: [f64; 4] = [0.0, 0.01, 0.99, 1.0];
const BINS_MAX: u32 = 60;

/// Returns a histogram whose bin edges are round numbers or, if `is_whole`, lie halfway between integers. A long tail
/// is cut off, because it would leave only a few bins for all other values.
pub fn histogram_bins([min, low, high, max]: [f64; 4], is_whole: bool) -> Reduction {
    let margin = if low < high { (high - low) / 3.0 } else { f64::INFINITY };
    let (min, max) = (min.max(low - margin), max.min(high + margin));
    let (shift, width_min) = if is_whole { (0.5, 1.0) } else { (0.0, 0.0) };
    let needed = ((max - min) / f64::from(BINS_MAX)).max(width_min);
    let power = 10_f64.powf(needed.log10().floor());
    let width = [1.0, 2.0, 5.0, 10.0].into_iter().map(|factor| factor * power).find(|width| *width >= needed);
    let Some(width) =
        width.filter(|width| (max - min).is_finite() && (1e-300..1e300).contains(width) && *width > max.abs() * 1e-12)
    else {
        return Reduction::AutoHistogram { bins: BINS_MAX / 2 };
    };
    let (first, last) = ((min / width).floor(), ((max + shift) / width).ceil());
    Reduction::Histogram { lo: first * width - shift, hi: last * width - shift, bins: (last - first) as u32 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_integer_range_gets_one_bin_per_value() {
        assert_eq!(histogram_bins([2.0, 2.0, 12.0, 12.0], true), Reduction::Histogram { lo: 1.5, hi: 12.5, bins: 11 });
    }

    #[test]
    fn long_tail_is_cut_off() {
        assert_eq!(histogram_bins([0.1, 1.0, 76.0, 1e9], false), Reduction::Histogram { lo: 0.0, hi: 102.0, bins: 51 });
    }

    #[test]
    fn degenerate_range_gets_automatic_bins() {
        for quantiles in [[3.0; 4], [0.0; 4], [f64::NAN; 4], [-f64::MAX, 0.0, 0.0, f64::MAX]] {
            assert!(matches!(histogram_bins(quantiles, false), Reduction::AutoHistogram { .. }), "{quantiles:?}");
        }
    }
}
