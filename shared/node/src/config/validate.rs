//! Checks that go beyond types. Each error names the key and describes a valid value.

use super::keys::leaves;
use super::{Config, GossipSettings, LimitsConfig, SchedulerSettings, TelemetryConfig};
use quipu_net::membership::{LABEL_BYTES_MAX, is_seed};
use quipu_spec::evaluation::FormulaLimits;
use std::net::SocketAddr;
use std::path::{Component, PathBuf};

/// Maximum length of a cluster's name, which is an input of every key derivation.
const CLUSTER_ID_BYTES_MAX: usize = 64;
/// The lowest valid `scheduler.lease_ttl_ms`: three progress reports, at one per second. A shorter lease would expire
/// when a single report is late.
const LEASE_TTL_MIN_MS: u64 = 3_000;
/// The maximum number of slots of a worker. A larger number is almost certainly a typo.
pub const SLOTS_MAX: u32 = 1024;
/// The highest valid `limits.rows_max`. Row numbers up to this value are exact in a double.
const ROWS_CEILING: u64 = 1 << 53;
/// The longest valid lifetime of a worker's certificate: ten years.
const CERTIFICATE_CEILING_MS: u64 = 10 * 365 * 86_400_000;
/// The longest valid quarantine of a worker: one day. A worker that has to be excluded for longer should be stopped
/// instead.
const BREAKER_CEILING_MS: u64 = 86_400_000;
/// The maximum weight of a worker or namespace. With a larger weight, one of them could get over a thousand shards
/// before another gets its first.
pub const WEIGHT_MAX: u32 = 1_000;

/// The lowest valid `worker.memory_bytes_max`. With less memory, table pages of typical size would not fit.
pub(super) const WORKER_MEMORY_MIN: u64 = 64 << 20;

/// The highest valid `telemetry.queue_spans_max`. A full queue takes about 1 GB if the collector is down.
const QUEUE_SPANS_CEILING: usize = 1 << 20;

/// The keys of `limits` that may be 0. The value 0 disables the feature: retention of jobs, catching up on missed runs,
/// the disk reserve, waiting for disk space, or inline evaluation.
const LIMITS_ZERO: [&str; 6] =
    ["jobs_kept_max", "retention_ms", "catch_up_max", "disk_free_min_bytes", "disk_wait_ms", "eval_inline_cost_ns_max"];

/// A key whose value has the right type, but is not valid.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct InvalidSetting {
    pub(super) key: String,
    pub(super) problem: String,
}

type Checked = Result<(), InvalidSetting>;

fn invalid(key: &str, problem: String) -> Checked {
    Err(InvalidSetting { key: key.to_owned(), problem })
}

