//! Tests of dates and timestamps.

use super::*;
use quipu_spec::calendar::date_of;

fn date(text: &str) -> i64 {
    parse_date(text.as_bytes()).unwrap_or_else(|| panic!("{text} is a date"))
}

fn moment(text: &str) -> i64 {
    parse_timestamp(text.as_bytes()).unwrap_or_else(|| panic!("{text} is a timestamp"))
}

/// Steps through every supported date by the Gregorian rules.
#[test]
fn date_fields_match_a_calendar_advanced_day_by_day() {
    let (mut year, mut month, mut day, mut yearday, mut weekday, mut week) = (1, 1, 1, 1, 1, 1);
    for days in DATES {
        assert_eq!(civil(days), quipu_spec::calendar::civil(days));
        let extract = |field| DateFunction::Field(field).apply(Precision::Day, days).unwrap();
        let found = [DateField::Year, DateField::Month, DateField::Day, DateField::YearDay].map(extract);
        assert_eq!(found, [year, month, day, yearday]);
        assert_eq!([extract(DateField::Weekday), extract(DateField::Week)], [weekday, week], "{}", date_text(days));
        assert_eq!(extract(DateField::Quarter), [1, 1, 1, 2, 2, 2, 3, 3, 3, 4, 4, 4][month as usize - 1]);
        assert_eq!(date_of(year, month, day), Some(days));
        let begin = |unit| DateFunction::Truncate(unit).apply(Precision::Day, days).unwrap();
        assert_eq!(begin(DateUnit::Month), days - day + 1);
        assert_eq!(begin(DateUnit::Year), days - yearday + 1);
        assert_eq!(begin(DateUnit::Week), days - weekday + 1);
        let is_leap = year % 400 == 0 || (year % 4 == 0 && year % 100 != 0);
        let lengths = [31, if is_leap { 29 } else { 28 }, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
        (day, yearday, weekday) = (day + 1, yearday + 1, weekday % 7 + 1);
        if day > lengths[month as usize - 1] {
            (month, day) = (month + 1, 1);
        }
        if month > 12 {
            (year, month, yearday) = (year + 1, 1, 1);
        }
        if weekday == 1 {
            // The first week of a year contains 4 January.
            let is_first = (month == 12 && day >= 29) || (month == 1 && day <= 4);
            week = if is_first { 1 } else { week + 1 };
        }
    }
    assert_eq!((year, month, day), (10_000, 1, 1));
}

#[test]
fn only_valid_iso_dates_parse() {
    for days in DATES.step_by(97) {
        assert_eq!(date(&date_text(days)), days);
    }
    for text in [
        "2023-02-29",
        "2024-13-01",
        "2024-00-10",
        "0000-01-01",
        "-0001-01-01",
        "2024-2-9",
        "29.02.2024",
        "2024-02-29T10:00",
        "2024-02-29Z",
        "2024",
        "",
        "today",
        "99999-01-01",
        "2024-02-29x",
        "2024-02-30",
    ] {
        assert_eq!(parse_date(text.as_bytes()), None, "{text}");
    }
    assert_eq!(parse_date(&[b'1'; 5000]), None);
    assert_eq!(parse_date(b"\xff"), None);
}

#[test]
fn timestamps_are_normalised_to_utc() {
    let noon = moment("2024-02-29T12:00:00Z");
    for text in [
        "2024-02-29T12:00:00",
        "2024-02-29 12:00",
        "2024-02-29T13:00:00+01:00",
        "2024-02-29T06:30:00-05:30",
        "2024-03-01T02:00+14",
        " 2024-02-29T12:00:00.0000009Z ",
    ] {
        assert_eq!(moment(text), noon, "{text}");
    }
    assert_eq!(moment("2024-02-29T12:00:00.25Z"), noon + 250_000);
    assert_eq!(moment("2024-02-29"), date("2024-02-29") * MICROSECONDS_PER_DAY);
    assert_eq!(timestamp_text(noon + 1), "2024-02-29T12:00:00.000001Z");
    for text in [
        "2024-02-29T25:00:00Z",
        "2024-02-29T12:00:00[Europe/Berlin]",
        "0001-01-01T00:00:00+01:00",
        "12:00",
        "1709208000",
    ] {
        assert_eq!(parse_timestamp(text.as_bytes()), None, "{text}");
    }
    for end in [*TIMESTAMPS.start(), *TIMESTAMPS.end()] {
        assert_eq!(moment(&timestamp_text(end)), end);
    }
}

#[test]
fn date_difference_inverts_addition() {
    let mut state = 1_u64;
    let mut next = |range: &RangeInclusive<i64>| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        range.start() + ((state >> 11) % range.start().abs_diff(*range.end())) as i64
    };
    for round in 0..200_000 {
        let precision = if round % 2 == 0 { Precision::Day } else { Precision::Microsecond };
        let from = next(precision.range());
        // Mix near and distant pairs.
        let near = if round % 3 == 0 { i64::MAX } else { 100 * precision.join(1, 0).unwrap() };
        let to = next(precision.range()).clamp(from.saturating_sub(near), from.saturating_add(near));
        for (name, unit) in DateUnit::NAMES.into_iter().filter(|(_, unit)| unit.applies_to(precision)) {
            let count = DatePair::Difference(unit).apply(precision, from, to).unwrap();
            let add = |count| DatePair::Add(unit).apply(precision, from, count);
            let sign = if to < from { -1 } else { 1 };
            let is_within = |sum: i64| if to < from { sum >= to } else { sum <= to };
            assert!(add(count).is_some_and(is_within), "{from} {to} {name} {count}");
            assert!(!add(count + sign).is_some_and(is_within), "{from} {to} {name} {count}");
        }
    }
}

