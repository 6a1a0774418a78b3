//! The page on which users check, evaluate, sweep or sample a formula. `try.js` makes the API calls.

use super::UiState;
use super::Who;
use super::layout::{self, Frame, Section};
use super::results::PLOT_ROWS_MAX;
use axum::extract::{Extension, State};
use axum::http::HeaderMap;
use axum::response::Response;
use maud::{Markup, html};
use quipu_calc::formula::FUNCTIONS;
use quipu_spec::access::AccessRole;

/// The examples, each as its kind of job, its formula and its label.
const EXAMPLES: [(&str, &str, &str); 4] = [
    ("eval", "10 + 2 * 3", "A sum"),
    ("eval", "price * qty * (1.0 - discount)", "With variables"),
    ("sweep", "math::exp(-x * x) * math::cos(4.0 * x)", "A curve"),
    ("sample", "if(x * x + y * y <= 1.0, 4.0, 0.0)", "An estimate of π"),
];

pub(super) async fn page(State(_): UiState, Extension(caller): Who, headers: HeaderMap) -> Response {
    let frame = Frame {
        caller: &caller,
        headers: &headers,
        section: Section::Try,
        title: "Try a formula",
        live: None,
        script: Some("try.js"),
    };
    layout::page(&frame, &content(caller.role >= AccessRole::Submit))
}

fn content(may_run: bool) -> Markup {
    html! {
        div.heading { h1 { "Try a formula" } a.button href="/try/workbook" { "Try a workbook on a table" } }
        noscript { p.error { "This page requires JavaScript." } }
        form.try id="try" autocomplete="off" data-points=(PLOT_ROWS_MAX) {
            div.card {
                div.field {
                    label for="formula" { "Formula" }
                    div.editor {
                        pre.mirror id="mirror" aria-hidden="true" {}
                        textarea id="formula" rows="2" spellcheck="false" autocapitalize="off" autocorrect="off"
                            aria-describedby="verdict" maxlength="8192" {}
                    }
                    div.verdict id="verdict" role="status" aria-live="polite" { p.note { "Type a formula, or choose an example." } }
                    ul.notes id="notes" {}
                }
                ul.examples aria-label="Examples" {
                    @for (kind, formula, text) in EXAMPLES {
                        li { button.quiet type="button" data-kind=(kind) data-formula=(formula) { (text) } }
                    }
                }
                details {
                    summary { "Functions" }
                    ul.functions {
                        @for function in FUNCTIONS.iter() {
                            li { button.quiet.mono type="button" data-function=(function.name) { (function.name) } span.note { (function.summary) } }
                        }
                    }
                }
                details id="typed" hidden {
                    summary { "Intermediate representation" }
                    pre.listing tabindex="0" role="region" aria-label="Intermediate representation" { code id="form" {} }
                }
            }
            @if may_run { (run()) } @else {
                p.note { "This token can check formulas. Running them requires the role " code { "submit" } "." }
            }
        }
        section id="outcome" aria-labelledby="outcome-title" hidden {
            h2 id="outcome-title" { "Result" }
            div id="answer" aria-live="polite" aria-busy="false" {}
        }
    }
}

fn run() -> Markup {
    html! {
        fieldset.card.kinds {
            legend { "Run it" }
            div.choices {
                @for (kind, text, hint) in [
                    ("eval", "Once", "with one value for each variable"),
                    ("sweep", "As a sweep", "over ranges, drawn as a plot"),
                    ("sample", "As a sample", "of random draws, drawn as a histogram"),
                ] {
                    label.choice {
                        input type="radio" name="kind" value=(kind) checked[kind == "eval"];
                        span { strong { (text) } " " span.note { (hint) } }
                    }
                }
            }
            div.inputs id="inputs" {}
            div.inputs id="sampling" hidden {
                div.field.short {
                    label for="rows" { "Draws" }
                    input id="rows" type="text" inputmode="numeric" value="100000";
                }
                div.field.short {
                    label for="seed" { "Seed" }
                    input id="seed" type="text" inputmode="numeric" value="7";
                }
                div.field.short {
                    label for="method" { "Method" }
                    select id="method" {
                        option value="random" { "Random" }
                        option value="latin" { "Latin hypercube" }
                        option value="sobol" { "Sobol sequence" }
                    }
                }
                div.field {
                    label for="correlations" { "Correlations" }
                    input id="correlations" type="text" spellcheck="false" aria-describedby="correlations-hint";
                    span.hint id="correlations-hint" { "such as x, y = 0.7; separate pairs with semicolons" }
                }
                div.field.short {
                    label for="bins" { "Bins" }
                    input id="bins" type="text" inputmode="numeric" value="40";
                }
            }
            div.actions {
                button.primary type="submit" id="run" { "Evaluate" }
                span.hint { kbd { "Ctrl" } " + " kbd { "Enter" } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::content;

    #[test]
    fn read_only_caller_gets_no_run_button() {
        assert!(!content(false).into_string().contains("type=\"submit\""));
        assert!(content(true).into_string().contains("type=\"submit\""));
    }
}
