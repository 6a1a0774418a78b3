//! Chooses the charts that suit a result.

use super::ticks::{is_geometric, short_labels};
use super::{
    AxisScale, Chart, ChartAxis, ChartError, ChartLine, ChartShape, ChartValue, DAY_SECONDS, SERIES_MAX, clipped,
};
use quipu_spec::job::{
    Axis, AxisValues, INDEX_COLUMNS, INPUT_COLUMN, JobKind, JobSpec, ResultFormat, Scalar, error_columns,
};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, HashMap};

const BARS_MAX: usize = 200;
/// Up to this many groups are drawn as bars, even if their keys are numbers.
const FEW_GROUPS: usize = 24;
const CELLS_MAX: usize = 40_000;
const COLUMNS_MAX: usize = 256;
const CHARS_MAX: usize = 80;

/// The key columns, against which the other columns are plotted. If there are none, the first column is used.
#[derive(Clone, Debug, Default)]
pub struct ChartKeys {
    names: Vec<String>,
    are_groups: bool,
    /// The axes whose points have a constant ratio.
    logarithmic: Vec<String>,
    /// The new name of each renamed column.
    rename: BTreeMap<String, String>,
}

impl ChartKeys {
    /// Returns the keys of a job's groups, or the axes of a sweep.
    pub fn from_spec(spec: &JobSpec) -> Self {
        let key_name = |(index, key): (usize, &String)| {
            spec.by_names.get(index).and_then(Option::as_ref).unwrap_or(key).trim().to_owned()
        };
        let names = match &spec.kind {
            JobKind::Sweep { axes, .. } if spec.by.is_empty() => axes.iter().map(|axis| axis.name.clone()).collect(),
            _ => spec.by.iter().enumerate().map(key_name).collect::<Vec<_>>(),
        };
        let kept = names.into_iter().filter(|name| !spec.drop.contains(name));
        let renamed = |name: String| spec.rename.get(&name).cloned().unwrap_or(name);
        let axes = if let JobKind::Sweep { axes, .. } = &spec.kind { axes } else { &spec.over };
        let logarithmic =
            axes.iter().filter(|axis| is_logarithmic(axis)).map(|axis| renamed(axis.name.clone())).collect();
        Self {
            names: kept.map(renamed).collect(),
            are_groups: !spec.by.is_empty(),
            logarithmic,
            rename: spec.rename.clone(),
        }
    }

    /// Returns the names that the error bars of the column `name` have in the output.
    fn error_columns(&self, name: &str) -> [String; 3] {
        let old = self.rename.iter().find(|(_, new)| *new == name).map_or(name, |(old, _)| old);
        error_columns(old).map(|name| self.rename.get(&name).cloned().unwrap_or(name))
    }
}

fn is_logarithmic(axis: &Axis) -> bool {
    let AxisValues::List(values) = &axis.values else { return false };
    is_geometric(&Vec::from_iter(values.iter().map(|value| if let Scalar::Float(x) = value { *x } else { f64::NAN })))
}

/// Returns at least one chart of a job's whole result. Several JSON documents are the results of one sample at
/// several sizes.
pub fn charts_of(result: &[u8], format: ResultFormat, keys: &ChartKeys) -> Result<Vec<Chart>, ChartError> {
    let charts = match format {
        ResultFormat::Json => {
            let documents = serde_json::Deserializer::from_slice(result).into_iter().map_while(Result::ok);
            match &Vec::<Value>::from_iter(documents)[..] {
                [only] => document_charts(only, keys),
                several => convergence_charts(several, keys),
            }
        }
        ResultFormat::Csv => column_charts(csv_columns(result), keys)?,
        ResultFormat::Ndjson => column_charts(json_columns(result), keys)?,
        _ => Vec::new(),
    };
    if charts.is_empty() { Err(ChartError::NoNumbers) } else { Ok(charts) }
}

