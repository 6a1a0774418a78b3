//! Converts CSV with another quote character, without quotes, or with blanks before them, to standard quotes.

use quipu_calc::table::TextLayout;
use std::collections::VecDeque;
use std::io::{self, BufRead, Read};

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    LineStart,
    FieldStart,
    Plain,
    Quoted,
    /// After a quote inside a quoted field. That quote closes the field unless another one follows.
    Closed,
    /// In text that the source does not quote, but the output must, because of its first byte.
    Wrapped,
    Comment,
}

/// A reader of the converted text.
pub(super) struct StandardQuotes<'a> {
    source: &'a mut dyn BufRead,
    syntax: Syntax,
    state: State,
    converted: VecDeque<u8>,
}

#[derive(Clone, Copy)]
struct Syntax {
    delimiter: u8,
    quote: Option<u8>,
    comment: Option<u8>,
    /// Whether spaces at the start of a field are dropped, so that a quote after them opens the field.
    skips_blanks: bool,
}

impl<'a> StandardQuotes<'a> {
    pub(super) fn new(
        source: &'a mut dyn BufRead,
        quote: Option<u8>,
        comment: Option<u8>,
        layout: &TextLayout,
    ) -> Self {
        let syntax = Syntax { delimiter: layout.delimiter, quote, comment, skips_blanks: layout.has_padded_quotes };
        Self { source, syntax, state: State::LineStart, converted: VecDeque::new() }
    }
}

impl Syntax {
    /// Appends the output for `bytes`, and returns the state after them.
    fn convert(self, mut state: State, mut bytes: &[u8], out: &mut Vec<u8>) -> State {
        let [quote, comment] = [self.quote, self.comment].map(|sign| sign.unwrap_or(b'"'));
        loop {
            if state == State::Plain && !self.skips_blanks {
                // Text without these signs is unchanged, and its last byte alone decides the next state.
                let len = memchr::memchr3(b'"', quote, comment, bytes).unwrap_or(bytes.len());
                let (unchanged, rest) = bytes.split_at(len.saturating_sub(1));
                out.extend_from_slice(unchanged);
                bytes = rest;
            }
            let Some(byte) = bytes.split_off_first() else { return state };
            state = self.step(state, *byte, out);
        }
    }

    /// Appends the output for `byte`, and returns the next state.
    fn step(self, state: State, byte: u8, out: &mut Vec<u8>) -> State {
        use State as S;
        let (is_quote, is_line_end) = (Some(byte) == self.quote, matches!(byte, b'\n' | b'\r'));
        let next = match state {
            S::Quoted if is_quote => return S::Closed,
            S::Quoted => S::Quoted,
            S::Closed if is_quote => S::Quoted,
            _ if is_line_end => S::LineStart,
            S::Comment => S::Comment,
            S::LineStart if Some(byte) == self.comment => S::Comment,
            _ if byte == self.delimiter => S::FieldStart,
            // Without the blanks before it, this sign might begin a line.
            S::FieldStart if Some(byte) == self.comment && self.skips_blanks => S::Wrapped,
            S::LineStart | S::FieldStart if byte == b' ' && self.skips_blanks => return S::FieldStart,
            S::LineStart | S::FieldStart if is_quote => {
                out.push(b'"');
                return S::Quoted;
            }
            S::LineStart | S::FieldStart | S::Closed if byte == b'"' => S::Wrapped,
            S::Wrapped => S::Wrapped,
            _ => S::Plain,
        };
        let is_open = |state| matches!(state, S::Quoted | S::Closed | S::Wrapped);
        out.extend((is_open(state) != is_open(next)).then_some(b'"'));
        out.extend((is_open(next) && byte == b'"').then_some(b'"'));
        out.push(byte);
        next
    }
}

impl Read for StandardQuotes<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.converted.is_empty() {
            let (bytes, mut out) = (self.source.fill_buf()?, Vec::from(std::mem::take(&mut self.converted)));
            let length = bytes.len();
            self.state = self.syntax.convert(self.state, bytes, &mut out);
            self.source.consume(length);
            self.converted = out.into();
            if length == 0 {
                let is_open =
                    matches!(std::mem::replace(&mut self.state, State::Plain), State::Closed | State::Wrapped);
                self.converted.extend(is_open.then_some(b'"'));
                break;
            }
        }
        self.converted.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn runs_of_text_are_converted_as_byte_by_byte(text in "[aa ,,'\"#\n]{0,40}", has_quote: bool, has_comment: bool) {
            let (quote, comment) = (has_quote.then_some(b'\''), has_comment.then_some(b'#'));
            let (syntax, mut out, mut expected) = (Syntax { delimiter: b',', quote, comment, skips_blanks: false }, Vec::new(), Vec::new());
            let state = text.bytes().fold(State::LineStart, |state, byte| syntax.step(state, byte, &mut expected));
            assert!(syntax.convert(State::LineStart, text.as_bytes(), &mut out) == state);
            assert_eq!(out, expected);
        }
    }
}
