//! Times of day and durations, such as `9:05`. They are strings, so they may not sort chronologically.

/// Statistics on the formats of the clock times (such as `9:05`) in a column.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ClockTimes {
    count: u64,
    /// The least and the greatest number of digits before the first colon.
    hour_digits: Option<(usize, usize)>,
    /// The length of the longest time, in bytes.
    bytes_max: usize,
    /// Whether any time ends with `AM` or `PM`.
    has_half_days: bool,
}

impl ClockTimes {
    /// Counts `text` if it is a clock time.
    pub(super) fn add(&mut self, text: &[u8]) {
        let digits = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let [b':', b'0'..=b'5', b'0'..=b'9', rest @ ..] = &text[digits..] else { return };
        let seconds = rest.iter().take_while(|byte| byte.is_ascii_digit() || b":.".contains(byte)).count();
        let suffix = rest[seconds..].trim_ascii_start();
        let has_half_days = suffix.eq_ignore_ascii_case(b"am") || suffix.eq_ignore_ascii_case(b"pm");
        if digits > 0 && !rest.first().is_some_and(u8::is_ascii_digit) && (suffix.is_empty() || has_half_days) {
            self.merge(Self { count: 1, hour_digits: Some((digits, digits)), bytes_max: text.len(), has_half_days });
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.count += other.count;
        let both = self.hour_digits.into_iter().chain(other.hour_digits);
        self.hour_digits = both.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
        self.bytes_max = self.bytes_max.max(other.bytes_max);
        self.has_half_days |= other.has_half_days;
    }

    /// Returns a warning if the column `name` has only clock times, and sorting them as text may give the wrong order.
    /// `filled` is the number of non-empty cells. If `is_bounded`, they are also compared with other times, whose hours
    /// may have two digits.
    pub(super) fn order_doubt(&self, name: &str, filled: u64, is_bounded: bool) -> Option<String> {
        if self.count != filled {
            return None;
        }
        let (least, greatest) = self.hour_digits?;
        let (example, formula) = if self.has_half_days {
            let pattern = if self.bytes_max > "12:00 AM".len() { "%I:%M:%S %p" } else { "%I:%M %p" };
            ("1:00 PM before 9:00 AM", format!("timestamp_parse(\"2000-01-01 \" + {name}, \"%F {pattern}\", \"UTC\")"))
        } else if least < greatest || (is_bounded && greatest == 1) {
            let width = self.bytes_max + usize::from(greatest == 1);
            ("10:00 before 9:00", format!("str::pad_left({name}, {width}, \"0\")"))
        } else {
            return None;
        };
        Some(format!(
            "column {name:?} has times, but is ordered as text, with {example}; order by {formula}, or confirm the text with --types {name}=string"
        ))
    }
}