impl Config {
    /// Fails with the first invalid key and its problem.
    pub(super) fn validate(&self) -> Checked {
        self.check_client()?;
        self.check_cluster()?;
        check_gossip(&self.gossip)?;
        if let Some(bad) = self.worker.masters.iter().find(|master| !is_seed(master)) {
            let problem = format!("{bad:?} is not HOST:PORT, such as master.example:{}", super::RPC_PORT);
            return invalid("worker.masters", problem);
        }
        require((100..=60_000).contains(&self.master.election_ms), "master.election_ms", || {
            "must be 100 to 60000".into()
        })?;
        require(self.master.scrub_ms >= 100, "master.scrub_ms", || "must be at least 100".into())?;
        for (key, is_set) in
            [("master.standby", self.master.standby), ("master.replace", self.master.replace.is_some())]
        {
            require(!is_set || self.master.join, key, || "needs master.join (--join)".into())?;
        }
        if let Some(expected) = self.master.expect {
            require((1..=super::MASTERS_MAX).contains(&expected.into()), "master.expect", || {
                format!("must be 1 to {}; three masters tolerate one failure", super::MASTERS_MAX)
            })?;
            require(!self.master.join, "master.expect", || {
                "replaces master.join (--join); give only one of them".into()
            })?;
        }
        let is_zone = |zone: &str| {
            let is_name = |name: &str| !name.is_empty() && !name.contains(char::is_whitespace);
            zone.len() <= LABEL_BYTES_MAX && zone.split('/').all(is_name)
        };
        for (key, zone) in [("master.zone", &self.master.zone), ("master.leader_zone", &self.master.leader_zone)] {
            require(zone.as_deref().is_none_or(is_zone), key, || {
                format!("must be a zone such as eu or eu/a, without spaces and of at most {LABEL_BYTES_MAX} bytes")
            })?;
        }
        let is_entry =
            |entry: &String| entry.rsplit_once('=').is_some_and(|(prefix, zone)| prefix.contains('/') && is_zone(zone));
        require(self.cluster.data_zones.iter().all(is_entry), "cluster.data_zones", || {
            "must be a list of PREFIX=ZONE, such as s3://lake=eu or /mnt/tables=us/a".into()
        })?;
        let prefixes = self.cluster.data_zones.iter().filter_map(|entry| Some(entry.rsplit_once('=')?.0));
        let distinct = prefixes.collect::<std::collections::BTreeSet<_>>().len();
        require(distinct == self.cluster.data_zones.len(), "cluster.data_zones", || "names a prefix twice".into())?;
        require(self.scale.workers_min <= self.scale.workers_max, "scale.workers_min", || {
            "must be at most scale.workers_max".into()
        })?;
        require(self.worker.join.is_none() || !self.worker.masters.is_empty(), "worker.join", || {
            "needs worker.masters (--master HOST:PORT), the masters to join".into()
        })?;
        require(self.worker.slots <= SLOTS_MAX, "worker.slots", || {
            format!("must be at most {SLOTS_MAX}, or 0 for one per core")
        })?;
        require(self.worker.zone.len() <= LABEL_BYTES_MAX, "worker.zone", || {
            format!("must be at most {LABEL_BYTES_MAX} bytes")
        })?;
        require((1..=WEIGHT_MAX).contains(&self.worker.weight), "worker.weight", || {
            format!("must be 1 to {WEIGHT_MAX}; to give a worker no shards, drain it")
        })?;
        let memory = self.worker.memory_bytes_max;
        require(memory == 0 || memory >= WORKER_MEMORY_MIN, "worker.memory_bytes_max", || {
            format!("must be at least {WORKER_MEMORY_MIN}, or 0 to derive it from the slots")
        })?;
        require(is_base_path(&self.master.base_path), "master.base_path", || {
            format!(
                "{:?} is not a path such as /quipu: it begins with a slash and ends without one",
                self.master.base_path
            )
        })?;
        check_limits(&self.limits)?;
        require(self.master.eval_threads <= SLOTS_MAX as usize, "master.eval_threads", || {
            format!("must be at most {SLOTS_MAX}, or 0 for half the cores")
        })?;
        check_scheduler(&self.scheduler)?;
        for (name, quota) in &self.namespaces {
            let is_weight = quota.weight.is_none_or(|weight| (1..=WEIGHT_MAX).contains(&weight));
            require(is_weight, &format!("namespaces.{name}.weight"), || format!("must be 1 to {WEIGHT_MAX}"))?;
            let is_part = quota.verify_permille.is_none_or(|permille| permille <= 1_000);
            require(is_part, &format!("namespaces.{name}.verify_permille"), || "must be 0 to 1000".into())?;
            let dirs = quota.shared_paths.iter().flatten();
            self.check_shared_paths(&format!("namespaces.{name}.shared_paths"), dirs)?;
            self.check_shared_paths(&format!("namespaces.{name}.output_paths"), quota.output_paths.iter().flatten())?;
            check_prefixes(&format!("namespaces.{name}.shared_urls"), quota.shared_urls.iter().flatten())?;
            check_prefixes(&format!("namespaces.{name}.output_urls"), quota.output_urls.iter().flatten())?;
        }
        check_prefixes("cluster.shared_urls", self.cluster.shared_urls.iter())?;
        self.check_shared_paths("cluster.output_paths", self.cluster.output_paths.iter())?;
        check_prefixes("cluster.output_urls", self.cluster.output_urls.iter())?;
        check_telemetry(&self.telemetry)?;
        let level = tracing_subscriber::EnvFilter::try_new(&self.log.level).map_err(|error| InvalidSetting {
            key: "log.level".to_owned(),
            problem: format!("{error}; use error, warn, info, debug, trace or off, or info,quipu_master=debug"),
        });
        level.map(|_| ())
    }

