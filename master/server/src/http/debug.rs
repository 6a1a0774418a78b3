//! `/debug`: requires the role `operate`, because the responses are expensive and reveal much about the master.

use super::extract::ListQuery;
use super::{ApiState, HttpState, tags};
use crate::profile::{
    FREQUENCY_HZ_DEFAULT, FREQUENCY_HZ_MAX, HeapReport, PROFILE_SECONDS_DEFAULT, PROFILE_SECONDS_MAX, ProfileError,
    ThreadReport,
};
use crate::web::endpoint::{Access, Endpoint, binary, integer_to};
use crate::web::refusal::{Refusal, bad_query};
use axum::Json;
use axum::extract::{Query, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use quipu_api::api::{CPU_PROFILE_PATH, HEAP_PATH, THREADS_PATH};
use quipu_api::service::Code;
use quipu_net::tasks;
use std::time::Duration;

/// The name of the file in which a browser saves a CPU profile.
const DISPOSITION: &str = "attachment; filename=\"quipu-cpu.pb.gz\"";

pub(super) fn endpoints() -> Vec<Endpoint<HttpState>> {
    vec![
        Endpoint::get(CPU_PROFILE_PATH, Access::OPERATE, cpu_profile)
            .anywhere()
            .entry("cpu_profile", tags::INSIGHT, "Take a CPU profile")
            .text("Blocks for the requested duration. One profile runs at a time.")
            .query("seconds", "How long.", integer_to(PROFILE_SECONDS_MAX))
            .query("frequency", "Samples per second.", integer_to(FREQUENCY_HZ_MAX.into()))
            .gives_content(200, "A profile in pprof format.", [("application/octet-stream", binary())]),
        Endpoint::get(HEAP_PATH, Access::OPERATE, heap)
            .anywhere()
            .entry("heap", tags::INSIGHT, "Show memory usage")
            .gives::<HeapReport>(200, "Memory of the process, in bytes."),
        Endpoint::get(THREADS_PATH, Access::OPERATE, threads)
            .anywhere()
            .entry("threads", tags::INSIGHT, "List the threads")
            .gives::<ThreadReport>(200, "The process's threads."),
    ]
}

/// Samples the master for the requested time, and returns a CPU profile for `go tool pprof` and most viewers.
async fn cpu_profile(State(api): ApiState, query: ListQuery) -> Result<Response, Refusal> {
    let Query(members) = query.map_err(|rejection| bad_query(rejection.body_text()))?;
    let Length { seconds, frequency_hz } = parse_length(&members).map_err(bad_query)?;
    let made = tokio::select! {
        made = api.profiler.cpu(Duration::from_secs(seconds), frequency_hz) => made,
        () = api.stop.cancelled() => {
            return Err(Refusal::new(Code::Stopping, "the master is stopping"));
        }
    };
    match made {
        Ok(profile) => {
            let headers =
                [(header::CONTENT_TYPE, "application/octet-stream"), (header::CONTENT_DISPOSITION, DISPOSITION)];
            Ok((headers, profile).into_response())
        }
        Err(error @ ProfileError::Busy) => {
            let refusal = Refusal::new(Code::ProfileRunning, error.to_string());
            Err(refusal.retry_after_s(PROFILE_SECONDS_DEFAULT))
        }
        Err(error) => Err(Refusal::new(Code::Profile, error.to_string())),
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Length {
    seconds: u64,
    frequency_hz: u32,
}

fn parse_length(members: &[(String, String)]) -> Result<Length, String> {
    let mut length = Length { seconds: PROFILE_SECONDS_DEFAULT, frequency_hz: FREQUENCY_HZ_DEFAULT };
    for (name, value) in members {
        let within = |max: u64| value.parse::<u64>().ok().filter(|value| (1..=max).contains(value));
        match name.as_str() {
            "seconds" => {
                length.seconds = within(PROFILE_SECONDS_MAX)
                    .ok_or_else(|| format!("seconds={value:?} is not a number from 1 to {PROFILE_SECONDS_MAX}"))?;
            }
            "frequency" => {
                length.frequency_hz = within(FREQUENCY_HZ_MAX.into())
                    .and_then(|value| u32::try_from(value).ok())
                    .ok_or_else(|| format!("frequency={value:?} is not a number from 1 to {FREQUENCY_HZ_MAX}"))?;
            }
            _ => return Err(format!("a profile has no {name:?}; it takes `seconds` and `frequency`")),
        }
    }
    Ok(length)
}

async fn heap() -> Result<Json<HeapReport>, Refusal> {
    let taken = tasks::spawn_blocking(HeapReport::take).await;
    taken.map(Json).map_err(|panic| Refusal::new(Code::Heap, panic.to_string()))
}

async fn threads() -> Result<Json<ThreadReport>, Refusal> {
    let taken = tasks::spawn_blocking(ThreadReport::take).await;
    taken.map(Json).map_err(|panic| Refusal::new(Code::Threads, panic.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profile_parameters_are_bounded() {
        let length = |text: &str| {
            let pairs = text.split('&').filter(|pair| !pair.is_empty());
            let pairs: Vec<_> = pairs.map(|pair| pair.split_once('=').expect("a pair")).collect();
            parse_length(&pairs.into_iter().map(|(name, value)| (name.into(), value.into())).collect::<Vec<_>>())
        };
        assert_eq!(length(""), Ok(Length { seconds: 10, frequency_hz: 99 }));
        assert_eq!(length("seconds=1&frequency=1000"), Ok(Length { seconds: 1, frequency_hz: 1_000 }));
        for bad in ["seconds=0", "seconds=121", "seconds=-1", "seconds=1.5", "frequency=0", "frequency=1001", "depth=3"]
        {
            assert!(length(bad).is_err(), "{bad}");
        }
    }
}