/// Charts each histogram of a result document, with a marker at each quantile. If the document has no histogram, each
/// number is drawn as a bar.
fn document_charts(document: &Value, keys: &ChartKeys) -> Vec<Chart> {
    let results = || document["result"].as_object().into_iter().flatten();
    // Returns the formula that an aggregate's name refers to, if any. A histogram shows the quantiles of the same
    // formula: `histogram(x)` shows `median(x)` and `quantile(x,0.9)`, and a plain `histogram` shows the quantiles that
    // name no formula.
    let subject = |name: &str| {
        let arguments = name.split_once('(').and_then(|(_, rest)| rest.strip_suffix(')')).unwrap_or_default();
        let first = quipu_calc::reduce::split_list(arguments).ok()?.first()?.to_string();
        (first.parse::<f64>().is_err() && first != "exact").then_some(first)
    };
    let histogram = |(name, value): (&String, &Value)| {
        let edges: Vec<f64> = value["edges"].as_array()?.iter().filter_map(Value::as_f64).collect();
        let counts: Vec<u64> = value["counts"].as_array()?.iter().filter_map(Value::as_u64).collect();
        if edges.len() != counts.len() + 1 {
            return None;
        }
        let (x, low, high) = (ChartAxis::around(edges.iter().copied())?, edges[0], edges[counts.len()]);
        // The axis spans exactly the bins, however narrow they are.
        let x = if high - low >= 1e-300 { ChartAxis { low, high, ..x } } else { x };
        let y = ChartAxis::around(counts.iter().map(|count| *count as f64).chain([0.0, 1.0]))?;
        let is_mark = |other: &str| {
            let is_same = subject(other) == subject(name) || (other == "median(estimate)" && subject(name).is_none());
            matches!(other.split('(').next(), Some("quantile" | "median" | "interval")) && is_same
        };
        let marks = results().filter(|(other, _)| is_mark(other));
        let marks = marks
            .flat_map(|(other, at)| TextColumn { cells: vec![json_text(at)], ..TextColumn::named(other) }.split_ends());
        let marks = marks.filter_map(|mark| Some((mark.title(), number(&mark.cells[0])?)));
        let marks = marks.filter(|(_, at)| (x.low..=x.high).contains(at)).collect();
        let over = clipped(&subject(name).unwrap_or_else(|| name.replace("histogram", "value")), CHARS_MAX);
        let outside = [("under", "below"), ("over", "above"), ("nan", "NaN")].into_iter().filter_map(|(key, word)| {
            value[key].as_u64().filter(|count| *count > 0).map(|count| format!("{count} {word}"))
        });
        let outside = outside.reduce(|all, next| format!("{all}, {next}")).map(|all| format!("not shown: {all}"));
        Some(Chart { name: "rows".into(), over, shape: ChartShape::Bins { x, y, edges, counts, marks, outside } })
    };
    let charts: Vec<Chart> = results().filter_map(histogram).collect();
    if !charts.is_empty() {
        return charts;
    }
    result_bars(&result_columns(std::slice::from_ref(document), keys)).into_iter().collect()
}

/// Draws the last value of each numeric column as a bar.
fn result_bars(columns: &[TextColumn]) -> Option<Chart> {
    let numbers = columns.iter().filter_map(|column| Some((column.title(), column.values(number)?.pop()?)));
    bar_chart("results", "", numbers.collect())
}

/// Returns a column for each result, with a row for each document.
fn result_columns(documents: &[Value], keys: &ChartKeys) -> Vec<TextColumn> {
    let results = documents.last().and_then(|last| last["result"].as_object()).into_iter().flatten();
    let cells = |name: &str| documents.iter().map(|document| json_text(&document["result"][name])).collect();
    with_intervals(
        results.map(|(name, _)| TextColumn { cells: cells(name), ..TextColumn::named(name) }).collect(),
        keys,
    )
}

/// Charts each result that has error bars against the number of rows, and the others as bars.
fn convergence_charts(documents: &[Value], keys: &ChartKeys) -> Vec<Chart> {
    let cells = documents.iter().map(|document| json_text(&document["rows"])).collect();
    let rows = TextColumn { cells, is_logarithmic: true, ..TextColumn::named("rows") };
    let (estimates, others): (Vec<_>, Vec<_>) =
        result_columns(documents, keys).into_iter().partition(|column| !column.intervals.is_empty());
    let chart = |column: TextColumn| {
        let mut chart = lines(&rows, &rows.along()?, &[(column.title(), column.values(number)?)])?;
        if let ChartShape::Lines { y, lines, .. } = &mut chart.shape {
            // The band of the smallest samples is cut off, because it can be so wide that it hides the rest.
            let values = lines[0].points.iter().map(|[_, value]| value);
            let later = values.clone().skip(documents.len() / 3).flat_map(ChartValue::extent);
            *y = ChartAxis::around(later.chain(values.map(|value| value.number)))?;
        }
        Some(chart)
    };
    estimates.into_iter().filter_map(chart).chain(result_bars(&others)).collect()
}

