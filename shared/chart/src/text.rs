//! Charts as text for a terminal of 80 columns, without colours.

use super::ticks::short_labels;
use super::{Chart, ChartAxis, ChartLine, ChartShape, ChartValue, SERIES_MAX, clipped};
use std::fmt::{self, Display, Formatter};

const COLUMNS: usize = 64;
const ROWS: usize = 14;
const BAR_COLUMNS: f64 = 32.0;
const LABEL_CHARS_MAX: usize = 24;
const EIGHTHS: [&str; 8] = ["", "▏", "▎", "▍", "▌", "▋", "▊", "▉"];
const SHADES: [char; 5] = ['·', '░', '▒', '▓', '█'];
const SYMBOLS: [char; SERIES_MAX] = ['•', '+', 'o', 'x', '#', '~'];
/// The bits of the left and the right dot in each row of a Braille character, from the bottom row up.
const DOTS: [[u32; 2]; 4] = [[0x40, 0x80], [0x04, 0x20], [0x02, 0x10], [0x01, 0x08]];
const BRAILLE: u32 = 0x2800;

impl Display for Chart {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.summary())?;
        match &self.shape {
            ChartShape::Lines { x, y, lines } => {
                write_grid(f, &line_grid(x, y, lines), x.ends(), y.ends())?;
                if lines.len() > 1 {
                    for (line, symbol) in lines.iter().zip(SYMBOLS) {
                        writeln!(f, "{symbol} {}", line.label)?;
                    }
                }
                match &lines[..] {
                    [only] if let Some([at, last]) = only.points.last().filter(|[_, y]| y.interval.is_some()) => {
                        writeln!(f, "{} 95 % interval; at {}: {}", SHADES[1], at.text, last.described())
                    }
                    _ => Ok(()),
                }
            }
            ChartShape::Tornado { axis, inputs } => {
                let bars = inputs.iter().flat_map(|(input, [first, total])| {
                    [
                        (format!("{} total", clipped(input, LABEL_CHARS_MAX - 6)), total.clone()),
                        ("first".into(), first.clone()),
                    ]
                });
                write_bars(f, axis, &Vec::from_iter(bars))
            }
            ChartShape::Bars { axis, bars } => write_bars(f, axis, bars),
            ChartShape::Bins { x, y, edges, counts, marks, outside } => {
                let range = |edges: &[f64]| format!("{} to {}", x.label(edges[0]), x.label(edges[1]));
                let fits = edges.windows(2).all(|edges| range(edges).chars().count() <= LABEL_CHARS_MAX);
                let labels =
                    edges.windows(2).map(|edges| if fits { range(edges) } else { format!("≥ {}", x.label(edges[0])) });
                let values = counts.iter().map(|count| ChartValue {
                    text: count.to_string(),
                    number: *count as f64,
                    interval: None,
                });
                write_bars(f, y, &labels.zip(values).collect::<Vec<_>>())?;
                outside.iter().try_for_each(|note| writeln!(f, "{note}"))?;
                marks.iter().try_for_each(|(name, value)| writeln!(f, "{name}: {value}"))
            }
            ChartShape::Heat { axis, columns, rows, cells, .. } => {
                let mut grid = vec![[' '; COLUMNS]; rows.len().min(2 * ROWS)];
                for (x, y, value) in cells {
                    let (first, end) = (x * COLUMNS / columns.len(), (x + 1) * COLUMNS / columns.len());
                    let row = y * grid.len() / rows.len();
                    grid[row][first..end.max(first + 1)].fill(SHADES[step(axis.share(value.number), SHADES.len())]);
                }
                let ends = |all: &[String]| [0, all.len() - 1].map(|end| clipped(&all[end], 14));
                write_grid(f, &grid, ends(&short_labels(columns)), ends(&short_labels(rows)))?;
                writeln!(f, "{}", axis.ends().join(&format!(" {} ", String::from_iter(SHADES))))
            }
        }
    }
}

/// Returns the index of the interval that contains `share`, when 0 to 1 is divided into `steps` equal intervals.
fn step(share: f64, steps: usize) -> usize {
    ((share * steps as f64) as usize).min(steps - 1)
}

