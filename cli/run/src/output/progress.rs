//! Shows a job's progress on standard error: as a bar on a terminal, and otherwise, with `--progress always`, as a line
//! every few seconds.

use indicatif::{HumanCount, ProgressBar, ProgressDrawTarget, ProgressState, ProgressStyle};
use quipu_api::service::JobView;
use std::fmt::Write as _;
use std::io::Write as _;
use std::time::{Duration, Instant};

/// Whether progress is shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProgressMode {
    #[default]
    Auto,
    Always,
    Never,
}

impl ProgressMode {
    /// The progress modes, each with its name and description.
    pub const CHOICES: &[(&str, Self, &str)] = &[
        ("auto", Self::Auto, "On a terminal, unless it would mix with the output"),
        ("always", Self::Always, "Always; as separate lines if standard error is not a terminal"),
        ("never", Self::Never, "Never"),
    ];
}

/// The delay before the bar appears, so that a short job shows none.
const QUIET: Duration = Duration::from_millis(400);
/// Interval between progress lines.
const LINE_EVERY: Duration = Duration::from_secs(2);

/// A job's progress as `(work done, total work if known, current stage)`. Work is counted in rows, or in thousandths of
/// the job if a stage is given.
pub type ReportedProgress = (u64, Option<u64>, Option<String>);

fn reported(job: &JobView) -> ReportedProgress {
    let (done, total) = job.completion().map_or((job.rows_done, None), |(done, total)| (done, Some(total)));
    (done, total, job.progress.as_ref().map(ToString::to_string))
}

pub enum ProgressDisplay {
    Bar {
        /// The progress bar. It stays hidden until the first update after the delay [`QUIET`].
        bar: ProgressBar,
        started: Instant,
    },
    Lines {
        last: Instant,
    },
    /// Sends progress to a host program, which displays it.
    Reported(tokio::sync::watch::Sender<ReportedProgress>),
    Off,
}

impl ProgressDisplay {
    /// Chooses how progress is displayed. `terminal` means that standard error is a terminal, and `mixes` means that
    /// the result rows are printed to the terminal too.
    pub fn new(mode: ProgressMode, quiet: bool, terminal: bool, mixes: bool) -> Self {
        let wanted = match mode {
            ProgressMode::Always => true,
            ProgressMode::Never => false,
            ProgressMode::Auto => terminal && !mixes && !quiet,
        };
        if !wanted {
            Self::Off
        } else if terminal {
            let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::hidden());
            Self::Bar { bar, started: Instant::now() }
        } else {
            Self::Lines { last: Instant::now() }
        }
    }

    /// Returns whether progress is shown. If it is not, the caller need not watch the job's status.
    pub(crate) fn is_on(&self) -> bool {
        !matches!(self, Self::Off)
    }

    pub fn update(&mut self, job: &JobView) {
        match self {
            Self::Bar { bar, started } => {
                if started.elapsed() < QUIET || job.state.is_final() {
                    return;
                }
                let (done, total, stage) = reported(job);
                let stage = stage.unwrap_or_default();
                if bar.is_hidden() || total != bar.length() || stage != bar.message() {
                    bar.set_style(style(job));
                    bar.set_message(stage);
                    total.map_or_else(|| bar.unset_length(), |total| bar.set_length(total));
                }
                if bar.is_hidden() {
                    bar.set_draw_target(ProgressDrawTarget::stderr());
                    bar.set_elapsed(started.elapsed());
                }
                bar.set_position(done);
            }
            Self::Lines { last } => {
                if last.elapsed() >= LINE_EVERY || job.state.is_final() {
                    *last = Instant::now();
                    let _ = writeln!(std::io::stderr(), "{}", line(job));
                }
            }
            Self::Reported(sender) => _ = sender.send_replace(reported(job)),
            Self::Off => {}
        }
    }

    pub fn clear(&self) {
        if let Self::Bar { bar, .. } = self {
            bar.finish_and_clear();
        }
    }
}

const STAGES_TEMPLATE: &str = "{percent:>3} % [{bar:30}] {msg}  {elapsed}";
const TOTAL_TEMPLATE: &str = "{percent:>3} % [{bar:30}] {rows} of {total} rows  {rate} rows/s  {eta} left";
const ESTIMATE_TEMPLATE: &str = "{percent:>3} % [{bar:30}] {rows} of about {total} rows  {rate} rows/s  {eta} left";
const SPINNER_TEMPLATE: &str = "{spinner} {rows} rows  {rate} rows/s  {elapsed}";