#[test]
fn date_addition_returns_none_when_out_of_range() {
    let add = |text: &str, count, unit| DatePair::Add(unit).apply(Precision::Day, date(text), count).map(date_text);
    assert_eq!(add("2024-01-31", 1, DateUnit::Month).as_deref(), Some("2024-02-29"));
    assert_eq!(add("2024-02-29", -1, DateUnit::Year).as_deref(), Some("2023-02-28"));
    for count in [i64::MAX, i64::MIN, 8_000, -2_100] {
        assert_eq!(add("2024-02-29", count, DateUnit::Year), None, "{count}");
    }
    assert_eq!(add("9999-12-31", 1, DateUnit::Day), None);
    assert_eq!(add("0001-01-01", -1, DateUnit::Day), None);
    let last = *TIMESTAMPS.end();
    assert_eq!(DatePair::Add(DateUnit::Microsecond).apply(Precision::Microsecond, last, 1), None);
    assert_eq!(DatePair::Add(DateUnit::Hour).apply(Precision::Microsecond, last, i64::MAX), None);
    // Inputs that are typed as dates but out of range.
    for value in [i64::MIN, i64::MAX] {
        for precision in [Precision::Day, Precision::Microsecond] {
            let year = DateFunction::Field(DateField::Year).apply(precision, value);
            assert!(year.is_some_and(|year| YEARS.contains(&year)));
            let _ = DatePair::Difference(DateUnit::Month).apply(precision, value, !value);
        }
    }
}

/// Generated by scripts/zoneinfo. The columns are the zone, an instant, its local time, another local time, and that
/// time's instant, all in seconds.
const ZONEINFO: &str = include_str!("zoneinfo.csv");

#[test]
fn time_zones_match_python_zoneinfo() {
    for line in ZONEINFO.lines() {
        let (name, numbers) = line.split_once(',').unwrap();
        let zone = Zone::named(name).unwrap_or_else(|| panic!("there is no {name}"));
        let numbers: Vec<i64> = numbers.split(',').map(|number| 1_000_000 * number.parse::<i64>().unwrap()).collect();
        assert_eq!(numbers[0] + zone.offset(numbers[0]), numbers[1], "{line}");
        assert_eq!(zone.moment(numbers[2]), numbers[3], "{line}");
    }
}

/// Results depend on the time zone database, so a change to it needs a new numerics version.
#[test]
fn time_zone_database_is_pinned() {
    let mut hash = blake3::Hasher::new();
    for name in zone::names() {
        let zone = Zone::named(name).unwrap();
        hash.update(name.as_bytes());
        // Sample every ten days: a finer step would be slow, and an offset lasts longer than a month.
        for day in (-47_000..47_500).step_by(10) {
            hash.update(&zone.offset(day * MICROSECONDS_PER_DAY).to_le_bytes());
        }
    }
    assert_eq!(
        hash.finalize().to_hex()[..16],
        *"bf3b8991511578b3",
        "the time zones have changed: raise NUMERICS_VERSION"
    );
}

