//! Time zones by their names in the IANA database.
//!
//! The database is the one that is compiled in: with the machine's own, results would depend on where a row is computed.

use super::Precision;
use jiff::Timestamp;
use jiff::tz::{Offset, TimeZoneDatabase};
use quipu_spec::calendar::{ERA_DAYS, MICROSECONDS_A_DAY, TIMESTAMPS};
use std::fmt;
use std::sync::{LazyLock, OnceLock};

/// 2100-01-01: from there on every zone keeps to rules that repeat with the calendar.
const RULES_FROM: i64 = 47_482 * MICROSECONDS_A_DAY;
const ERA: i64 = ERA_DAYS * MICROSECONDS_A_DAY;

/// A time zone, by its place among all.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Zone(u16);

struct Entry {
    name: String,
    changes: OnceLock<Changes>,
}

/// All zones, by name.
static ZONES: LazyLock<Vec<Entry>> = LazyLock::new(|| {
    let database = TimeZoneDatabase::bundled();
    let mut names: Vec<String> = database.available().map(|name| name.as_str().to_owned()).collect();
    names.sort_unstable();
    names.into_iter().map(|name| Entry { name, changes: OnceLock::new() }).collect()
});

/// When a zone's offset from UTC changes, in microseconds like all numbers here.
struct Changes {
    /// In UTC.
    at: Timeline,
    /// In the zone's own time: of what there is twice the first counts, and what is left out is counted on from before.
    local: Timeline,
    /// The offset before the first change, and that after each.
    offsets: Vec<i64>,
}

impl Changes {
    fn read(name: &str) -> Self {
        let (mut at, mut local, mut offsets) = (Vec::new(), Vec::new(), vec![0]);
        let microseconds = |offset: Offset| 1_000_000 * i64::from(offset.seconds());
        let start = Timestamp::from_microsecond(*TIMESTAMPS.start() - MICROSECONDS_A_DAY);
        if let (Ok(zone), Ok(start)) = (TimeZoneDatabase::bundled().get(name), start) {
            let mut before = microseconds(zone.to_offset(start));
            offsets[0] = before;
            for change in zone.following(start) {
                let (moment, after) = (change.timestamp().as_microsecond(), microseconds(change.offset()));
                if moment >= RULES_FROM + ERA + MICROSECONDS_A_DAY {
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

/// Times in their order, with how many there are before each span of 2^[`SPAN_BITS`] microseconds, some 100 days.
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

    /// How many of them are not later than a time. After the last one it all begins anew every 400 years.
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
    /// The zone of this name.
    pub fn named(name: &str) -> Option<Self> {
        ZONES.binary_search_by(|entry| entry.name.as_str().cmp(name)).ok().map(|at| Self(at as u16))
    }

    /// The name that somebody may have meant: `Europe/Berlin` for `berlin`.
    pub fn like(name: &str) -> Option<&'static str> {
        let is_meant = |known: &str| {
            let city = known.rsplit('/').next().unwrap_or_default();
            known.eq_ignore_ascii_case(name) || city.eq_ignore_ascii_case(name)
        };
        ZONES.iter().map(|entry| entry.name.as_str()).find(|known| is_meant(known))
    }

    /// Returns its IANA name.
    pub fn name(self) -> &'static str {
        &ZONES[usize::from(self.0)].name
    }

    /// How timestamps are seen in this zone.
    pub fn precision(self) -> Precision {
        let changes = self.changes();
        if changes.offsets == [0] { Precision::Microsecond } else { Precision::Zoned(self) }
    }

    fn changes(self) -> &'static Changes {
        let entry = &ZONES[usize::from(self.0)];
        entry.changes.get_or_init(|| Changes::read(&entry.name))
    }

    /// The zone's offset from UTC at a moment.
    #[inline]
    pub fn offset(self, moment: i64) -> i64 {
        let changes = self.changes();
        changes.offsets[changes.at.passed(moment)]
    }

    /// The moment at which its clocks show a time: the first one if there are two, and if there is none, as if they had
    /// not been put forward yet.
    #[inline]
    pub(crate) fn moment(self, local: i64) -> i64 {
        let changes = self.changes();
        local - changes.offsets[changes.local.passed(local)]
    }
}

/// The names of all zones.
#[cfg(test)]
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    ZONES.iter().map(|entry| entry.name.as_str())
}

impl fmt::Debug for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
