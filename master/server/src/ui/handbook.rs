//! Serves the manual (the pages listed in `docs/SUMMARY.md`) with a search, and the API reference.

use super::layout::{self, Frame, Section};
use super::{Ui, UiState, Who, format, nothing};
use crate::web::pages::DocumentFiles;
use axum::extract::{Extension, Path, RawQuery, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, PreEscaped, html};
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use quipu_api::api::{DOCS_PATH, DOCUMENT_PATH};
use quipu_api::service::Code;
use std::cmp::Reverse;
use std::collections::BTreeSet;

const WORDS_MAX: usize = 8;
const HITS_MAX: usize = 30;
const EXCERPT_CHARS_MAX: usize = 240;

/// Documentation addresses that an earlier release served, and the sections that they now redirect to.
const REDIRECTS: [(&str, &str); 6] = [
    ("CACHE.html", "/docs/JOBS.html#caching"),
    ("DASHBOARD.html", "/docs/MONITORING.html#dashboard"),
    ("LOOKUPS.html", "/docs/WORKBOOKS.html#lookups-joins"),
    ("METRICS.html", "/docs/MONITORING.html#metrics"),
    ("PROXY.html", "/docs/CLUSTER.html#reverse-proxies"),
    ("TRACING.html", "/docs/MONITORING.html#tracing"),
];

pub(crate) struct Chapter {
    /// The chapter's group in the summary.
    part: String,
    title: String,
    /// The chapter's file name, without the extension.
    name: String,
    html: String,
    passages: Vec<Passage>,
}

/// The text from one heading to the next.
#[derive(Default)]
struct Passage {
    heading: String,
    anchor: String,
    text: String,
    /// The heading and the text in lower case, for searching.
    searched: String,
}

impl Ui {
    fn chapters(&self) -> &[Chapter] {
        self.chapters.get_or_init(|| chapters(self.sources.documents))
    }
}

fn chapters(files: DocumentFiles) -> Vec<Chapter> {
    let text = |name: &str| String::from_utf8_lossy(&files(&format!("{name}.md")).unwrap_or_default()).into_owned();
    let summary = text("SUMMARY");
    let (mut chapters, mut part) = (Vec::new(), "");
    for line in summary.lines().skip(1) {
        part = line.strip_prefix("# ").unwrap_or(part);
        let link = line.split_once('[').and_then(|(_, link)| link.strip_suffix(".md)")?.split_once("]("));
        if let Some((title, name)) = link {
            let (html, passages) = render(&text(name));
            chapters.push(Chapter { part: part.into(), title: title.into(), name: name.into(), html, passages });
        }
    }
    chapters
}