/// Draws a single line in Braille dots, or several lines with one symbol each. The first row is the lowest.
fn line_grid(x: &ChartAxis, y: &ChartAxis, lines: &[ChartLine]) -> [[char; COLUMNS]; ROWS] {
    let mut grid = [[' '; COLUMNS]; ROWS];
    for (line, symbol) in lines.iter().zip(SYMBOLS) {
        let mut last = None;
        for [a, b] in &line.points {
            let next = b.number.is_finite().then(|| (x.share(a.number), y.share(b.number)));
            let (Some(to), before) = (next, std::mem::replace(&mut last, next)) else { continue };
            let from = before.unwrap_or(to);
            let dots = 1 + step((to.0 - from.0).max((to.1 - from.1).abs()), 2 * COLUMNS);
            for fraction in (1..=dots).map(|dot| dot as f64 / dots as f64) {
                let across = step(from.0 + (to.0 - from.0) * fraction, 2 * COLUMNS);
                let up = step(from.1 + (to.1 - from.1) * fraction, 4 * ROWS);
                let cell = &mut grid[up / 4][across / 2];
                let dotted = char::from_u32(u32::from(*cell).max(BRAILLE) | DOTS[up % 4][across % 2]);
                *cell = if lines.len() == 1 { dotted.unwrap_or(symbol) } else { symbol };
            }
        }
    }
    lines.iter().flat_map(|line| line.points.windows(2)).for_each(|pair| shade_band(&mut grid, x, y, pair));
    grid
}

/// Shades the empty cells within the confidence band between two points.
fn shade_band(grid: &mut [[char; COLUMNS]; ROWS], x: &ChartAxis, y: &ChartAxis, pair: &[[ChartValue; 2]]) {
    let Some((from, to)) = pair[0][1].interval.zip(pair[1][1].interval) else { return };
    let [first, last] = [0, 1].map(|point| step(x.share(pair[point][0].number), COLUMNS));
    for column in first..=last {
        let fraction = (column - first) as f64 / (last - first).max(1) as f64;
        let [low, high] = [0, 1].map(|end| step(y.share(from[end] + (to[end] - from[end]) * fraction), ROWS));
        let cells = grid.iter_mut().take(high + 1).skip(low).map(|row| &mut row[column]);
        cells.filter(|cell| **cell == ' ').for_each(|cell| *cell = SHADES[1]);
    }
}

fn write_grid(
    f: &mut Formatter<'_>,
    grid: &[[char; COLUMNS]],
    [left, right]: [String; 2],
    [low, high]: [String; 2],
) -> fmt::Result {
    let width = low.chars().count().max(high.chars().count());
    for (index, row) in grid.iter().enumerate().rev() {
        let label = match index {
            0 => &low,
            _ if index + 1 == grid.len() => &high,
            _ => "",
        };
        writeln!(f, "{label:>width$} │{}", String::from_iter(row).trim_end())?;
    }
    writeln!(f, "{:width$} └{}", "", "─".repeat(COLUMNS))?;
    writeln!(f, "{:width$}  {left:<half$}{right:>half$}", "", half = COLUMNS / 2)
}

fn write_bars(f: &mut Formatter<'_>, axis: &ChartAxis, bars: &[(String, ChartValue)]) -> fmt::Result {
    let width = bars.iter().map(|(label, _)| label.chars().count()).max().unwrap_or(0).min(LABEL_CHARS_MAX);
    let below = (axis.share(0.0) * BAR_COLUMNS).round() as usize;
    for (label, value) in bars {
        let length = if value.number.is_finite() { value.number / (axis.high - axis.low) * BAR_COLUMNS } else { 0.0 };
        let (negative, eighths) = ("█".repeat((-length).round() as usize), (length * 8.0).round() as usize);
        let (label, positive) = (clipped(label, LABEL_CHARS_MAX), "█".repeat(eighths / 8) + EIGHTHS[eighths % 8]);
        writeln!(f, "{label:>width$} {negative:>below$}│{positive} {}", value.described())?;
    }
    Ok(())
}