fn style(job: &JobView) -> ProgressStyle {
    let template = if job.progress.is_some() {
        STAGES_TEMPLATE
    } else if job.rows_total.is_some() {
        TOTAL_TEMPLATE
    } else if job.rows_estimate.is_some() {
        ESTIMATE_TEMPLATE
    } else {
        SPINNER_TEMPLATE
    };
    // Parsing fails only on a typo in the template, in which case the default bar is used.
    ProgressStyle::with_template(template)
        .unwrap_or_else(|_| ProgressStyle::default_bar())
        .with_key("rows", |state: &ProgressState, w: &mut dyn std::fmt::Write| {
            let _ = write!(w, "{}", HumanCount(state.pos()));
        })
        .with_key("total", |state: &ProgressState, w: &mut dyn std::fmt::Write| {
            let _ = write!(w, "{}", HumanCount(state.len().unwrap_or(0)));
        })
        .with_key("rate", |state: &ProgressState, w: &mut dyn std::fmt::Write| {
            let _ = w.write_str(&rate(state.per_sec()));
        })
        .progress_chars("=> ")
}

/// Formats a rate compactly, such as `1.25 M` or `980`.
pub fn rate(per_s: f64) -> String {
    match per_s {
        r if r >= 1e9 => format!("{:.2} G", r / 1e9),
        r if r >= 1e6 => format!("{:.2} M", r / 1e6),
        r if r >= 1e4 => format!("{:.1} k", r / 1e3),
        // Adding 0.0 turns -0 into +0.
        r => format!("{:.0}", r + 0.0),
    }
}

fn line(job: &JobView) -> String {
    if let Some(progress) = &job.progress {
        return format!("progress: {} %, {progress}", progress.permille / 10);
    }
    let mut text = format!("progress: {}", job.rows_done);
    if let Some(total) = job.rows_total {
        let _ = write!(text, " of {total}");
    } else if let Some((_, total)) = job.completion() {
        let _ = write!(text, " of about {total}");
    }
    text.push_str(" rows");
    if job.elapsed_ms > 0 {
        let _ = write!(text, ", {} rows/s", rate(job.rows_done as f64 * 1000.0 / job.elapsed_ms as f64));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimated_total_is_never_below_the_rows_done() {
        let job = JobView { rows_total: None, elapsed_ms: 0, ..crate::harness::view(quipu_spec::ids::JobId(1)) };
        let lines = [40, 9].map(|rows| line(&JobView { rows_estimate: Some(rows), ..job.clone() }));
        assert_eq!(lines, ["progress: 10 of about 40 rows", "progress: 10 of about 10 rows"]);
    }

    #[test]
    fn rates_use_si_prefixes() {
        assert_eq!(rate(12.3), "12");
        assert_eq!(rate(12_345.0), "12.3 k");
        assert_eq!(rate(2_500_000.0), "2.50 M");
        assert_eq!(rate(2.7e9), "2.70 G");
    }

    #[test]
    fn automatic_progress_bar_is_off_when_rows_go_to_the_terminal() {
        assert!(ProgressDisplay::new(ProgressMode::Auto, false, true, false).is_on());
        assert!(!ProgressDisplay::new(ProgressMode::Auto, false, true, true).is_on());
        assert!(!ProgressDisplay::new(ProgressMode::Auto, true, true, false).is_on());
        assert!(!ProgressDisplay::new(ProgressMode::Auto, false, false, false).is_on());
        assert!(!ProgressDisplay::new(ProgressMode::Never, false, true, false).is_on());
        assert!(matches!(ProgressDisplay::new(ProgressMode::Always, true, false, true), ProgressDisplay::Lines { .. }));
    }

    #[test]
    fn progress_shows_the_name_of_the_current_stage() {
        let progress =
            quipu_api::service::StagedProgress { stage: "merge".into(), number: 2, stages: 3, permille: 615 };
        let job = JobView { progress: Some(progress), ..crate::harness::view(quipu_spec::ids::JobId(1)) };
        assert_eq!(line(&job), "progress: 61 %, merge (2 of 3)");
        assert_eq!(reported(&job), (615, Some(1000), Some("merge (2 of 3)".into())));
    }

    #[test]
    fn progress_bar_templates_are_valid() {
        for template in [STAGES_TEMPLATE, TOTAL_TEMPLATE, ESTIMATE_TEMPLATE, SPINNER_TEMPLATE] {
            assert!(ProgressStyle::with_template(template).is_ok(), "{template}");
        }
    }
}
