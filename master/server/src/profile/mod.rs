//! Profiles a running master: CPU, memory and threads.
//!
//! Everything here runs only on request, and only one CPU profile is taken at a time.

mod heap;
mod message;
mod threads;

pub(crate) use heap::HeapReport;
pub(crate) use threads::ThreadReport;

use flate2::Compression;
use flate2::write::GzEncoder;
use pprof::ProfilerGuardBuilder;
use prost::Message as _;
use quipu_net::tasks;
use std::io::Write as _;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::Mutex;

/// Maximum length of a profile, which is held in memory while its connection stays open.
pub(crate) const PROFILE_SECONDS_MAX: u64 = 120;
/// Default length of a profile.
pub(crate) const PROFILE_SECONDS_DEFAULT: u64 = 10;
/// Maximum number of samples per second of CPU time. Each interrupts a thread for about 10 us.
pub(crate) const FREQUENCY_HZ_MAX: u32 = 1_000;
/// Default number of samples per second. The rate must not be a divisor of the frequency of periodic work.
pub(crate) const FREQUENCY_HZ_DEFAULT: u32 = 99;

/// Libraries in which no sample is taken: the unwinder itself, and code that may hold a lock that the unwinder needs.
/// The C library is sampled, because system calls are made there. That is safe, because since glibc 2.35 the unwinder
/// finds its tables without a lock.
const NOT_SAMPLED: [&str; 4] = ["libgcc", "ld-linux", "pthread", "vdso"];

#[derive(Debug, thiserror::Error)]
pub(crate) enum ProfileError {
    #[error("another CPU profile is in progress; one runs at a time")]
    Busy,
    #[error("sample this process: {0}")]
    Sample(pprof::Error),
    #[error("write the profile: {0}")]
    Write(String),
}

/// Takes CPU profiles, one at a time.
#[derive(Debug, Default)]
pub(crate) struct Profiler {
    busy: Arc<Mutex<()>>,
}

impl From<pprof::Error> for ProfileError {
    fn from(error: pprof::Error) -> Self {
        match error {
            // Another profile is running, and a process can have only one sampler.
            pprof::Error::Running => Self::Busy,
            error => Self::Sample(error),
        }
    }
}

impl Profiler {
    /// Samples this process for `length`, and returns a gzipped profile in pprof format. Sampling stops if the future
    /// is dropped. Fails if another profile is running, or if the sampler cannot be started.
    pub(crate) async fn cpu(&self, length: Duration, frequency_hz: u32) -> Result<Vec<u8>, ProfileError> {
        let busy = Arc::clone(&self.busy).try_lock_owned().map_err(|_| ProfileError::Busy)?;
        let begun = SystemTime::now();
        let sampler = ProfilerGuardBuilder::default()
            .frequency(i32::try_from(frequency_hz).unwrap_or(i32::MAX))
            .blocklist(&NOT_SAMPLED)
            .build()?;
        tokio::time::sleep(length).await;
        // Build the report on a blocking thread, because resolving symbols in the binary is slow.
        let made = tasks::spawn_blocking(move || {
            let _busy = busy;
            let report = sampler.report().build()?;
            drop(sampler);
            let profile = message::profile(&report.data, begun, length, frequency_hz);
            compress(&profile.encode_to_vec())
        });
        made.await.unwrap_or_else(|panic| Err(ProfileError::Write(panic.to_string())))
    }
}

fn compress(bytes: &[u8]) -> Result<Vec<u8>, ProfileError> {
    let failed = |error: std::io::Error| ProfileError::Write(error.to_string());
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(bytes).map_err(failed)?;
    gzip.finish().map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::read::GzDecoder;
    use message::Profile;
    use std::io::Read as _;
    use std::sync::atomic::{AtomicBool, Ordering};

    /// Burns CPU time, under a unique name that the test finds in the profile.
    #[inline(never)]
    fn burn_for_the_profile(stop: &AtomicBool) -> u64 {
        let mut sum = 0_u64;
        while !stop.load(Ordering::Relaxed) {
            sum = std::hint::black_box(sum.wrapping_mul(31).wrapping_add(7));
        }
        sum
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn cpu_profile_runs_exclusively_and_shows_the_hot_function() {
        let stop = Arc::new(AtomicBool::new(false));
        let burner = {
            let stop = Arc::clone(&stop);
            let named = std::thread::Builder::new().name("burner".into());
            named.spawn(move || burn_for_the_profile(&stop)).expect("a thread")
        };
        let profiler = Arc::new(Profiler::default());
        let (first, second) =
            tokio::join!(profiler.cpu(Duration::from_millis(800), 200), profiler.cpu(Duration::from_millis(1), 99));
        assert!(matches!(second, Err(ProfileError::Busy)), "{second:?}");
        stop.store(true, Ordering::Relaxed);
        burner.join().expect("it ends");

        let mut bytes = Vec::new();
        GzDecoder::new(&first.expect("a profile")[..]).read_to_end(&mut bytes).expect("gzip");
        let profile = Profile::decode(&bytes[..]).expect("a profile");
        let text = |index: i64| profile.string_table[usize::try_from(index).expect("an index")].as_str();
        assert_eq!(text(0), "", "the format requires an empty first string");
        let types: Vec<_> = profile.sample_type.iter().map(|sample| (text(sample.r#type), text(sample.unit))).collect();
        assert_eq!(types, [("samples", "count"), ("cpu", "nanoseconds")]);
        assert_eq!(profile.period, 5_000_000);
        let names_of = |sample: &message::Sample| {
            let locations = sample.location_id.iter().map(|id| &profile.location[*id as usize - 1]);
            let functions = locations.flat_map(|location| &location.line).map(|line| line.function_id);
            functions.map(|id| text(profile.function[id as usize - 1].name).to_owned()).collect::<Vec<_>>()
        };
        let burnt = profile.sample.iter().filter(|sample| {
            let thread = sample.label.iter().any(|label| (text(label.key), text(label.str)) == ("thread", "burner"));
            thread && names_of(sample).iter().any(|name| name.contains("burn_for_the_profile"))
        });
        let (count, ns) = burnt.fold((0, 0), |sum, sample| (sum.0 + sample.value[0], sum.1 + sample.value[1]));
        assert!(count > 0, "{:?}", profile.sample.iter().map(names_of).collect::<Vec<_>>());
        assert_eq!(ns, count * profile.period);
        assert!(profile.location.iter().enumerate().all(|(at, location)| location.id == at as u64 + 1));
        let again = profiler.cpu(Duration::from_millis(1), 99).await;
        assert!(again.is_ok(), "the sampler is free again: {again:?}");
    }
}
