//! Charts as SVG. plotters draws the axes with their grid and labels. The marks are written here, because each has a title,
//! which browsers show under the pointer, and a class, by which the dashboard's styles replace its colour.

use super::{Chart, ChartAxis, ChartLine, ChartShape, ChartValue, SERIES_MAX, clipped};
use maud::{Markup, PreEscaped, html};
use plotters::prelude::{ChartBuilder, IntoDrawingArea, IntoFont, RGBColor, SVGBackend};

const XMLNS: &str = "http://www.w3.org/2000/svg";
const WIDTH: f64 = 960.0;
const AREA_HEIGHT: f64 = 300.0;
/// Room around the area of the marks; the name of the chart stands above it.
const RIGHT: f64 = 44.0;
const TOP: f64 = 40.0;
const BOTTOM: f64 = 52.0;
const BAR_HEIGHT: f64 = 24.0;
const LETTER_WIDTH: f64 = 7.5;
const LABEL_LETTERS_MAX: usize = 28;
/// Places along a line that tell their values.
const HOVERS_MAX: usize = 300;
const LABELS: usize = 8;
/// Colours and dashes: lines can be told apart by either.
const STROKES: [(&str, &str); SERIES_MAX] = [
    ("#0d656d", "none"),
    ("#b3411f", "7 3"),
    ("#2353a0", "2 3"),
    ("#a9740c", "10 3 2 3"),
    ("#28663a", "5 5"),
    ("#211b15", "1 4"),
];
const FILL: &str = STROKES[0].0;

/// A file with the charts below each other.
pub fn svg_document(charts: &[Chart]) -> String {
    let top = |place: usize| charts[..place].iter().map(Chart::height).sum::<f64>();
    let height = top(charts.len());
    let document = html! {
        svg xmlns=(XMLNS) width=(WIDTH) height=(height) viewBox={ "0 0 " (WIDTH) " " (height) } {
            @for (place, chart) in charts.iter().enumerate() { g transform={ "translate(0 " (top(place)) ")" } { (chart.svg()) } }
        }
    };
    document.into_string() + "\n"
}

impl Chart {
    fn height(&self) -> f64 {
        self.area().bottom() + BOTTOM
    }

    fn area(&self) -> MarkArea {
        let letters = |label: &String| label.chars().count().min(LABEL_LETTERS_MAX);
        let (letters, height) = match &self.shape {
            ChartShape::Lines { y, .. } | ChartShape::Bins { y, .. } => {
                (y.ends().iter().map(letters).max(), AREA_HEIGHT)
            }
            ChartShape::Bars { bars, .. } => {
                (bars.iter().map(|bar| letters(&bar.0)).max(), BAR_HEIGHT * bars.len() as f64)
            }
            ChartShape::Heat { rows, .. } => (rows.iter().map(letters).max(), 1.5 * AREA_HEIGHT),
        };
        MarkArea { left: (24.0 + LETTER_WIDTH * letters.unwrap_or(0).max(6) as f64).round(), height }
    }

    pub fn is_histogram(&self) -> bool {
        matches!(self.shape, ChartShape::Bins { .. })
    }

    /// An element that can stand in a page or be a file.
    pub fn svg(&self) -> Markup {
        let (area, height) = (self.area(), self.height());
        let (up, across, marks) = match &self.shape {
            ChartShape::Lines { x, y, lines } => (&self.name, &self.over, area.lines(&self.over, x, y, lines)),
            ChartShape::Bars { axis, bars } => (&self.over, &self.name, area.bars(axis, bars)),
            ChartShape::Bins { x, y, edges, counts, marks } => {
                (&self.name, &self.over, html! { (area.bins(x, y, edges, counts)) (area.marks(x, marks)) })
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
                text.axis-name x="8" y="18" font-weight="600" { (clipped(up, LABEL_LETTERS_MAX)) }
                text.axis-name x=(WIDTH - RIGHT) y=(height - 8.0) text-anchor="end" font-weight="600" { (across) }
            }
        }
    }
}

