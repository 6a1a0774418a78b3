//! W3C trace contexts: which trace a step belongs to, and which span caused it (<https://www.w3.org/TR/trace-context/>).

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// A W3C trace context, version 00: the trace that an operation belongs to, and the span that caused it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TraceParent {
    /// The trace's id; not 0.
    pub trace_id: u128,
    /// The id of the calling span; not 0.
    pub parent_id: u64,
    /// [`TraceParent::SAMPLED`] or 0.
    pub flags: u8,
}

/// The error of parsing a W3C `traceparent`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "traceparent is not of the form 00-<32 hex digits>-<16 hex digits>-<2 hex digits>, lower case and not all zero"
)]
pub struct TraceParentError;

impl TraceParent {
    /// The flag of traces that are exported.
    pub const SAMPLED: u8 = 1;
    /// Length of a `traceparent` header's value.
    const TEXT_BYTES: usize = 55;

    /// Returns whether the trace's spans are to be exported.
    pub fn is_sampled(&self) -> bool {
        self.flags & Self::SAMPLED != 0
    }

    /// Returns the trace's id as 32 hexadecimal digits, for the field `trace_id`.
    pub fn trace_id(&self) -> String {
        format!("{:032x}", self.trace_id)
    }

    /// Returns the span's id as 16 hexadecimal digits.
    pub fn parent_id(&self) -> String {
        format!("{:016x}", self.parent_id)
    }
}

impl fmt::Display for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{:032x}-{:016x}-{:02x}", self.trace_id, self.parent_id, self.flags)
    }
}

impl FromStr for TraceParent {
    type Err = TraceParentError;

    fn from_str(text: &str) -> Result<Self, TraceParentError> {
        let bytes = text.as_bytes();
        let dashes = [2, 35, 52];
        let shaped = bytes.len() == Self::TEXT_BYTES
            && bytes.iter().enumerate().all(|(at, byte)| match byte {
                b'-' => dashes.contains(&at),
                b'0'..=b'9' | b'a'..=b'f' => !dashes.contains(&at),
                _ => false,
            });
        if !shaped || &text[..2] != "00" {
            return Err(TraceParentError);
        }
        let trace_id = u128::from_str_radix(&text[3..35], 16).map_err(|_| TraceParentError)?;
        let parent_id = u64::from_str_radix(&text[36..52], 16).map_err(|_| TraceParentError)?;
        let flags = u8::from_str_radix(&text[53..], 16).map_err(|_| TraceParentError)?;
        if trace_id == 0 || parent_id == 0 {
            return Err(TraceParentError);
        }
        Ok(Self { trace_id, parent_id, flags })
    }
}

/// Returns the trace id in a `traceparent`, or an empty string if it is absent or invalid.
pub fn trace_id_of(traceparent: Option<&str>) -> String {
    let parsed = traceparent.and_then(|text| text.parse::<TraceParent>().ok());
    parsed.map(|trace| trace.trace_id()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    #[test]
    fn traceparent_round_trips() {
        let parsed: TraceParent = EXAMPLE.parse().unwrap();
        assert_eq!(parsed.to_string(), EXAMPLE);
        assert_eq!(parsed.trace_id(), "0af7651916cd43dd8448eb211c80319c");
        assert_eq!(parsed.parent_id(), "b7ad6b7169203331");
        assert_eq!(trace_id_of(Some(EXAMPLE)), parsed.trace_id());
        assert_eq!(trace_id_of(Some("nonsense")), "");
        assert_eq!(trace_id_of(None), "");
    }

    #[test]
    fn malformed_traceparents_are_refused() {
        let zero_trace = "00-00000000000000000000000000000000-b7ad6b7169203331-01";
        let zero_span = "00-0af7651916cd43dd8448eb211c80319c-0000000000000000-01";
        let mut bad =
            vec![String::new(), zero_trace.into(), zero_span.into(), EXAMPLE.to_uppercase(), format!("{EXAMPLE}-")];
        bad.extend([
            format!(" {EXAMPLE}"),
            format!("{EXAMPLE}\n"),
            EXAMPLE.replacen("00", "01", 1),
            EXAMPLE.replacen("00", "ff", 1),
        ]);
        bad.extend((0..EXAMPLE.len()).map(|len| EXAMPLE[..len].to_owned()));
        for at in 0..EXAMPLE.len() {
            for wrong in ["g", "-", "é", "+"] {
                let changed = format!("{}{wrong}{}", &EXAMPLE[..at], &EXAMPLE[at + 1..]);
                if changed != EXAMPLE {
                    bad.push(changed);
                }
            }
        }
        for text in bad {
            assert_eq!(text.parse::<TraceParent>(), Err(TraceParentError), "{text:?}");
        }
    }
}