    /// Checks that `dirs` are safe to share, given that every user who may submit jobs can read or write the files
    /// below them. They must be absolute, and must not overlap the node's secret, keys or data directory.
    fn check_shared_paths<'a>(&self, key: &str, mut dirs: impl Iterator<Item = &'a PathBuf>) -> Checked {
        let own = [&self.cluster.secret_file, &self.cluster.data_dir, &self.cluster.tls_key, &self.master.http_key];
        dirs.try_for_each(|dir| {
            let mut parts = dir.components();
            let is_plain =
                parts.next() == Some(Component::RootDir) && parts.all(|part| matches!(part, Component::Normal(_)));
            require(is_plain && dir.parent().is_some(), key, || {
                format!("{dir:?} is not an absolute directory path without .., such as /srv/tables")
            })?;
            let met = own.into_iter().flatten().find(|own| own.starts_with(dir) || dir.starts_with(own));
            met.map_or(Ok(()), |met| {
                invalid(key, format!("{dir:?} holds {met:?} or is within it, which no job may access"))
            })
        })
    }

    fn check_client(&self) -> Checked {
        let Some(urls) = &self.client.cluster else { return Ok(()) };
        urls.split(',').map(str::trim).try_for_each(|url| {
            let host = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
            require(host.is_some_and(|host| !host.trim_matches('/').is_empty()), "client.cluster", || {
                format!("{url:?} is not a URL such as https://master.example:{}", super::HTTP_PORT)
            })
        })
    }

    fn check_cluster(&self) -> Checked {
        let id = &self.cluster.id;
        require((1..=CLUSTER_ID_BYTES_MAX).contains(&id.len()), "cluster.id", || {
            format!("must be a name of 1 to {CLUSTER_ID_BYTES_MAX} bytes")
        })?;
        let both = self.cluster.tls_cert.is_some() == self.cluster.tls_key.is_some();
        let given_key = if self.cluster.tls_cert.is_some() { "cluster.tls_cert" } else { "cluster.tls_key" };
        require(both, given_key, || "tls_cert and tls_key belong together; set both or neither".into())?;
        self.check_shared_paths("cluster.shared_paths", self.cluster.shared_paths.iter())?;
        let is_origin = |origin: &str| {
            let host = origin.strip_prefix("https://").or_else(|| origin.strip_prefix("http://"));
            host.is_some_and(|host| {
                !host.is_empty() && host.bytes().all(|b| b.is_ascii_graphic() && b != b'/' && b != b'*')
            })
        };
        if let Some(bad) = self.master.cors_origins.iter().find(|origin| !is_origin(origin)) {
            let problem =
                format!("{bad:?} is not an origin such as https://app.example: scheme and host, no path, no *");
            return invalid("master.cors_origins", problem);
        }
        let is_host = |host: &str| {
            let name = host.strip_prefix("*.").unwrap_or(host);
            let is_name = !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b));
            is_name || host.parse::<super::Network>().is_ok()
        };
        if let Some(bad) = self.master.webhook_hosts.iter().find(|host| !is_host(host)) {
            let problem = format!("{bad:?} is not a host such as hooks.example.com, *.example.com or 10.0.0.0/8");
            return invalid("master.webhook_hosts", problem);
        }
        let both = self.master.http_cert.is_some() == self.master.http_key.is_some();
        let given_key = if self.master.http_cert.is_some() { "master.http_cert" } else { "master.http_key" };
        require(both, given_key, || "http_cert and http_key belong together; set both or neither".into())
    }
}

/// Returns whether `path` is a valid `master.base_path`, which must need no escaping in links and cookies.
fn is_base_path(path: &str) -> bool {
    let is_segment = |segment: &str| {
        let is_plain = segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._~-".contains(&byte));
        is_plain && !segment.is_empty() && segment.bytes().any(|byte| byte != b'.')
    };
    path.is_empty() || path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_segment))
}

fn check_gossip(gossip: &GossipSettings) -> Checked {
    if let Some(bad) = gossip.seeds.iter().find(|seed| !is_seed(seed)) {
        return invalid(
            "gossip.seeds",
            format!("{bad:?} is not HOST:PORT, such as worker-1.example:{}", super::GOSSIP_PORT),
        );
    }
    if let Some(text) = &gossip.advertise {
        let is_reached = |address: SocketAddr| !address.ip().is_unspecified();
        let usable = gossip.advertises_route() || gossip.advertise_address().is_some_and(is_reached);
        require(usable, "gossip.advertise", || {
            format!("{text:?} is not an IP or IP:PORT that other nodes can send to, such as 10.0.0.7, nor `auto`")
        })?;
    }
    require((10..=60_000).contains(&gossip.period_ms), "gossip.period_ms", || "must be 10 to 60000".into())?;
    let suspicion = gossip.period_ms..=600_000;
    require(suspicion.contains(&gossip.suspicion_ms), "gossip.suspicion_ms", || {
        format!("must be from gossip.period_ms, which is {}, to 600000", gossip.period_ms)
    })
}

