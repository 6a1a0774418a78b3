//! Renders charts as SVG. plotters draws the axes with their grid and labels. The marks are written here, because each
//! needs a title, which browsers show as a tooltip, and a class, through which the dashboard's styles override its
//! colour.

use super::ticks::{CHAR_WIDTH, LABEL_CHARS_MAX, LABEL_GAP, LINE_HEIGHT, Ruler, Tick, short_labels, text_width};
use super::{Chart, ChartAxis, ChartLine, ChartShape, ChartValue, SERIES_MAX, clipped};
use maud::{Markup, PreEscaped, html};
use plotters::coord::ranged1d::{DefaultFormatting, KeyPointHint, Ranged};
use plotters::prelude::{ChartBuilder, IntoDrawingArea, IntoFont, RGBColor, SVGBackend};
use std::ops::Range;

const XMLNS: &str = "http://www.w3.org/2000/svg";
const WIDTH: f64 = 960.0;
const AREA_HEIGHT: f64 = 300.0;
const HEAT_HEIGHT: f64 = 450.0;
/// Margins around the plot area. The top margin holds the chart's name and legend.
const RIGHT: f64 = 44.0;
const TOP: f64 = 40.0;
const BOTTOM: f64 = 52.0;
const BAR_HEIGHT: f64 = 24.0;
/// The height of the two bars of one input in a tornado chart, with the gap to the next.
const PAIR_HEIGHT: f64 = 38.0;
/// The name and the opacity of the first-order and the total index.
const INDEX_STYLES: [(&str, f64); 2] = [("first order", 0.3), ("total", 0.75)];
const BAND_OPACITY: f64 = 0.18;
/// Width that the entries of a legend share, to the right of the chart's name.
const LEGEND_WIDTH: f64 = 720.0;
const LEGEND_ENTRY_WIDTH_MAX: f64 = 180.0;
/// Maximum number of tooltips along a line.
const HOVERS_MAX: usize = 300;
/// The colour and dash pattern of each line. Lines can be distinguished by colour alone, or by pattern alone.
const STROKES: [(&str, &str); SERIES_MAX] = [
    ("#0d656d", "none"),
    ("#b3411f", "7 3"),
    ("#2353a0", "2 3"),
    ("#a9740c", "10 3 2 3"),
    ("#28663a", "5 5"),
    ("#211b15", "1 4"),
];
const FILL: &str = STROKES[0].0;

/// Renders an SVG file with the charts stacked vertically.
pub fn svg_document(charts: &[Chart]) -> String {
    let top = |index: usize| charts[..index].iter().map(Chart::height).sum::<f64>();
    let height = top(charts.len());
    let document = html! {
        svg xmlns=(XMLNS) width=(WIDTH) height=(height) viewBox={ "0 0 " (WIDTH) " " (height) } {
            @for (index, chart) in charts.iter().enumerate() { g transform={ "translate(0 " (top(index)) ")" } { (chart.svg()) } }
        }
    };
    document.into_string() + "\n"
}

impl Chart {
    fn height(&self) -> f64 {
        self.area().bottom() + BOTTOM
    }

    fn area(&self) -> MarkArea {
        let labels = |ticks: Vec<Tick>| ticks.into_iter().map(|tick| tick.label).collect();
        let (labels, height) = match &self.shape {
            ChartShape::Lines { y, .. } | ChartShape::Bins { y, .. } => {
                (labels(Ruler::Vertical(AREA_HEIGHT).ticks(y)), AREA_HEIGHT)
            }
            ChartShape::Bars { bars, .. } => (bar_labels(bars), BAR_HEIGHT * bars.len() as f64),
            ChartShape::Tornado { inputs, .. } => (bar_labels(inputs), PAIR_HEIGHT * inputs.len() as f64),
            ChartShape::Heat { rows, .. } => (labels(Ruler::Vertical(HEAT_HEIGHT).level_ticks(rows)), HEAT_HEIGHT),
        };
        let widest = labels.iter().map(|label| text_width(label)).fold(6.0 * CHAR_WIDTH, f64::max);
        let mut area = MarkArea { left: (24.0 + widest).round(), top: TOP, height };
        if let ChartShape::Bins { x, marks, .. } = &self.shape {
            let highest = area.mark_labels(x, marks).iter().map(|label| label.line).max().unwrap_or(0);
            area.top += LINE_HEIGHT * highest as f64;
        }
        area
    }

