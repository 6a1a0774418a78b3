//! Time zones by their names in the IANA database, and fixed offsets.
//!
//! The database is compiled in. With the system's database, results would depend on the machine that computes a row.

use super::Precision;
use jiff::Timestamp;
use jiff::tz::{Offset, TimeZoneDatabase};
use quipu_spec::calendar::{ERA_DAYS, MICROSECONDS_PER_DAY, TIMESTAMPS, parse_offset};
use std::fmt;
use std::sync::{LazyLock, OnceLock};

/// The timestamp of 2100-01-01. From then on, the transitions of every zone repeat with the 400-year calendar cycle.
const RULES_FROM: i64 = 47_482 * MICROSECONDS_PER_DAY;
const ERA: i64 = ERA_DAYS * MICROSECONDS_PER_DAY;

/// The largest fixed offset, in either direction.
const OFFSET_MINUTES_MAX: i64 = 18 * 60;

/// A time zone, as an index into a list of all named zones in sorted order, followed by the fixed offsets.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Zone(u16);

struct Entry {
    name: String,
    changes: OnceLock<Changes>,
}

/// All time zones, sorted by name.
static ZONES: LazyLock<Vec<Entry>> = LazyLock::new(|| {
    let database = TimeZoneDatabase::bundled();
    let mut names: Vec<String> = database.available().map(|name| name.as_str().to_owned()).collect();
    names.sort_unstable();
    names.into_iter().map(|name| Entry { name, changes: OnceLock::new() }).collect()
});

/// All fixed offsets, in ascending order.
static OFFSETS: LazyLock<Vec<Entry>> = LazyLock::new(|| {
    let entry = |minutes: i64| {
        let (sign, size) = (if minutes < 0 { '-' } else { '+' }, minutes.abs());
        Entry { name: format!("{sign}{:02}:{:02}", size / 60, size % 60), changes: OnceLock::new() }
    };
    (-OFFSET_MINUTES_MAX..=OFFSET_MINUTES_MAX).map(entry).collect()
});

/// The transitions of a zone's UTC offset. All times and offsets are in microseconds.
struct Changes {
    /// The transition times in UTC.
    at: Timeline,
    /// The transition times in local time. An ambiguous or skipped local time uses the offset before the transition.
    local: Timeline,
    /// The UTC offset before the first transition, followed by the offset after each transition.
    offsets: Vec<i64>,
}

impl Changes {
    fn read(name: &str) -> Self {
        let (mut at, mut local, mut offsets) = (Vec::new(), Vec::new(), vec![0]);
        let microseconds = |offset: Offset| 1_000_000 * i64::from(offset.seconds());
        let start = Timestamp::from_microsecond(*TIMESTAMPS.start() - MICROSECONDS_PER_DAY);
        if let Some(minutes) = parse_offset(name.as_bytes()) {
            offsets[0] = minutes * 60_000_000;
        } else if let (Ok(zone), Ok(start)) = (TimeZoneDatabase::bundled().get(name), start) {
            let mut before = microseconds(zone.to_offset(start));
            offsets[0] = before;
            for change in zone.following(start) {
                let (moment, after) = (change.timestamp().as_microsecond(), microseconds(change.offset()));
                if moment >= RULES_FROM + ERA + MICROSECONDS_PER_DAY {
                    break;
                }
                if after != before {
                    at.push(moment);
                    local.push(moment + before.max(after));
                    offsets.push(after);
                    before = after;
                }
            }
        }
        Self { at: Timeline::new(at), local: Timeline::new(local), offsets }
    }
}

/// The sorted transition times of a zone, with an index for fast lookup. The index divides time into spans of
/// 2^[`SPAN_BITS`] microseconds (about 100 days), and stores the number of transitions before each span.
struct Timeline {
    times: Vec<i64>,
    before: Vec<u16>,
}

const SPAN_BITS: u32 = 43;

impl Timeline {
    fn new(times: Vec<i64>) -> Self {
        let first = times.first().copied().unwrap_or(RULES_FROM + ERA);
        let spans = (RULES_FROM + ERA - first) >> SPAN_BITS;
        let passed = |span: i64| times.partition_point(|time| *time < first + (span << SPAN_BITS)) as u16;
        let before = (0..=spans).map(passed).collect();
        Self { times, before }
    }

    /// Returns the number of transitions at or before `time`. A time after the end of the table is first moved back by
    /// a multiple of 400 years, because the transitions repeat with that period.
    #[inline]
    fn passed(&self, time: i64) -> usize {
        let eras = ((time - RULES_FROM) / ERA).max(0);
        let time = time - eras * ERA;
        let Some(first) = self.times.first().filter(|first| **first <= time) else { return 0 };
        let mut passed = usize::from(self.before[((time - first) >> SPAN_BITS) as usize]);
        while self.times.get(passed).is_some_and(|next| *next <= time) {
            passed += 1;
        }
        passed
    }
}

impl Zone {
    /// Returns the zone with this IANA name, or with a fixed offset such as `+05:30`.
    pub fn named(name: &str) -> Option<Self> {
        if let Some(minutes) = parse_offset(name.as_bytes()).filter(|minutes| minutes.abs() <= OFFSET_MINUTES_MAX) {
            return Some(Self(ZONES.len() as u16 + (minutes + OFFSET_MINUTES_MAX) as u16));
        }
        ZONES.binary_search_by(|entry| entry.name.as_str().cmp(name)).ok().map(|at| Self(at as u16))
    }

    /// Suggests a zone name for an inexact `name`, such as `Europe/Berlin` for `berlin`.
    pub fn like(name: &str) -> Option<&'static str> {
        let is_meant = |known: &str| {
            let city = known.rsplit('/').next().unwrap_or_default();
            known.eq_ignore_ascii_case(name) || city.eq_ignore_ascii_case(name)
        };
        ZONES.iter().map(|entry| entry.name.as_str()).find(|known| is_meant(known))
    }

    /// Returns the zone's IANA name, or its fixed offset.
    pub fn name(self) -> &'static str {
        &self.entry().name
    }

    fn entry(self) -> &'static Entry {
        let index = usize::from(self.0);
        ZONES.get(index).unwrap_or_else(|| &OFFSETS[index - ZONES.len()])
    }

    /// Returns the [`Precision`] of timestamps in this zone.
    pub fn precision(self) -> Precision {
        let changes = self.changes();
        if changes.offsets == [0] { Precision::Microsecond } else { Precision::Zoned(self) }
    }

    fn changes(self) -> &'static Changes {
        let entry = self.entry();
        entry.changes.get_or_init(|| Changes::read(&entry.name))
    }

    /// Returns the zone's UTC offset at an instant, in microseconds.
    #[inline]
    pub fn offset(self, moment: i64) -> i64 {
        let changes = self.changes();
        changes.offsets[changes.at.passed(moment)]
    }

    /// Converts a local time to an instant. An ambiguous time gives the earlier instant, and a skipped time uses the
    /// offset before the transition.
    #[inline]
    pub(crate) fn moment(self, local: i64) -> i64 {
        let changes = self.changes();
        local - changes.offsets[changes.local.passed(local)]
    }
}

/// Returns the names of all zones.
#[cfg(test)]
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    ZONES.iter().map(|entry| entry.name.as_str())
}

impl fmt::Debug for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
