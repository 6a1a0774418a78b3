//! Checks that a daily schedule runs exactly once per simulated day, despite clock changes and master restarts.

use super::clients::Clients;
use crate::support::http::Client;
use quipu_api::api::SCHEDULES_PATH;
use quipu_api::service::ScheduleView;
use serde_json::json;
use std::time::{Duration, Instant};

/// Timeout for a day's run: ten times what a running master needs to start or skip it.
const TIMEOUT: Duration = Duration::from_secs(30);
const HOUR_S: i64 = 3_600;
const DAY_S: i64 = 24 * HOUR_S;
/// First and last days of European daylight saving time in 2026 and 2027, as days since 1970.
const CHANGES: [(i64, i64); 2] = [(20_541, 20_751), (20_905, 21_122)];

/// Returns the Unix time of 02:30 in Paris on `day`. Uses a table, because the calendar code is under test.
fn due_s(day: i64) -> i64 {
    let into_day = match CHANGES.iter().find(|(forward, back)| (*forward..=*back).contains(&day)) {
        // 02:30 does not exist on this day, so the run is due at the end of the gap.
        Some((forward, _)) if *forward == day => HOUR_S,
        // Summer time. On its last day 02:30 occurs twice, and the first counts.
        Some(_) => HOUR_S / 2,
        None => HOUR_S + HOUR_S / 2,
    };
    day * DAY_S + into_day
}

pub(super) struct Recurring {
    path: String,
    since_s: i64,
    /// Number of days whose run was skipped because of a full disk.
    left_out: u64,
}

impl Recurring {
    pub(super) fn start(mut client: Client, since_s: i64) -> Self {
        let job = json!({"kind": {"eval": {"formulas": ["6 * 7"]}}});
        let (cron, zone) = ("30 2 * * *", "Europe/Paris");
        let spec = json!({"cron": cron, "time_zone": zone, "missed": "run", "overlap": "queue", "job": job});
        let headers = [("content-type", "application/json")];
        let made = client.ask("POST", SCHEDULES_PATH, &headers, spec.to_string().as_bytes()).expect("an answer");
        let id = made.json()["id"].as_u64().unwrap_or_else(|| panic!("{made:?}"));
        Self { path: format!("{SCHEDULES_PATH}/{id}"), since_s, left_out: 0 }
    }

    /// Waits for all due runs, and returns a violation on timeout. Runs may be refused while the disk is full.
    pub(super) fn check(&mut self, clients: &Clients<'_>, was_disk_full: bool) -> Option<String> {
        let deadline = Instant::now() + TIMEOUT;
        let mut client = clients.client();
        loop {
            let now_s = clients.clock.unix_s();
            let due = (self.since_s / DAY_S..=now_s / DAY_S).map(due_s);
            let due: Vec<i64> = due.filter(|due_s| (self.since_s + 1..=now_s).contains(due_s)).collect();
            let answer = clients.insist(&mut client, "GET", &self.path, &[], b"")?;
            let Ok(view) = serde_json::from_slice::<ScheduleView>(&answer.body) else {
                return Some(format!("the daily job was answered {answer:?}"));
            };
            let last_s = view.last_at_ms.map(|ms| (ms / 1_000).cast_signed());
            let is_right = view.runs + view.missed == due.len() as u64
                && view.failures_in_a_row == 0
                && (view.missed == self.left_out || was_disk_full);
            // On a full disk, the latest run may be one of those skipped.
            if is_right && (last_s == due.last().copied() || was_disk_full) {
                self.left_out = view.missed;
                return None;
            }
            if Instant::now() > deadline {
                return Some(format!(
                    "the daily job was due {} times, last at {:?}, and {} times not by now: {view:?}",
                    due.len(),
                    due.last(),
                    self.left_out
                ));
            }
            std::thread::park_timeout(Duration::from_millis(20));
        }
    }
}

#[test]
fn table_lists_daylight_saving_changes() {
    // 2026-03-29, 2026-10-25, 2027-03-28 and 2027-10-31, at 01:00 UTC.
    let changes = [1_774_746_000, 1_792_890_000, 1_806_195_600, 1_824_944_400];
    assert_eq!(CHANGES.map(|(forward, back)| [forward, back]).concat(), changes.map(|at: i64| at / DAY_S));
}