    pub fn is_histogram(&self) -> bool {
        matches!(self.shape, ChartShape::Bins { .. })
    }

    /// Renders an `svg` element, which is also a valid file.
    pub fn svg(&self) -> Markup {
        let (area, height) = (self.area(), self.height());
        let (up, across, marks) = match &self.shape {
            ChartShape::Lines { x, y, lines } => (&self.name, &self.over, area.lines(&self.over, x, y, lines)),
            ChartShape::Bars { axis, bars } => (&self.over, &self.name, area.bars(axis, bars)),
            ChartShape::Tornado { axis, inputs } => (&self.over, &self.name, area.tornado(axis, inputs)),
            ChartShape::Bins { x, y, edges, counts, marks, outside } => {
                let note = html! { @if let Some(note) = outside { text x=(area.left) y=(height - 8.0) { (note) } } };
                (&self.name, &self.over, html! { (area.bins(x, y, edges, counts)) (area.marks(x, marks)) (note) })
            }
            ChartShape::Heat { axis, down, columns, rows, cells } => {
                (down, &self.over, html! { (area.heat(axis, columns, rows, cells)) (shades(&self.name, axis)) })
            }
        };
        html! {
            svg xmlns=(XMLNS) width=(WIDTH) height=(height) viewBox={ "0 0 " (WIDTH) " " (height) } role="img"
                aria-label=(self.summary()) font-family="sans-serif" font-size="12" fill="#665b50" {
                rect.paper width=(WIDTH) height=(height) fill="#fff" {}
                (marks)
                text.axis-name x="8" y="18" font-weight="600" { (clipped(up, LABEL_CHARS_MAX)) }
                text.axis-name x=(WIDTH - RIGHT) y=(height - 8.0) text-anchor="end" font-weight="600" { (across) }
            }
        }
    }
}

/// An axis from 0 to 1 with fixed ticks, for plotters.
struct TickAxis<'a>(&'a [Tick]);

impl TickAxis<'_> {
    fn label(&self, share: f64) -> String {
        self.0.iter().find(|tick| tick.share == share).map(|tick| tick.label.clone()).unwrap_or_default()
    }
}

impl Ranged for TickAxis<'_> {
    type FormatOption = DefaultFormatting;
    type ValueType = f64;

    fn map(&self, share: &f64, (start, end): (i32, i32)) -> i32 {
        start + (share * f64::from(end - start)).round() as i32
    }

    fn key_points<Hint: KeyPointHint>(&self, hint: Hint) -> Vec<f64> {
        let is_minor = hint.weight().allow_light_points();
        if is_minor { Vec::new() } else { self.0.iter().map(|tick| tick.share).collect() }
    }

    fn range(&self) -> Range<f64> {
        0.0..1.0
    }
}

/// The position of a quantile's label above a histogram.
struct MarkLabel {
    centre: f64,
    width: f64,
    /// The label's line of text; 0 is directly above the plot area.
    line: usize,
}

/// The plot area.
struct MarkArea {
    left: f64,
    top: f64,
    height: f64,
}

impl MarkArea {
    fn x(&self, share: f64) -> f64 {
        self.left + share * (WIDTH - RIGHT - self.left)
    }

    fn y(&self, share: f64) -> f64 {
        self.bottom() - share * self.height
    }

    fn bottom(&self) -> f64 {
        self.top + self.height
    }

    fn x_ruler(&self) -> Ruler {
        Ruler::Horizontal(self.x(1.0) - self.left)
    }

