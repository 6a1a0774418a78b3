//! The page on which users check and run a workbook, and see its cells as a graph. `workbook.js` makes the API calls.

use super::Who;
use super::layout::{self, Frame, Section};
use axum::extract::Extension;
use axum::http::HeaderMap;
use axum::response::Response;
use maud::{Markup, html};
use quipu_spec::access::AccessRole;

pub(super) async fn page(Extension(caller): Who, headers: HeaderMap) -> Response {
    let may_run = caller.role >= AccessRole::Submit;
    let (section, script) = (Section::Try, may_run.then_some("workbook.js"));
    let frame = Frame { caller: &caller, headers: &headers, section, title: "Workbook", live: None, script };
    let content = html! {
        div.heading { h1 { "Workbook" } }
        @if may_run { (editor()) } @else { p.note { "Running a workbook requires the role " code { "submit" } "." } }
    };
    layout::page(&frame, &content)
}

fn editor() -> Markup {
    html! {
        noscript { p.error { "This page requires JavaScript." } }
        form.card id="book" autocomplete="off" {
            div.field {
                label for="text" { "Text" }
                textarea.book id="text" rows="14" spellcheck="false" aria-describedby="verdict" {}
            }
            div.field {
                label for="files" { "Input files" }
                input id="files" type="file" multiple aria-describedby="names";
                span.hint id="names" {}
            }
            div.verdict id="verdict" role="status" aria-live="polite" {}
            div.actions { button.primary type="submit" id="run" disabled { "Run" } }
        }
        section aria-labelledby="cells-title" {
            h2 id="cells-title" { "Cells and passes" }
            div.card.cells tabindex="0" role="region" aria-label="Graph of the cells" { svg id="graph" {} }
            ol id="passes" {}
        }
    }
}