fn check_limits(limits: &LimitsConfig) -> Checked {
    let ceilings = leaves(&FormulaLimits::CEILING);
    for (name, value) in leaves(limits) {
        let Some(number) = value.as_u64() else { continue };
        let key = format!("limits.{name}");
        if let Some(most) = name.strip_prefix("formula.").and_then(|name| ceilings.get(name)?.as_u64()) {
            require((1..=most).contains(&number), &key, || format!("must be 1 to {most}, the largest tested value"))?;
        }
        require(number >= 1 || LIMITS_ZERO.contains(&&*name), &key, || {
            "must be at least 1: with 0 nothing would be accepted".into()
        })?;
    }
    require(limits.worker_certificate_ms <= CERTIFICATE_CEILING_MS, "limits.worker_certificate_ms", || {
        format!("must be at most {CERTIFICATE_CEILING_MS}, which is ten years")
    })?;
    require(limits.rows_max <= ROWS_CEILING, "limits.rows_max", || format!("must be at most {ROWS_CEILING}"))
}

fn check_scheduler(scheduler: &SchedulerSettings) -> Checked {
    require(scheduler.lease_ttl_ms >= LEASE_TTL_MIN_MS, "scheduler.lease_ttl_ms", || {
        format!("must be at least {LEASE_TTL_MIN_MS}: workers report each second")
    })?;
    require((1..=60_000).contains(&scheduler.shard_target_ms), "scheduler.shard_target_ms", || {
        "must be 1 to 60000".into()
    })?;
    require(scheduler.attempts_max >= 1, "scheduler.attempts_max", || "must be at least 1".into())?;
    let shares = [
        ("scheduler.cpu_pressure_max", scheduler.cpu_pressure_max),
        ("scheduler.memory_pressure_max", scheduler.memory_pressure_max),
    ];
    for (key, share) in shares {
        require((1..=100).contains(&share), key, || "must be 1 to 100 percent; 100 is never passed".into())?;
    }
    require((1..=1_000).contains(&scheduler.breaker_failures), "scheduler.breaker_failures", || {
        "must be 1 to 1000 failures in a row".into()
    })?;
    require((1..=BREAKER_CEILING_MS).contains(&scheduler.breaker_open_ms), "scheduler.breaker_open_ms", || {
        format!("must be 1 to {BREAKER_CEILING_MS}")
    })?;
    let longest = scheduler.breaker_open_ms..=BREAKER_CEILING_MS;
    require(longest.contains(&scheduler.breaker_open_max_ms), "scheduler.breaker_open_max_ms", || {
        format!(
            "must be from scheduler.breaker_open_ms, which is {}, to {BREAKER_CEILING_MS}",
            scheduler.breaker_open_ms
        )
    })
}

/// Returns whether `url` is a valid collector address: a gRPC endpoint without TLS. Users who need TLS can run a
/// collector next to the node.
pub(super) fn is_collector_url(url: &str) -> bool {
    let host = url.strip_prefix("http://").unwrap_or_default().trim_end_matches('/');
    !host.is_empty() && host.bytes().all(|b| b.is_ascii_graphic() && b != b'/') && reqwest::Url::parse(url).is_ok()
}

fn check_telemetry(telemetry: &TelemetryConfig) -> Checked {
    if let Some(url) = &telemetry.otlp_endpoint {
        require(is_collector_url(url), "telemetry.otlp_endpoint", || {
            format!("{url:?} is not the URL of a collector's gRPC port, such as http://127.0.0.1:4317")
        })?;
    }
    require((0.0..=1.0).contains(&telemetry.sample_ratio), "telemetry.sample_ratio", || "must be 0.0 to 1.0".into())?;
    require((1..=QUEUE_SPANS_CEILING).contains(&telemetry.queue_spans_max), "telemetry.queue_spans_max", || {
        format!("must be 1 to {QUEUE_SPANS_CEILING}")
    })
}

fn require(holds: bool, key: &str, problem: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { invalid(key, problem()) }
}

fn check_prefixes<'a>(key: &str, mut prefixes: impl Iterator<Item = &'a String>) -> Checked {
    let wrong = prefixes.find_map(|prefix| crate::object_url::ObjectUrl::parse(prefix).err());
    wrong.map_or(Ok(()), |error| invalid(key, format!("{error}; write prefixes such as s3://lake/sales")))
}