#[test]
fn time_zone_rules_extend_to_the_year_9999() {
    let berlin = Zone::named("Europe/Berlin").unwrap();
    for (text, hours) in [
        ("2024-03-31T00:59:59.999999Z", 1),
        ("2024-03-31T01:00:00Z", 2),
        ("2499-12-31T23:59:59Z", 1),
        ("2500-01-01T00:00:00Z", 1),
        ("9999-07-01T00:00:00Z", 2),
        ("9999-12-31T23:59:59Z", 1),
    ] {
        assert_eq!(berlin.offset(moment(text)), hours * 3_600_000_000, "{text}");
    }
    // The calendar, and with it the last Sundays of March and October, repeats after 400 years.
    for hour in 0..24 * 366 {
        let time = moment("2096-01-01") + hour * 3_600_000_000;
        assert_eq!(berlin.offset(time + 146_097 * MICROSECONDS_PER_DAY), berlin.offset(time));
    }
    assert_eq!(Zone::like("berlin"), Some("Europe/Berlin"));
    assert_eq!(Zone::named("UTC").map(Zone::precision), Some(Precision::Microsecond));
}

#[test]
fn time_zone_conversion_returns_none_when_out_of_range() {
    let [east, west] = ["Etc/GMT-14", "Etc/GMT+11"].map(|name| Zone::named(name).unwrap());
    let [first, last] = [*TIMESTAMPS.start(), *TIMESTAMPS.end()];
    for (zone, end) in [(west, first), (east, last)] {
        let seen = Precision::Zoned(zone);
        assert_eq!(DateFunction::Convert.apply(seen, end), None);
        assert!(DateFunction::Field(DateField::Hour).apply(seen, end).is_some());
        assert!(DatePair::Difference(DateUnit::Month).apply(seen, end, 0).is_some());
        assert_eq!(DatePair::Add(DateUnit::Day).apply(seen, end, 0), Some(end));
    }
    assert_eq!(DateFunction::BeginIn(east).apply(Precision::Day, *DATES.start()), None);
    assert_eq!(DateFunction::Truncate(DateUnit::Year).apply(Precision::Zoned(east), first), None);
    assert_eq!(parse_timestamp_in(b"0001-01-01", Some(east)), None);
}

#[test]
fn day_arithmetic_follows_time_zone() {
    let berlin = Zone::named("Europe/Berlin").unwrap();
    let seen = Precision::Zoned(berlin);
    let add = |text: &str, count, unit| timestamp_text(DatePair::Add(unit).apply(seen, moment(text), count).unwrap());
    // A day of 23 hours, and one of 25.
    assert_eq!(add("2024-03-30T12:00:00Z", 1, DateUnit::Day), "2024-03-31T11:00:00Z");
    assert_eq!(add("2024-03-30T12:00:00Z", 24, DateUnit::Hour), "2024-03-31T12:00:00Z");
    assert_eq!(add("2024-10-26T12:00:00Z", 1, DateUnit::Day), "2024-10-27T13:00:00Z");
    // 02:30 is skipped in spring, and occurs twice in autumn.
    assert_eq!(add("2024-03-30T01:30:00Z", 1, DateUnit::Day), "2024-03-31T01:30:00Z");
    assert_eq!(add("2024-10-26T00:30:00Z", 1, DateUnit::Day), "2024-10-27T00:30:00Z");
    let begin = |text: &str, unit| timestamp_text(DateFunction::Truncate(unit).apply(seen, moment(text)).unwrap());
    assert_eq!(begin("2024-03-31T22:30:00Z", DateUnit::Month), "2024-03-31T22:00:00Z");
    assert_eq!(begin("2024-10-27T01:40:00Z", DateUnit::Hour), "2024-10-27T01:00:00Z");
    let days = |from: &str, to: &str| DatePair::Difference(DateUnit::Day).apply(seen, moment(from), moment(to));
    assert_eq!(days("2024-03-30T12:00:00Z", "2024-03-31T11:00:00Z"), Some(1));
    assert_eq!(days("2024-10-26T12:00:00Z", "2024-10-27T12:30:00Z"), Some(0));
}