/// Attaches each result's error-bar columns to that result, and splits each `interval` result into its two ends.
fn with_intervals(mut columns: Vec<TextColumn>, keys: &ChartKeys) -> Vec<TextColumn> {
    let mut attached = Vec::new();
    for index in 0..columns.len() {
        let names = keys.error_columns(&columns[index].name);
        let [_, Some(lows), Some(highs)] = names.each_ref().map(|name| columns.iter().find(|own| own.name == *name))
        else {
            continue;
        };
        let end = |cell: &str| number(cell).filter(|end| end.is_finite());
        let intervals = lows.cells.iter().zip(&highs.cells).map(|(low, high)| Some([end(low)?, end(high)?])).collect();
        columns[index].intervals = intervals;
        attached.extend(names);
    }
    columns.retain(|column| !attached.contains(&column.name));
    columns.into_iter().flat_map(TextColumn::split_ends).collect()
}

/// Returns a tornado chart for each value of the `keys`, which are the axes and the formula of a sensitivity analysis.
fn tornado_charts(
    keys: &[TextColumn],
    input: &TextColumn,
    indices: [&TextColumn; 2],
) -> Result<Vec<Chart>, ChartError> {
    let [Some(first), Some(total)] = indices.map(|column| column.values(number)) else { return Ok(Vec::new()) };
    let axis = ChartAxis::around(first.iter().chain(&total).flat_map(ChartValue::extent).chain([0.0]));
    let axis = axis.ok_or(ChartError::NoNumbers)?;
    let mut groups: Vec<(String, Vec<_>)> = Vec::new();
    for (row, pair) in first.into_iter().zip(total).enumerate().filter(|(_, (_, total))| total.number.is_finite()) {
        let point = keys.iter().map(|key| format!(", {} = {}", key.title(), shown(&key.cells[row])));
        let name = point.fold("Sobol indices".to_owned(), |name, key| name + &key);
        let bars = (shown(&input.cells[row]), <[ChartValue; 2]>::from(pair));
        match groups.iter().position(|(known, _)| *known == name) {
            Some(index) => groups[index].1.push(bars),
            None if groups.len() == FEW_GROUPS => return Err(ChartError::TooMany(FEW_GROUPS, "sets of indices")),
            None => groups.push((name, vec![bars])),
        }
    }
    let mut charts = Vec::new();
    for (name, mut inputs) in groups {
        inputs.sort_by(|(_, [_, a]), (_, [_, b])| b.number.total_cmp(&a.number));
        inputs.truncate(BARS_MAX);
        charts.push(Chart { name, over: input.title(), shape: ChartShape::Tornado { axis, inputs } });
    }
    Ok(charts)
}

fn bar_chart(name: &str, over: &str, bars: Vec<(String, ChartValue)>) -> Option<Chart> {
    let numbers = || bars.iter().flat_map(|(_, value)| value.extent());
    if !numbers().any(f64::is_finite) {
        return None;
    }
    let axis = ChartAxis::around(numbers().chain([0.0]))?;
    Some(Chart { name: name.into(), over: over.into(), shape: ChartShape::Bars { axis, bars } })
}

/// A column of a result, as text. A null is an empty string.
struct TextColumn {
    name: String,
    cells: Vec<String>,
    /// The confidence interval of each cell; empty if the column has no error bars.
    intervals: Vec<Option<[f64; 2]>>,
    is_logarithmic: bool,
}

/// A column of numbers, with its name.
type Series = (String, Vec<ChartValue>);

impl TextColumn {
    fn named(name: &str) -> Self {
        Self { name: name.to_owned(), cells: Vec::new(), intervals: Vec::new(), is_logarithmic: false }
    }

    /// If the cells are results of `interval`, returns a column of lower and one of upper ends. Otherwise returns
    /// `self`.
    fn split_ends(self) -> Vec<Self> {
        let end = |key: &str| {
            let cell = |text: &String| match text.as_str() {
                "" => Some(String::new()),
                text => serde_json::from_str::<Value>(text).ok()?.get(key).map(json_text),
            };
            let cells: Vec<String> = self.cells.iter().map(cell).collect::<Option<_>>()?;
            let has_value = cells.iter().any(|cell| !cell.is_empty());
            has_value.then(|| Self { cells, ..Self::named(&format!("{key} {}", self.name)) })
        };
        match (end("low"), end("high")) {
            (Some(low), Some(high)) => vec![low, high],
            _ => vec![self],
        }
    }

    fn title(&self) -> String {
        clipped(&self.name, CHARS_MAX)
    }

    fn values(&self, read: fn(&str) -> Option<f64>) -> Option<Vec<ChartValue>> {
        let value = |(row, cell): (usize, &String)| {
            let number = if cell.is_empty() { f64::NAN } else { read(cell)? };
            Some(ChartValue { number, text: shown(cell), interval: self.intervals.get(row).copied().flatten() })
        };
        self.cells.iter().enumerate().map(value).collect()
    }