    /// Returns whether a label below the plot area lies entirely within the image.
    fn is_visible(&self, tick: &Tick) -> bool {
        let half = text_width(&tick.label) / 2.0;
        (half..=WIDTH - half).contains(&self.x(tick.share))
    }

    fn axes(&self, x: &ChartAxis, y: Option<&ChartAxis>) -> Markup {
        let mut file = String::new();
        let drawn = self.draw_axes(&mut file, x, y);
        let elements = drawn.and_then(|()| Some(file.split_once('>')?.1.rsplit_once("</svg>")?.0));
        html! { g.axes { (PreEscaped(elements.unwrap_or_default())) } }
    }

    fn draw_axes(&self, file: &mut String, x: &ChartAxis, y: Option<&ChartAxis>) -> Option<()> {
        let mut across = self.x_ruler().ticks(x);
        across.retain(|tick| self.is_visible(tick));
        let up = y.map(|y| Ruler::Vertical(self.height).ticks(y)).unwrap_or_default();
        let root = SVGBackend::with_string(file, (WIDTH as u32, (self.bottom() + BOTTOM) as u32)).into_drawing_area();
        let mut builder = ChartBuilder::on(&root);
        builder.margin_top(self.top as u32).margin_right(RIGHT as u32);
        builder.x_label_area_size(BOTTOM as u32).y_label_area_size(self.left as u32);
        let mut chart = builder.build_cartesian_2d(TickAxis(&across), TickAxis(&up)).ok()?;
        chart
            .configure_mesh()
            .x_label_formatter(&|share| TickAxis(&across).label(*share))
            .y_label_formatter(&|share| TickAxis(&up).label(*share))
            .label_style(("sans-serif", 15).into_font().color(&RGBColor(0x66, 0x5b, 0x50)))
            .bold_line_style(RGBColor(0xe0, 0xd6, 0xc8))
            .axis_style(RGBColor(0x8f, 0x83, 0x75))
            .draw()
            .ok()?;
        root.present().ok()
    }

    fn lines(&self, over: &str, x: &ChartAxis, y: &ChartAxis, lines: &[ChartLine]) -> Markup {
        let point =
            |[a, b]: &[ChartValue; 2]| format!("{:.1} {:.1}", self.x(x.share(a.number)), self.y(y.share(b.number)));
        // A point between two gaps becomes a zero-length line, whose round caps draw a dot.
        let segment =
            |points: &[[ChartValue; 2]]| format!("M{}h0", points.iter().map(point).collect::<Vec<_>>().join("L"));
        let entry_width = (LEGEND_WIDTH / lines.len() as f64).min(LEGEND_ENTRY_WIDTH_MAX);
        let entry_chars = ((entry_width - 23.0) / CHAR_WIDTH) as usize;
        html! {
            (self.axes(x, Some(y)))
            @if lines.iter().flat_map(|line| &line.points).any(|[_, y]| y.interval.is_some()) { (self.bands(x, y, lines)) }
            @for (index, (line, (colour, dashes))) in lines.iter().zip(STROKES).enumerate() {
                @let segments = line.points.split(|[_, y]| !y.number.is_finite()).filter(|points| !points.is_empty());
                @let legend = WIDTH - entry_width * (lines.len() - index) as f64;
                g class={ "s" (index) } fill="none" stroke=(colour) stroke-width="2" stroke-dasharray=(dashes) stroke-linecap="round" {
                    path.line d=(segments.map(segment).collect::<String>()) {}
                    @if lines.len() > 1 { path d={ "M" (legend) " 14h18" } {} }
                }
                @if lines.len() > 1 { text x=(legend + 23.0) y="18" { (clipped(&line.label, entry_chars)) } }
            }
            (self.hovers(over, x, lines))
        }
    }

