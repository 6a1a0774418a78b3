//! Charts in the terminal and as SVG.

use crate::support::command::{run, run_in};
use quipu_chart::{ChartKeys, charts_of, svg_document};
use quipu_spec::job::ResultFormat;

fn svg(args: &[&str]) -> String {
    run(&[&["sweep", "-O", "svg"], args].concat()).ok()
}

#[test]
fn sweeps_are_plotted_as_lines_or_heat_maps() {
    let one = svg(&["1.0 / x", "--over", "x=-2.0:2.0/5"]);
    assert_eq!(one.matches('M').count(), 2, "a gap at 0: {one}");
    assert!(one.contains("<title>x = 2.0\nresult: 0.5</title>") && one.contains("\n−1\n</text>"), "{one}");
    for axes in [["a=1,2,3", "x=0:50:1"], ["x=0:50:1", "a=1,2,3"]] {
        assert_eq!(svg(&["a * x", "--over", axes[0], "--over", axes[1]]).matches("class=\"line\"").count(), 3);
    }
    let heat = svg(&["x * y", "--over", "x=0:10:1", "--over", "y=0:12:1", "--over", "z=1"]);
    assert!(heat.matches("<title>").count() == 120 && heat.contains("\"1.00\"><title>9, 11: 99<"), "{heat}");
}

#[test]
fn heat_map_has_round_tick_labels() {
    let heat = svg(&["x * y", "--over", "x=-1.0:1.0/30", "--over", "y=0.0:3.0/14"]);
    let texts = heat.split("</text>").filter_map(|part| Some(part.rsplit_once('>')?.1));
    let labels: Vec<&str> = texts.take(12).collect();
    assert_eq!(labels, ["−1", "−0.5", "0", "0.5", "1", "0", "0.5", "1", "1.5", "2", "2.5", "3"]);
}

#[test]
fn groups_and_histograms_are_plotted_as_bars() {
    let dir = tempfile::tempdir().unwrap();
    let groups = ["plot", "sweep", "-x", "--over", "x=0:9:1", "--reduce", "sum,count", "--by", "x % 2", "-o", "a.svg"];
    run_in(dir.path(), &groups).ok();
    let bars = std::fs::read_to_string(dir.path().join("a.svg")).unwrap();
    assert!(bars.contains("<title>0: -20<") && bars.contains("<title>1: 4<"), "{bars}");
    let bins = svg(&["--over", "x=0:9:1", "--reduce", "histogram(x,auto,2),median(x),median(x * 2)"]);
    assert!(bins.contains("<title>4 to 8: 5<") && bins.contains("median(x): 4<") && !bins.contains("x * 2"), "{bins}");
}

#[test]
fn result_that_cannot_be_plotted_is_a_usage_error() {
    for (args, part) in [
        (&["x", "--over", "x=1,2", "--over", "y=1,2", "--over", "z=1,2"][..], "one or two axes"),
        (&["\"a\"", "--over", "x=1,2"], "nothing to draw"),
        (&["x", "--over", "x=0.0:1.0/1000000000"], "8 MiB"),
        (&["x", "--over", "x=1,2", "-O", "csv"], "text or SVG"),
    ] {
        let error = run(&[&["plot", "sweep"], args].concat()).fails(2);
        assert!(error.contains(part), "{error}");
    }
    run(&["eval", "1", "-O", "svg"]).fails(2);
}

#[test]
fn charts_escape_markup_and_tolerate_extreme_numbers() {
    let cells =
        ["", "0", "1", "1.0000000002", "5e-324", "1e-299", "-1.7e308", "1.7e308", "inf", "2024-02-29", "<b>\x1b"];
    let mut drawn = 0;
    for (a, b) in cells.iter().flat_map(|a| cells.map(|b| (a, b))) {
        for rows in [format!("{a},1\n{b},2"), format!("1,{a}\n2,{b}"), format!("p,{a}\nq,{b}")] {
            let csv = format!("<b>,\x1b\n{rows}\n");
            let Ok(charts) = charts_of(csv.as_bytes(), ResultFormat::Csv, &ChartKeys::default()) else { continue };
            let svg = svg_document(&charts);
            assert!(!["<b>", "NaN", "\"inf", "\x1b"].iter().any(|bad| svg.contains(bad)), "{rows}: {svg}");
            assert!(!charts[0].to_string().contains('\x1b'));
            drawn += 1;
        }
    }
    assert!(drawn > 200, "{drawn}");
}