fn passages(events: &[Event<'_>]) -> Vec<Passage> {
    let mut passages: Vec<Passage> = Vec::new();
    for event in events {
        match (event, passages.last_mut()) {
            (Event::Start(Tag::Heading { .. }), _) => passages.push(Passage::default()),
            (Event::End(TagEnd::Heading(_)), Some(last)) => last.heading = std::mem::take(&mut last.text),
            (Event::Text(text) | Event::Code(text), Some(last)) => last.text.push_str(text),
            (Event::SoftBreak | Event::End(TagEnd::TableCell), Some(last)) => last.text.push(' '),
            (Event::End(TagEnd::Paragraph | TagEnd::Item | TagEnd::TableRow), Some(last)) => last.text.push('\n'),
            _ => {}
        }
    }
    let mut taken = BTreeSet::new();
    for passage in &mut passages {
        // Anchors match those of mdBook and GitHub, so the same link works everywhere.
        let mut plain = passage.heading.to_lowercase().replace(' ', "-");
        plain.retain(|sign| sign.is_alphanumeric() || "-_".contains(sign));
        let mut anchors = std::iter::once(plain.clone()).chain((1..).map(|number| format!("{plain}-{number}")));
        passage.anchor = anchors.find(|anchor| taken.insert(anchor.clone())).unwrap_or_default();
        passage.searched = format!("{}\n{}", passage.heading, passage.text).to_lowercase();
    }
    passages
}

fn render(markdown: &str) -> (String, Vec<Passage>) {
    let mut events: Vec<Event<'_>> = Parser::new_ext(markdown, Options::ENABLE_TABLES).collect();
    let passages = passages(&events);
    let (mut headings, mut leads_out) = (passages.iter(), false);
    events.retain_mut(|event| {
        match event {
            Event::Start(Tag::Heading { id, .. }) => *id = headings.next().map(|passage| passage.anchor.clone().into()),
            // Source files are not served, so a link to one becomes plain text.
            Event::Start(Tag::Link { dest_url, .. }) if dest_url.starts_with("../") => {
                leads_out = true;
                return false;
            }
            Event::End(TagEnd::Link) => return !std::mem::take(&mut leads_out),
            Event::Start(Tag::Link { dest_url, .. }) if !dest_url.contains("://") => {
                *dest_url = dest_url.replace(".md", ".html").into();
            }
            // Remove the column alignments, because they would become `style` attributes, which the Content Security
            // Policy forbids.
            Event::Start(Tag::Table(alignments)) => alignments.clear(),
            Event::Html(_) => return false,
            Event::InlineHtml(text) => *event = Event::Text(text.clone()),
            _ => {}
        }
        true
    });
    let mut html = String::new();
    pulldown_cmark::html::push_html(&mut html, events.into_iter());
    // For accessibility, scrollable elements must be focusable, and header cells must not be empty.
    let html = html.replace("<pre>", "<pre tabindex=\"0\">").replace("<table>", "<table tabindex=\"0\">");
    (html.replace("<th></th>", "<td></td>"), passages)
}

/// `GET /docs/`: shows the first chapter, or the search results for `?q=`.
pub(super) async fn index(ui: UiState, who: Who, headers: HeaderMap, RawQuery(query): RawQuery) -> Response {
    let query = query.unwrap_or_default();
    let asked = form_urlencoded::parse(query.as_bytes()).find(|(key, text)| key == "q" && !text.trim().is_empty());
    let Some((_, asked)) = asked else { return page(ui, who, headers, Path("README.html".into())).await };
    let (permit, asked) = (ui.permits.take(who.namespace.as_ref()).await, asked.into_owned());
    let State(ui) = ui;
    match permit.run(move || beside_contents(ui.chapters(), "", &asked, &found(ui.chapters(), &asked))).await {
        Ok(content) => layout::page(&Frame::plain(&who, &headers, Section::Documents, "Search"), &content),
        Err(error) => super::error_page(&who, &headers, &error),
    }
}

pub(super) async fn page(
    State(ui): UiState,
    Extension(caller): Who,
    headers: HeaderMap,
    Path(file): Path<String>,
) -> Response {
    if let Some((_, target)) = REDIRECTS.iter().find(|(address, _)| *address == file) {
        return Redirect::permanent(target).into_response();
    }
    let chapters = ui.chapters();
    let Some(chapter) = chapters.iter().find(|chapter| file.strip_suffix(".html") == Some(&chapter.name)) else {
        return super::error_page(&caller, &headers, &nothing(Code::NoSuchRoute, "document", &file));
    };
    let content = beside_contents(chapters, &chapter.name, "", &PreEscaped(chapter.html.clone()));
    layout::page(&Frame::plain(&caller, &headers, Section::Documents, &chapter.title), &content)
}

pub(super) async fn image(State(ui): UiState, Path(file): Path<String>) -> Response {
    let media_type = match file.split_once('.').filter(|(name, _)| !name.contains('/')) {
        Some((_, "png")) => Some("image/png"),
        Some((_, "svg")) => Some("image/svg+xml"),
        _ => None,
    };
    match media_type.and_then(|media_type| Some((media_type, (ui.sources.documents)(&format!("images/{file}"))?))) {
        Some((media_type, bytes)) => ([(header::CONTENT_TYPE, media_type)], bytes).into_response(),
        None => (StatusCode::NOT_FOUND, "there is no such image\n").into_response(),
    }
}

/// Scores how well a heading matches: by the number of search words in it, then by its brevity.
///
/// A short heading is more specific, so "Backup" outranks "quipu master backup".
fn heading_score(heading: &str, words: &[&str]) -> Option<(usize, Reverse<usize>)> {
    let heading = heading.to_lowercase();
    let matches = words.iter().filter(|word| heading.contains(**word)).count();
    (matches > 0).then(|| (matches, Reverse(heading.split_whitespace().count())))
}

/// Lists the passages that contain every word, ranked by their heading and then by the number of occurrences.
fn found(chapters: &[Chapter], asked: &str) -> Markup {
    let asked = asked.to_lowercase();
    let words: Vec<&str> = asked.split_whitespace().take(WORDS_MAX).collect();
    let count = |text: &str| words.iter().map(|word| text.matches(word).count()).sum::<usize>();
    let all = chapters.iter().flat_map(|chapter| chapter.passages.iter().map(move |passage| (chapter, passage)));
    let mut hits: Vec<_> =
        all.filter(|(_, passage)| words.iter().all(|word| passage.searched.contains(word))).collect();
    hits.sort_by_cached_key(|(_, hit)| Reverse((heading_score(&hit.heading, &words), count(&hit.searched))));
    html! {
        h1 { "Search" }
        p.note { (format::counted(hits.len() as u64, "section")) " found." }
        @for (chapter, passage) in hits.into_iter().take(HITS_MAX) {
            @let line = passage.text.lines().find(|line| count(&line.to_lowercase()) > 0).unwrap_or(&passage.text);
            p {
                a href={ (chapter.name) ".html#" (passage.anchor) } { (chapter.title) ": " (passage.heading) }
                span.sub { (line.chars().take(EXCERPT_CHARS_MAX).collect::<String>()) }
            }
        }
    }
}

fn beside_contents(chapters: &[Chapter], current: &str, asked: &str, article: &Markup) -> Markup {
    html! {
        div.handbook {
            form method="get" action="/docs/" role="search" {
                input name="q" type="search" value=(asked) aria-label="Search the manual" placeholder="Search";
            }
            article { (article) }
            nav aria-label="Documents" {
                @for part in chapters.chunk_by(|one, next| one.part == next.part) {
                    p { (part[0].part) }
                    @for chapter in part {
                        a href={ (chapter.name) ".html" } aria-current=[(chapter.name == current).then_some("page")] { (chapter.title) }
                    }
                }
                p {}
                a href=(DOCS_PATH) { "API reference" }
            }
        }
    }
}

/// `GET /docs`: shows a page whose script renders the OpenAPI document.
pub(super) async fn api(Extension(caller): Who, headers: HeaderMap) -> Response {
    let frame = Frame { script: Some("api.js"), ..Frame::plain(&caller, &headers, Section::Documents, "API") };
    let content = html! {
        div.heading { h1 { "HTTP API" } a.button id="document" href=(DOCUMENT_PATH) { "OpenAPI document" } }
        p {
            "Requests from this page act on this cluster, with your session's permissions. "
            a href="/docs/HTTP.html" { "The manual" } " explains the API."
        }
        noscript { p.error { "This page needs JavaScript." } }
    };
    layout::page(&frame, &content)
}