#[test]
fn numeric_patterns_are_formatted_like_other_patterns() {
    let range = quipu_spec::calendar::TIMESTAMPS;
    let zones = ["America/Lima", "Asia/Tokyo"].map(|name| Precision::Zoned(Zone::named(name).unwrap()));
    for at in range.clone().step_by(1_234_567_890_123_457).chain([*range.end()]) {
        for (precision, value) in
            [(Precision::Day, at >> 37), (Precision::Microsecond, at), (zones[0], at), (zones[1], at)]
        {
            for pattern in ["%d.%m.%Y", "%Y年 %H:%M:%S"] {
                let general = format(precision, value, &format!("{pattern}%%")).ok();
                assert_eq!(format(precision, value, pattern).ok().map(|text| text + "%"), general);
            }
        }
    }
}

#[test]
fn unix_time_in_a_pattern_rounds_down() {
    let at = moment("1969-12-31T23:59:58.75Z");
    for precision in [Precision::Microsecond, Precision::Zoned(Zone::named("Europe/Berlin").unwrap())] {
        assert_eq!(format(precision, at, "%s %S%.f").as_deref(), Ok("-2 58.75"));
    }
}

#[test]
fn date_patterns_follow_strftime_rules() {
    let at = moment("2024-02-29T13:05:07.25Z");
    let berlin = Zone::named("Europe/Berlin").unwrap();
    for (pattern, in_utc, there) in [
        ("%Y-%m-%dT%H:%M:%S%.f%:z", "2024-02-29T13:05:07.25+00:00", "2024-02-29T14:05:07.25+01:00"),
        ("%A, %-d %B %Y, %I:%M %p", "Thursday, 29 February 2024, 01:05 PM", "Thursday, 29 February 2024, 02:05 PM"),
        ("%G-W%V-%u %j %Q 100%%", "2024-W09-4 060 UTC 100%", "2024-W09-4 060 Europe/Berlin 100%"),
    ] {
        assert_eq!(format(Precision::Microsecond, at, pattern).as_deref(), Ok(in_utc));
        assert_eq!(format(Precision::Zoned(berlin), at, pattern).as_deref(), Ok(there));
    }
    assert_eq!(format(Precision::Day, date("2024-02-29"), "%d.%m.%y").as_deref(), Ok("29.02.24"));
    let long = "%A".repeat(200);
    for pattern in ["%H", "%", "%é%c", "%-x", "%J", &long] {
        assert!(format(Precision::Day, 0, pattern).is_err(), "{pattern}");
    }
    let read = |pattern, text, zone| parse_timestamp_as(pattern, text, zone).map(timestamp_text).ok();
    let pattern = "%d.%m.%Y %H:%M";
    assert_eq!(read(pattern, "29.02.2024 14:05", None).as_deref(), Some("2024-02-29T14:05:00Z"));
    assert_eq!(read(pattern, "29.02.2024 14:05", Some(berlin)).as_deref(), Some("2024-02-29T13:05:00Z"));
    assert_eq!(read("%F %T %z", "2024-02-29 14:05:07 -0500", Some(berlin)).as_deref(), Some("2024-02-29T19:05:07Z"));
    assert_eq!(read("%F %T %Q", "2024-02-29 14:05:07 Europe/Berlin", None).as_deref(), Some("2024-02-29T13:05:07Z"));
    assert_eq!(read("%s", "1709211907", Some(berlin)).as_deref(), Some("2024-02-29T13:05:07Z"));
    for text in ["30.02.2024 14:05", "29.02.2024", "29.02.2024 25:05", "29.02.2024 14:05 x", "29.02.0000 14:05"] {
        assert_eq!(read(pattern, text, None), None, "{text}");
    }
    assert_eq!(parse_date_as("%d %b %Y", "29 feb 2024"), Ok(date("2024-02-29")));
    assert!(parse_date_as("%a %F", "Mon 2024-02-29").is_err());
}

#[test]
fn every_pattern_with_a_full_year_refuses_a_short_one() {
    for pattern in ["%Y-%m-%d", "%F"] {
        assert_eq!(parse_date_as(pattern, "24-02-01"), Err(DatePatternError::ShortYear));
        assert_eq!(parse_date_as(pattern, "0024-02-01"), Ok(date("0024-02-01")));
    }
}