    /// Renders the confidence bands of lines, in a viewport that clips them to the plot area.
    fn bands(&self, x: &ChartAxis, y: &ChartAxis, lines: &[ChartLine]) -> Markup {
        let corner = |[at, value]: &[ChartValue; 2], end: usize| {
            Some(format!(
                "{:.1},{:.1} ",
                self.x(x.share(at.number)) - self.left,
                self.y(y.share(value.interval?[end])) - self.top
            ))
        };
        html! {
            svg x=(self.left) y=(self.top) width=(self.x(1.0) - self.left) height=(self.height) fill-opacity=(BAND_OPACITY) {
                @for (line, (colour, _)) in lines.iter().zip(STROKES) {
                    @for points in line.points.split(|[_, y]| y.interval.is_none()).filter(|points| !points.is_empty()) {
                        @let back = points.iter().rev().filter_map(|point| corner(point, 1));
                        @let outline = points.iter().filter_map(|point| corner(point, 0)).chain(back);
                        polygon.band points=(outline.collect::<String>()) fill=(colour) {}
                    }
                }
            }
            text x=(self.left) y=(self.bottom() + BOTTOM - 8.0) { "shaded: 95 % confidence interval" }
        }
    }

    /// Renders invisible strips whose tooltips give the values of all lines at one x.
    fn hovers(&self, over: &str, x: &ChartAxis, lines: &[ChartLine]) -> Markup {
        let mut positions: Vec<&ChartValue> = lines.iter().flat_map(|line| &line.points).map(|[at, _]| at).collect();
        positions.sort_by(|a, b| a.number.total_cmp(&b.number));
        positions.dedup_by_key(|at| (x.share(at.number) * HOVERS_MAX as f64) as usize);
        let between = positions.windows(2).map(|pair| x.share(pair[0].number.midpoint(pair[1].number)));
        let edges: Vec<f64> = [0.0].into_iter().chain(between).chain([1.0]).map(|share| self.x(share)).collect();
        html! {
            @for (at, edges) in positions.iter().zip(edges.windows(2)) {
                rect.hover x=(px(edges[0])) width=(px(edges[1] - edges[0])) y=(self.top) height=(self.height) fill-opacity="0" {
                    title {
                        (over) " = " (at.text)
                        @for line in lines {
                            @if let Ok(found) = line.points.binary_search_by(|[x, _]| x.number.total_cmp(&at.number)) {
                                "\n" (line.name) ": " (line.points[found][1].described())
                            }
                        }
                    }
                }
            }
        }
    }

    fn row_label(&self, label: &str, middle: f64) -> Markup {
        html! { text x=(self.left - 8.0) y=(px(middle + 4.0)) text-anchor="end" { (label) } }
    }

    fn bars(&self, axis: &ChartAxis, bars: &[(String, ChartValue)]) -> Markup {
        html! {
            (self.axes(axis, None))
            @for (index, ((label, value), short)) in bars.iter().zip(bar_labels(bars)).enumerate() {
                @let middle = self.top + BAR_HEIGHT * (index as f64 + 0.5);
                (self.row_label(&short, middle))
                (self.bar(axis, label, value, middle, BAR_HEIGHT - 6.0))
            }
        }
    }

    /// Renders a bar from 0 to `value`, and its confidence interval as a whisker.
    fn bar(&self, axis: &ChartAxis, label: &str, value: &ChartValue, middle: f64, height: f64) -> Markup {
        let [zero, end] = [0.0, value.number].map(|x| self.x(axis.share(x)));
        html! {
            @if end.is_finite() {
                rect.column x=(px(zero.min(end))) width=(px((end - zero).abs().max(1.0))) y=(middle - height / 2.0) height=(height) fill=(FILL) {
                    title { (label) ": " (value.described()) }
                }
            } @else {
                text x=(px(zero + 4.0)) y=(middle + 4.0) { (value.text) }
            }
            @if let Some([low, high]) = value.interval.map(|ends| ends.map(|x| px(self.x(axis.share(x))))) {
                path.whisker d={ "M" (low) " " (middle - 4.0) "v8m0 -4H" (high) "m0 -4v8" } fill="none" stroke=(STROKES[1].0) stroke-width="1.5" {}
            }
        }
    }

