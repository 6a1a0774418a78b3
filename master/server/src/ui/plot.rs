//! Embeds charts in a page. Their colours come from the style sheet, and `page.js` lets the user save them.

use maud::{Markup, html};
use quipu_chart::Chart;

pub(super) fn figure(chart: &Chart) -> Markup {
    html! {
        figure.plot {
            div.scroll tabindex="0" role="group" aria-label="Chart" { (chart.svg()) }
            figcaption.actions {
                button type="button" data-save="svg" { "Save as SVG" }
                button type="button" data-save="png" { "Save as PNG" }
                button type="button" data-save="csv" data-rows=(super::download::escaped(&chart.csv())) { "Save as CSV" }
            }
        }
    }
}