/// Where the marks are.
struct MarkArea {
    left: f64,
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
        TOP + self.height
    }

    fn axes(&self, x: &ChartAxis, y: Option<&ChartAxis>) -> Markup {
        let mut file = String::new();
        let drawn = self.draw_axes(&mut file, x, y);
        let elements = drawn.and_then(|()| Some(file.split_once('>')?.1.rsplit_once("</svg>")?.0));
        html! { g.axes { (PreEscaped(elements.unwrap_or_default())) } }
    }

    fn draw_axes(&self, file: &mut String, x: &ChartAxis, y: Option<&ChartAxis>) -> Option<()> {
        // plotters finds no round numbers in very long and very short ranges, so it gets them in units of their length.
        let unit = |axis: &ChartAxis| 10_f64.powi(axis.magnitude());
        let range = |axis: &ChartAxis| axis.low / unit(axis)..axis.high / unit(axis);
        let label = |axis: &ChartAxis, at: &f64| axis.label(at * unit(axis));
        let root = SVGBackend::with_string(file, (WIDTH as u32, (self.bottom() + BOTTOM) as u32)).into_drawing_area();
        let mut builder = ChartBuilder::on(&root);
        builder.margin_top(TOP as u32).margin_right(RIGHT as u32);
        builder.x_label_area_size(BOTTOM as u32).y_label_area_size(self.left as u32);
        let mut chart = builder.build_cartesian_2d(range(x), y.map_or(0.0..1.0, range)).ok()?;
        chart
            .configure_mesh()
            .max_light_lines(0)
            .x_labels(LABELS)
            .y_labels(if y.is_some() { LABELS } else { 0 })
            .x_label_formatter(&|at| label(x, at))
            .y_label_formatter(&|at| y.map(|y| label(y, at)).unwrap_or_default())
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
        // A point between two gaps is a line of no length, whose round ends make a dot.
        let piece =
            |points: &[[ChartValue; 2]]| format!("M{}h0", points.iter().map(point).collect::<Vec<_>>().join("L"));
        html! {
            (self.axes(x, Some(y)))
            @for (place, (line, (colour, dashes))) in lines.iter().zip(STROKES).enumerate() {
                @let pieces = line.points.split(|[_, y]| !y.number.is_finite()).filter(|points| !points.is_empty());
                @let legend = WIDTH - 120.0 * (lines.len() - place) as f64;
                g class={ "s" (place) } fill="none" stroke=(colour) stroke-width="2" stroke-dasharray=(dashes) stroke-linecap="round" {
                    path.line d=(pieces.map(piece).collect::<String>()) {}
                    @if lines.len() > 1 { path d={ "M" (legend) " 14h18" } {} }
                }
                @if lines.len() > 1 { text x=(legend + 23.0) y="18" { (clipped(&line.name, 15)) } }
            }
            (self.hovers(over, x, lines))
        }
    }

    /// Strips that tell the values of all lines at a place.
    fn hovers(&self, over: &str, x: &ChartAxis, lines: &[ChartLine]) -> Markup {
        let mut places: Vec<&ChartValue> = lines.iter().flat_map(|line| &line.points).map(|[at, _]| at).collect();
        places.sort_by(|a, b| a.number.total_cmp(&b.number));
        places.dedup_by_key(|at| (x.share(at.number) * HOVERS_MAX as f64) as usize);
        let between = places.windows(2).map(|pair| x.share(pair[0].number.midpoint(pair[1].number)));
        let edges: Vec<f64> = [0.0].into_iter().chain(between).chain([1.0]).map(|share| self.x(share)).collect();
        html! {
            @for (at, edges) in places.iter().zip(edges.windows(2)) {
                rect.hover x=(px(edges[0])) width=(px(edges[1] - edges[0])) y=(TOP) height=(self.height) fill-opacity="0" {
                    title {
                        (over) " = " (at.text)
                        @for line in lines {
                            @if let Ok(found) = line.points.binary_search_by(|[x, _]| x.number.total_cmp(&at.number)) {
                                "\n" (line.name) ": " (line.points[found][1].text)
                            }
                        }
                    }
                }
            }
        }
    }

    fn row_label(&self, label: &str, middle: f64) -> Markup {
        html! { text x=(self.left - 8.0) y=(px(middle + 4.0)) text-anchor="end" { (clipped(label, LABEL_LETTERS_MAX)) } }
    }

    fn bars(&self, axis: &ChartAxis, bars: &[(String, ChartValue)]) -> Markup {
        let zero = self.x(axis.share(0.0));
        html! {
            (self.axes(axis, None))
            @for (place, (label, value)) in bars.iter().enumerate() {
                @let (top, end) = (TOP + BAR_HEIGHT * place as f64, self.x(axis.share(value.number)));
                (self.row_label(label, top + BAR_HEIGHT / 2.0))
                @if end.is_finite() {
                    rect.column x=(px(zero.min(end))) width=(px((end - zero).abs().max(1.0))) y=(top + 3.0) height=(BAR_HEIGHT - 6.0) fill=(FILL) {
                        title { (label) ": " (value.text) }
                    }
                } @else {
                    text x=(px(zero + 4.0)) y=(top + 16.0) { (value.text) }
                }
            }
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

    fn marks(&self, x: &ChartAxis, marks: &[(String, f64)]) -> Markup {
        html! {
            @for (place, (name, value)) in marks.iter().enumerate() {
                // Neighbours stand at different heights.
                @let (at, top) = (px(self.x(x.share(*value))), TOP - 14.0 * (place % 2) as f64);
                g {
                    title { (name) ": " (value) }
                    line.s1 x1=(at) x2=(at) y1=(top) y2=(self.bottom()) stroke=(STROKES[1].0) stroke-width="2" stroke-dasharray=(STROKES[1].1) {}
                    text x=(at) y=(top - 4.0) text-anchor="middle" { (name) }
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
        html! {
            g.shades fill=(FILL) shape-rendering="crispEdges" transform={ "translate(" (self.left) " " (self.bottom()) ") scale(" (width) " " (-height) ")" } {
                @for (x, y, value) in cells {
                    rect x=(x) y=(y) width="1" height="1" fill-opacity=(opacity(axis.share(value.number))) {
                        title { (columns[*x]) ", " (rows[*y]) ": " (value.text) }
                    }
                }
            }
            @for (place, label) in columns.iter().enumerate().step_by(columns.len().div_ceil(LABELS + 4)) {
                text x=(px(self.left + width * (place as f64 + 0.5))) y=(self.bottom() + 18.0) text-anchor="middle" { (clipped(label, 10)) }
            }
            @for (place, label) in rows.iter().enumerate().step_by(rows.len().div_ceil(3 * LABELS)) {
                (self.row_label(label, self.bottom() - height * (place as f64 + 0.5)))
            }
        }
    }
}

/// The legend of a heat map.
fn shades(name: &str, axis: &ChartAxis) -> Markup {
    let ([low, high], left) = (axis.ends(), WIDTH - 220.0);
    html! {
        text x=(left - 6.0) y="18" text-anchor="end" { (name) ": " (low) }
        g.shades fill=(FILL) {
            @for step in (0..=10).map(f64::from) { rect x=(left + 10.0 * step) y="8" width="10" height="12" fill-opacity=(opacity(step / 10.0)) {} }
        }
        text x=(left + 116.0) y="18" { (high) }
    }
}

/// The least value still differs from a cell that has none.
fn opacity(share: f64) -> String {
    format!("{:.2}", 0.06 + 0.94 * share)
}

/// A coordinate, rounded.
fn px(place: f64) -> String {
    format!("{place:.1}")
}