    /// Returns an axis with the column's values, if they are numbers or times.
    fn along(&self) -> Option<(ChartAxis, Vec<ChartValue>)> {
        let numbers = self.values(|text| text.parse().ok());
        let scale = if numbers.is_some() { AxisScale::Linear } else { AxisScale::Time };
        let values = numbers.or_else(|| self.values(days))?;
        let axis = ChartAxis { scale, ..ChartAxis::around(values.iter().map(|value| value.number))? };
        Some((if self.is_logarithmic { axis.logarithmic() } else { axis }, values))
    }

    /// Returns the column's distinct values in sorted order, and each cell's index among them.
    fn levels(&self) -> (Vec<String>, Vec<usize>) {
        let mut levels: Vec<(f64, &str)> =
            self.cells.iter().map(|cell| (number(cell).unwrap_or(f64::NAN), &**cell)).collect();
        levels.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(b.1)));
        levels.dedup_by_key(|level| level.1);
        let indices: HashMap<&str, usize> = levels.iter().map(|level| level.1).zip(0..).collect();
        (levels.iter().map(|level| shown(level.1)).collect(), self.cells.iter().map(|cell| indices[&**cell]).collect())
    }
}

fn shown(cell: &str) -> String {
    if cell.is_empty() { "null".into() } else { clipped(cell, CHARS_MAX) }
}

fn number(text: &str) -> Option<f64> {
    text.parse().ok().or_else(|| text.parse::<bool>().ok().map(f64::from))
}

fn days(text: &str) -> Option<f64> {
    let moment: jiff::Timestamp = text.parse().or_else(|_| format!("{text}T00:00Z").parse()).ok()?;
    Some(moment.as_duration().as_secs_f64() / DAY_SECONDS)
}

fn json_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        value => value.to_string(),
    }
}

fn csv_columns(result: &[u8]) -> Vec<TextColumn> {
    let mut reader = csv::Reader::from_reader(result);
    let mut columns: Vec<_> = reader.headers().into_iter().flatten().take(COLUMNS_MAX).map(TextColumn::named).collect();
    for record in reader.records().flatten() {
        columns.iter_mut().zip(&record).for_each(|(column, cell)| column.cells.push(cell.to_owned()));
    }
    columns
}

/// Returns a column for each key of any row, in order of appearance. A row that cannot be parsed is a gap.
fn json_columns(result: &[u8]) -> Vec<TextColumn> {
    let mut columns: Vec<TextColumn> = Vec::new();
    for (index, line) in String::from_utf8_lossy(result).lines().enumerate() {
        let row: Map<String, Value> =
            serde_json::from_slice(&quipu_calc::table::standard_json(line.as_bytes())).unwrap_or_default();
        for column in &mut columns {
            column.cells.push(row.get(&column.name).map(json_text).unwrap_or_default());
        }
        for (name, value) in row.iter().take(COLUMNS_MAX) {
            if columns.len() < COLUMNS_MAX && columns.iter().all(|column| column.name != *name) {
                let cells = std::iter::repeat_n(String::new(), index).chain([json_text(value)]).collect();
                columns.push(TextColumn { cells, ..TextColumn::named(name) });
            }
        }
    }
    columns
}

fn column_charts(columns: Vec<TextColumn>, wanted: &ChartKeys) -> Result<Vec<Chart>, ChartError> {
    let mut columns = with_intervals(columns, wanted);
    if let [keys @ .., input, first, total] = &columns[..]
        && input.name == INPUT_COLUMN
        && [&*first.name, &*total.name] == INDEX_COLUMNS
    {
        return tornado_charts(keys, input, [first, total]);
    }
    columns.iter_mut().for_each(|column| column.is_logarithmic = wanted.logarithmic.contains(&column.name));
    let (mut keys, mut others): (Vec<_>, Vec<_>) =
        columns.iter().partition(|column| wanted.names.contains(&column.name));
    if keys.is_empty() && !others.is_empty() {
        keys.push(others.remove(0));
    }
    let varies = |key: &&TextColumn| key.cells.windows(2).any(|pair| pair[0] != pair[1]);
    if keys.iter().any(varies) {
        keys.retain(varies);
    }
    let series: Vec<Series> =
        others.iter().filter_map(|column| Some((column.title(), column.values(number)?))).collect();
    let rows = series.first().ok_or(ChartError::NoNumbers)?.1.len();
    if series.len() > SERIES_MAX {
        return Err(ChartError::TooMany(SERIES_MAX, "columns of numbers"));
    }
    let is_logarithmic = matches!(keys[..], [key] if key.is_logarithmic);
    let is_few = rows < 2 || (wanted.are_groups && rows <= FEW_GROUPS && !is_logarithmic);
    match keys[..] {
        _ if is_few => bars(&keys, series),
        [key] => match key.along() {
            // Each aggregate gets its own chart, because aggregates such as a count and a mean have no common scale.
            Some(x) => Ok(series
                .chunks(if wanted.are_groups { 1 } else { SERIES_MAX })
                .filter_map(|series| lines(key, &x, series))
                .collect()),
            None => bars(&keys, series),
        },
        [first, second] => match lines_by(first, second, &series).or_else(|| lines_by(second, first, &series)) {
            Some(charts) => Ok(charts),
            None if rows > CELLS_MAX => Err(ChartError::TooMany(CELLS_MAX, "cells")),
            None => Ok(series.into_iter().filter_map(|series| heat(first, second, series)).collect()),
        },
        _ => Err(ChartError::Keys(keys.len())),
    }
}