    fn tornado(&self, axis: &ChartAxis, inputs: &[(String, [ChartValue; 2])]) -> Markup {
        let middle = |index: usize| self.top + PAIR_HEIGHT * (index as f64 + 0.5);
        html! {
            (self.axes(axis, None))
            @for (index, label) in bar_labels(inputs).iter().enumerate() { (self.row_label(label, middle(index))) }
            @for (order, (name, opacity)) in INDEX_STYLES.into_iter().enumerate() {
                @let legend = WIDTH - RIGHT - 90.0 * (order + 1) as f64;
                text x=(legend + 23.0) y="18" { (name) }
                g fill-opacity=(opacity) {
                    rect.column x=(legend) y="8" width="18" height="12" fill=(FILL) {}
                    @for (index, (input, values)) in inputs.iter().enumerate() {
                        (self.bar(axis, &format!("{input}, {name}"), &values[order], middle(index) + 7.0 - 14.0 * order as f64, 13.0))
                    }
                }
            }
            text x=(self.left) y=(self.bottom() + BOTTOM - 8.0) { "shares of the variance, with 95 % confidence intervals" }
        }
    }

    fn bins(&self, x: &ChartAxis, y: &ChartAxis, edges: &[f64], counts: &[u64]) -> Markup {
        html! {
            (self.axes(x, Some(y)))
            @for (count, edges) in counts.iter().zip(edges.windows(2)) {
                @let (left, right) = (self.x(x.share(edges[0])), self.x(x.share(edges[1])));
                @let top = self.y(y.share(*count as f64));
                rect.column x=(px(left)) width=(px((right - left - 1.0).max(0.5))) y=(px(top)) height=(px(self.bottom() - top)) fill=(FILL) {
                    title { (x.label(edges[0])) " to " (x.label(edges[1])) ": " (count) }
                }
            }
        }
    }

    /// Places each quantile's label on the lowest line of text where it overlaps no other label.
    fn mark_labels(&self, x: &ChartAxis, marks: &[(String, f64)]) -> Vec<MarkLabel> {
        let mut labels: Vec<MarkLabel> = Vec::new();
        for (name, value) in marks {
            let width = text_width(&clipped(name, LABEL_CHARS_MAX));
            let centre = self.x(x.share(*value)).clamp(width / 2.0, WIDTH - width / 2.0);
            let is_near = |other: &&MarkLabel| (other.centre - centre).abs() < width.midpoint(other.width) + LABEL_GAP;
            let taken: Vec<usize> = labels.iter().filter(is_near).map(|other| other.line).collect();
            let line = (0..taken.len()).find(|line| !taken.contains(line)).unwrap_or(taken.len());
            labels.push(MarkLabel { centre, width, line });
        }
        labels
    }

    fn marks(&self, x: &ChartAxis, marks: &[(String, f64)]) -> Markup {
        html! {
            @for ((name, value), label) in marks.iter().zip(self.mark_labels(x, marks)) {
                @let at = px(self.x(x.share(*value)));
                @let baseline = self.top - 4.0 - LINE_HEIGHT * label.line as f64;
                g {
                    title { (name) ": " (value) }
                    line.s1 x1=(at) x2=(at) y1=(self.top) y2=(self.bottom()) stroke=(STROKES[1].0) stroke-width="2" stroke-dasharray=(STROKES[1].1) {}
                    text x=(px(label.centre)) y=(baseline) text-anchor="middle" { (clipped(name, LABEL_CHARS_MAX)) }
                }
            }
        }
    }

