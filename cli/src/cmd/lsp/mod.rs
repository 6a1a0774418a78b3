//! `quipu lsp`: a language server for formula files, over standard input and output. It starts no cluster.
//!
//! It implements full document synchronisation, diagnostics, hover and completion. This module handles the messages,
//! and [`document`] analyses the formulas.

mod document;
mod workbook;

use crate::cmd::Context;
use crate::failure::{Exit, Failure};
use clap::Args;
use document::{Document, Finding};
use lsp_server::{Connection, ErrorCode, Message, Notification, Request, Response};
use quipu_spec::evaluation::FormulaLimits;
use serde_json::{Value, json};
use std::collections::HashMap;

/// Run a language server (LSP) for editors
///
/// Provides diagnostics, hover and completion for workbooks (*.toml), files with one formula per line (as for `quipu
/// eval -f`), single formulas (*.formula) and function definitions (as for --functions-from). The editor starts the
/// server and communicates over standard input and output.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  quipu lsp

Configure the editor to start it for *.rules and *.formula files; see docs/FORMULAS.md.")]
pub(crate) struct LspArgs {}

impl LspArgs {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        let (connection, threads) = Connection::stdio();
        let failed = |error: &dyn std::fmt::Display| Failure::new(Exit::Data, format!("talk to the editor: {error}"));
        serve(&connection, &context.config().limits.formula).map_err(|error| failed(&*error))?;
        // The I/O threads exit when the last sender is dropped.
        drop(connection);
        threads.join().map_err(|error| failed(&error))
    }
}

type Served = Result<(), Box<dyn std::error::Error + Send + Sync>>;

fn serve(connection: &Connection, limits: &FormulaLimits) -> Served {
    connection.initialize(json!({
        // Each change sends the whole text.
        "textDocumentSync": 1,
        "hoverProvider": true,
        "completionProvider": {},
    }))?;
    let mut documents: HashMap<String, Document> = HashMap::new();
    for message in &connection.receiver {
        match message {
            Message::Request(request) => {
                if connection.handle_shutdown(&request)? {
                    return Ok(());
                }
                connection.sender.send(answer(&documents, request).into())?;
            }
            Message::Notification(Notification { method, params }) => {
                let Some(uri) = params["textDocument"]["uri"].as_str().map(ToOwned::to_owned) else { continue };
                let text = match method.as_str() {
                    "textDocument/didOpen" => &params["textDocument"]["text"],
                    "textDocument/didChange" => &params["contentChanges"][0]["text"],
                    "textDocument/didClose" => {
                        documents.remove(&uri);
                        connection.sender.send(findings(&uri, &[]).into())?;
                        continue;
                    }
                    _ => continue,
                };
                let document = Document::new(&uri, text.as_str().unwrap_or_default(), limits);
                connection.sender.send(findings(&uri, &document.findings()).into())?;
                documents.insert(uri, document);
            }
            Message::Response(_) => {}
        }
    }
    Ok(())
}

/// Builds the notification that publishes a document's diagnostics.
fn findings(uri: &str, found: &[Finding]) -> Notification {
    let one = |finding: &Finding| {
        json!({
            "range": finding.range,
            // 1 is `DiagnosticSeverity.Error`.
            "severity": 1,
            "code": finding.code,
            "source": "quipu",
            "message": finding.message,
        })
    };
    let found: Vec<Value> = found.iter().map(one).collect();
    Notification::new("textDocument/publishDiagnostics".into(), json!({ "uri": uri, "diagnostics": found }))
}

fn answer(documents: &HashMap<String, Document>, request: Request) -> Response {
    let Request { id, method, params } = request;
    let document = params["textDocument"]["uri"].as_str().and_then(|uri| documents.get(uri));
    let position = &params["position"];
    let number = |name: &str| position[name].as_u64().and_then(|number| usize::try_from(number).ok());
    let position = number("line").zip(number("character"));
    let about = |answer: fn(&Document, (usize, usize)) -> Value| {
        document.zip(position).map_or(Value::Null, |(document, position)| answer(document, position))
    };
    match method.as_str() {
        "textDocument/hover" => Response::new_ok(
            id,
            about(|document, position| {
                let text = document.about(position);
                text.map_or(Value::Null, |text| json!({ "contents": { "kind": "markdown", "value": text } }))
            }),
        ),
        "textDocument/completion" => Response::new_ok(id, about(|document, _| json!(document.completions()))),
        _ => Response::new_err(id, ErrorCode::MethodNotFound as i32, format!("quipu does not answer {method}")),
    }
}
