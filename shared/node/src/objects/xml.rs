//! Reads single values from the XML of object stores, which has no CDATA sections or comments.

/// Returns the unescaped text of the first element with this name.
pub(super) fn text_of(xml: &str, name: &str) -> Option<String> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    let (text, _) = rest.split_once('<')?;
    Some(quick_xml::escape::unescape(text).map_or_else(|_| text.to_owned(), Into::into))
}

/// Returns `xml` without the elements called `name` for whose content `is_kept` returns false.
pub(super) fn retain(xml: &str, name: &str, is_kept: &mut dyn FnMut(&str) -> bool) -> String {
    let (open, close) = (format!("<{name}>"), format!("</{name}>"));
    let mut kept = String::with_capacity(xml.len());
    let mut rest = xml;
    while let Some((before, inside)) = rest.split_once(&open)
        && let Some((content, after)) = inside.split_once(&close)
    {
        kept.push_str(before);
        if is_kept(content) {
            kept.extend([open.as_str(), content, close.as_str()]);
        }
        rest = after;
    }
    kept + rest
}