    fn heat(
        &self,
        axis: &ChartAxis,
        columns: &[String],
        rows: &[String],
        cells: &[(usize, usize, ChartValue)],
    ) -> Markup {
        let (width, height) = ((self.x(1.0) - self.left) / columns.len() as f64, self.height / rows.len() as f64);
        let mut across = self.x_ruler().level_ticks(columns);
        across.retain(|tick| self.is_visible(tick));
        let up = Ruler::Vertical(self.height).level_ticks(rows);
        html! {
            g.shades fill=(FILL) shape-rendering="crispEdges" transform={ "translate(" (self.left) " " (self.bottom()) ") scale(" (width) " " (-height) ")" } {
                @for (x, y, value) in cells {
                    rect x=(x) y=(y) width="1" height="1" fill-opacity=(opacity(axis.share(value.number))) {
                        title { (columns[*x]) ", " (rows[*y]) ": " (value.text) }
                    }
                }
            }
            g.axes fill="none" stroke="#8f8375" {
                @for tick in &across {
                    @let at = px(self.x(tick.share));
                    polyline points={ (at) "," (self.bottom()) " " (at) "," (self.bottom() + 5.0) } {}
                }
                @for tick in &up {
                    @let at = px(self.y(tick.share));
                    polyline points={ (self.left - 5.0) "," (at) " " (self.left) "," (at) } {}
                }
            }
            @for tick in &across {
                text x=(px(self.x(tick.share))) y=(self.bottom() + 18.0) text-anchor="middle" { (tick.label) }
            }
            @for tick in &up { (self.row_label(&tick.label, self.y(tick.share))) }
        }
    }
}

fn bar_labels<T>(bars: &[(String, T)]) -> Vec<String> {
    let labels: Vec<String> = bars.iter().map(|(label, _)| label.clone()).collect();
    short_labels(&labels).iter().map(|label| clipped(label, LABEL_CHARS_MAX)).collect()
}

/// Renders the legend of a heat map.
fn shades(name: &str, axis: &ChartAxis) -> Markup {
    let ([low, high], left) = (axis.ends(), WIDTH - 220.0);
    html! {
        text x=(left - 6.0) y="18" text-anchor="end" { (clipped(name, 2 * LABEL_CHARS_MAX)) ": " (low) }
        g.shades fill=(FILL) {
            @for step in (0..=10).map(f64::from) { rect x=(left + 10.0 * step) y="8" width="10" height="12" fill-opacity=(opacity(step / 10.0)) {} }
        }
        text x=(left + 116.0) y="18" { (high) }
    }
}

/// Returns the opacity of a heat map's cell. The lowest value stays distinguishable from an empty cell.
fn opacity(share: f64) -> String {
    format!("{:.2}", 0.06 + 0.94 * share)
}

/// Formats a coordinate with one decimal place.
fn px(coordinate: f64) -> String {
    format!("{coordinate:.1}")
}

#[cfg(test)]
mod tests {
    use super::{ChartAxis, MarkArea};
    use crate::{ChartKeys, charts_of};
    use quipu_spec::job::ResultFormat;

    #[test]
    fn labels_of_close_quantiles_are_on_separate_lines() {
        let area = MarkArea { left: 70.0, top: 40.0, height: 300.0 };
        let axis = ChartAxis::around([0.0, 100.0].into_iter()).unwrap();
        let marks = [50.0, 90.0, 91.0, 92.0].map(|value| ("quantile(0.99)".to_owned(), value));
        let lines: Vec<usize> = area.mark_labels(&axis, &marks).iter().map(|label| label.line).collect();
        assert_eq!(lines, [0, 0, 1, 2]);
    }

    #[test]
    fn labels_are_rounded_but_tooltips_are_exact() {
        let charts = charts_of(b"x,y\n0.3333333333333333,1\n", ResultFormat::Csv, &ChartKeys::default()).unwrap();
        let svg = charts[0].svg().into_string();
        assert!(svg.contains(">0.3333</text>"), "{svg}");
        assert!(svg.contains("<title>0.3333333333333333: 1<"), "{svg}");
    }
}