fn bars(keys: &[&TextColumn], series: Vec<Series>) -> Result<Vec<Chart>, ChartError> {
    if series.iter().any(|(_, values)| values.len() > BARS_MAX) {
        return Err(ChartError::TooMany(BARS_MAX, "bars"));
    }
    let over = keys.iter().map(|key| key.title()).collect::<Vec<_>>().join(", ");
    let label = |row: usize| keys.iter().map(|key| shown(&key.cells[row])).collect::<Vec<_>>().join(", ");
    Ok(series
        .into_iter()
        .filter_map(|(name, values)| bar_chart(&name, &over, (0..values.len()).map(label).zip(values).collect()))
        .collect())
}

fn line_chart(name: String, over: &TextColumn, x: ChartAxis, mut lines: Vec<ChartLine>) -> Option<Chart> {
    for line in &mut lines {
        line.points.retain(|[x, _]| x.number.is_finite());
        line.points.sort_by(|[a, _], [b, _]| a.number.total_cmp(&b.number));
    }
    let y = ChartAxis::around(lines.iter().flat_map(|line| &line.points).flat_map(|[_, y]| y.extent()))?;
    Some(Chart { name, over: over.title(), shape: ChartShape::Lines { x, y, lines } })
}

/// Returns a chart with one line per series.
fn lines(over: &TextColumn, (x, along): &(ChartAxis, Vec<ChartValue>), series: &[Series]) -> Option<Chart> {
    let line = |(name, values): &Series| ChartLine {
        name: name.clone(),
        label: name.clone(),
        points: along.iter().zip(values).map(|(x, y)| [x.clone(), y.clone()]).collect(),
    };
    let name = series.iter().map(|(name, _)| &**name).collect::<Vec<_>>().join(", ");
    line_chart(name, over, *x, series.iter().map(line).collect())
}

/// Returns one chart per series, with a line for each value of `by`, unless `by` has too many distinct values.
fn lines_by(by: &TextColumn, over: &TextColumn, series: &[Series]) -> Option<Vec<Chart>> {
    let (levels, indices) = by.levels();
    if levels.len() > SERIES_MAX {
        return None;
    }
    let (x, along) = over.along()?;
    let labels = short_labels(&levels);
    let named = |level: &String| format!("{} = {level}", by.title());
    let chart = |(name, values): &Series| {
        let line = |(level, label)| ChartLine { name: named(level), label: named(label), points: Vec::new() };
        let mut lines: Vec<ChartLine> = levels.iter().zip(&labels).map(line).collect();
        for (index, (x, y)) in indices.iter().zip(along.iter().zip(values)) {
            lines[*index].points.push([x.clone(), y.clone()]);
        }
        line_chart(name.clone(), over, x, lines)
    };
    Some(series.iter().filter_map(chart).collect())
}

fn heat(across: &TextColumn, down: &TextColumn, (name, values): Series) -> Option<Chart> {
    let axis = ChartAxis::around(values.iter().map(|value| value.number))?;
    let ((columns, xs), (rows, ys)) = (across.levels(), down.levels());
    let cells = xs.into_iter().zip(ys).zip(values).map(|((x, y), value)| (x, y, value));
    let cells = cells.filter(|(.., value)| value.number.is_finite()).collect();
    Some(Chart {
        name,
        over: across.title(),
        shape: ChartShape::Heat { axis, down: down.title(), columns, rows, cells },
    })
}
