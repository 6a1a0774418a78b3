//! Rounds the values of a result that are estimates, and marks them as approximate.

use super::format;
use maud::{Markup, html};
use quipu_calc::reduce::{DISTINCT_EXACT_MAX, VALUES_KEPT_MAX};
use quipu_chart::{number_text, round_to_digits};
use quipu_spec::job::ResultEstimates;

/// Significant digits shown for an estimated quantile, whose relative error is at most 0.1 %.
const QUANTILE_DIGITS: usize = 4;
/// Significant digits shown for an estimated distinct count, whose standard error is 0.41 %.
const DISTINCT_DIGITS: usize = 3;
/// A quantile whose text has at most this many characters is shown unrounded, because the quantiles of a small group
/// are exact.
const UNROUNDED_LETTERS_MAX: usize = 10;

/// The names of the results that are estimates.
#[derive(Debug, Default)]
pub(super) struct Estimates {
    quantiles: Vec<String>,
    distinct_counts: Vec<String>,
}

impl Estimates {
    pub(super) fn new(estimates: &ResultEstimates) -> Self {
        let quantiles = estimates.quantiles.keys().cloned().collect();
        Self { quantiles, distinct_counts: estimates.distinct_counts.iter().cloned().collect() }
    }

    /// Renders a value of the result `name`. An estimate is rounded and marked, with all its digits in a tooltip.
    pub(super) fn value(&self, name: &str, text: &str) -> Markup {
        match self.rounded(name, text) {
            Some(rounded) => html! { span title={ "Estimate: " (text) } { "≈\u{202f}" (rounded) } },
            None => html! { (text) },
        }
    }

    fn rounded(&self, name: &str, text: &str) -> Option<String> {
        let is_in = |names: &[String]| names.iter().any(|other| other == name);
        let value = text.parse::<f64>().ok().filter(|value| value.is_finite())?;
        if is_in(&self.distinct_counts) && value > DISTINCT_EXACT_MAX as f64 {
            Some(round_to_digits(value, DISTINCT_DIGITS).to_string())
        } else if !is_in(&self.quantiles) {
            None
        } else if text.len() > UNROUNDED_LETTERS_MAX {
            Some(number_text(round_to_digits(value, QUANTILE_DIGITS), value))
        } else {
            Some(text.to_owned())
        }
    }

    /// Renders the legend for the symbol that marks estimates, if the job has estimates.
    pub(super) fn legend(&self) -> Markup {
        html! {
            @if !self.quantiles.is_empty() {
                p.note {
                    "≈ A quantile of more than " (format::count(VALUES_KEPT_MAX as u64)) " values is an estimate, with a "
                    "relative error of at most 0.1\u{202f}%. Submit the job with " code { "--exact" } " for the exact value."
                }
            }
            @if !self.distinct_counts.is_empty() {
                p.note {
                    "≈ A distinct count above " (format::count(DISTINCT_EXACT_MAX as u64)) " is an estimate, with a standard "
                    "error of 0.41\u{202f}%."
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Estimates, ResultEstimates};

    #[test]
    fn only_estimates_are_rounded() {
        let quantiles = [("median".into(), 49.0), ("p90".into(), 0.000_12)].into();
        let estimates = Estimates::new(&ResultEstimates {
            quantiles,
            distinct_counts: ["distinct".into()].into(),
            is_direct: false,
        });
        for (name, text, expected) in [
            ("median", "50015.979526551506", Some("50020")),
            ("p90", "0.12345678901234", Some("0.1235")),
            ("median", "49999.0", Some("49999.0")),
            ("median", "", None),
            ("distinct", "100251", Some("100000")),
            ("distinct", "65536", None),
            ("mean", "50015.979526551506", None),
        ] {
            assert_eq!(estimates.rounded(name, text).as_deref(), expected, "{name} = {text}");
        }
    }

    #[test]
    fn exact_results_are_not_marked_as_estimates() {
        let estimates = Estimates::new(&ResultEstimates::default());
        assert_eq!(estimates.value("median", "50015.979526551506").into_string(), "50015.979526551506");
        assert_eq!(estimates.legend().into_string(), "");
    }
}
