use super::context::Contexts;
use super::error::ConfigError;
use super::layers::{ConfigSources, ContextUse, Loaded, Overrides};
use super::{Config, LogFormat, OutputFormat, WorkerConfig};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

struct Fixture {
    dir: tempfile::TempDir,
    environment: BTreeMap<String, String>,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        for name in ["system", "user/quipu", "project"] {
            std::fs::create_dir_all(dir.path().join(name)).unwrap();
        }
        let user = dir.path().join("user").display().to_string();
        Self { dir, environment: BTreeMap::from([("XDG_CONFIG_HOME".into(), user)]) }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn file(self, name: &str, text: &str) -> Self {
        std::fs::write(self.path(name), text).unwrap();
        self
    }

    fn variable(mut self, name: &str, value: &str) -> Self {
        self.environment.insert(name.into(), value.into());
        self
    }

    fn config_sources(&self) -> ConfigSources {
        ConfigSources {
            working_dir: self.path("project"),
            environment: self.environment.clone(),
            system_dir: self.path("system"),
        }
    }

    fn contexts(&self) -> Contexts {
        Contexts::from_sources(&self.config_sources()).unwrap()
    }

    fn load_with(&self, overrides: &Overrides) -> Result<Loaded, ConfigError> {
        Config::load(&self.config_sources(), overrides)
    }

    /// Returns the cluster, token file, namespace and context name that a command would use.
    fn cluster(&self, overrides: &mut Overrides, contexts: ContextUse, name: Option<&str>) -> [Option<String>; 4] {
        let loaded = self.load_with(overrides.context(contexts, name.map(Into::into))).unwrap();
        let client = loaded.config.client;
        let token = client.token_file.map(|path| path.display().to_string());
        [client.cluster, token, client.namespace.map(|name| name.to_string()), loaded.context]
    }

    fn load(&self) -> Result<Loaded, ConfigError> {
        self.load_with(&Overrides::new())
    }

    fn error(&self) -> String {
        self.load().unwrap_err().to_string()
    }
}

#[test]
fn quotas_are_keyed_by_namespace() {
    let with = |text: &str| Fixture::new().file("project/quipu.toml", text);
    let fixture = with("[namespaces.team-a]\njobs_pending_max = 7\nfunctions = \"math\"\n");
    let loaded = fixture.variable("QUIPU_NAMESPACES__CI__ROWS_PER_S_MAX", "5").load().unwrap();
    let quota = &loaded.config.namespaces[&"team-a".parse().unwrap()];
    assert_eq!((quota.jobs_pending_max, quota.rows_per_s_max), (Some(7), None));
    assert!(loaded.sources["namespaces.team-a.jobs_pending_max"].ends_with("quipu.toml"));
    assert_eq!(loaded.config.namespaces[&"ci".parse().unwrap()].rows_per_s_max, Some(5));
    let error = with("[namespaces.team-a]\njobs_pending = 7\n").error();
    assert!(error.contains("namespaces.team-a.jobs_pending"), "{error}");
    assert!(with("[namespaces.Team]\njobs_pending_max = 7\n").load().is_err(), "not a name of a namespace");
    let error = with("[namespaces.team-a]\nweight = 0\n").error();
    assert!(error.contains("namespaces.team-a.weight") && error.contains("1 to 1000"), "{error}");
}

#[test]
fn config_has_its_defaults_when_nothing_is_set() {
    let loaded = Fixture::new().load().unwrap();
    assert_eq!(loaded.config, Config::default());
    assert!(loaded.show().iter().all(|line| line.source == "default"), "{:?}", loaded.sources);
    assert_eq!(loaded.config.validate(), Ok(()));
    assert!(loaded.config.master.http.ip().is_loopback() && loaded.config.worker.gossip.ip().is_loopback());
}

#[test]
fn config_value_comes_from_the_layer_of_highest_precedence() {
    let mut fixture = Fixture::new()
        .file(
            "system/quipu.toml",
            "[log]\nlevel='error'\nformat='json'\n[cluster]\nid='system'\n[worker]\nslots=1\nzone='s'",
        )
        .file("user/quipu/quipu.toml", "[cluster]\nid='user'\n[worker]\nslots=2\nzone='u'\n[log]\nlevel='warn'")
        .file("project/quipu.toml", "[worker]\nslots=3\nzone='p'\n[log]\nlevel='info'");
    fixture = fixture.variable("QUIPU_SLOTS", "4").variable("QUIPU_LOG_LEVEL", "debug");
    let mut overrides = Overrides::new();
    overrides.set("--slots", "worker.slots", Some(5_u32)).set("--zone", "worker.zone", None::<String>);
    let loaded = fixture.load_with(&overrides).unwrap();
    let config = &loaded.config;
    assert_eq!((config.worker.slots, config.worker.zone.as_str()), (5, "p"));
    assert_eq!((config.log.level.as_str(), config.log.format), ("debug", LogFormat::Json));
    assert_eq!(config.cluster.id, "user");
    let source = |key: &str| loaded.source(key);
    assert_eq!(source("worker.slots"), "--slots");
    assert_eq!(source("log.level"), "QUIPU_LOG_LEVEL");
    assert_eq!(Path::new(source("worker.zone")), fixture.path("project/quipu.toml"));
    assert_eq!(Path::new(source("cluster.id")), fixture.path("user/quipu/quipu.toml"));
    assert_eq!(Path::new(source("log.format")), fixture.path("system/quipu.toml"));
    assert_eq!(source("scheduler.lease_ttl_ms"), "default");
}

#[test]
fn environment_can_set_every_config_key() {
    let values = BTreeMap::from([
        ("client.cluster", "https://m.example:7402"),
        ("client.output", "json"),
        ("client.namespace", "team-a"),
        ("gossip.seeds", "a:1, b:2,"),
        ("gossip.advertise", "10.0.0.7"),
        ("gossip.period_ms", "600"),
        ("log.format", "json"),
        ("log.level", "warn"),
        ("master.http", "0.0.0.0:1"),
        ("master.cors_origins", "https://app.example"),
        ("master.node_id", "m-1"),
        ("master.join", "true"),
        ("master.standby", "true"),
        ("master.replace", "m-0"),
        ("master.base_path", "/quipu"),
        ("master.trusted_proxies", "10.0.0.0/8, ::1"),
        ("master.webhook_hosts", "hooks.example.com, *.example.org"),
        ("worker.node_id", "w-1"),
        ("worker.tier", "interpreter"),
        ("worker.memory_bytes_max", "100000000"),
        ("cluster.strict", "true"),
        ("cluster.shared_paths", "/srv/tables"),
        ("cluster.shared_urls", "s3://lake/sales"),
        ("cluster.shared_networks", "10.0.0.0/8"),
        ("cluster.output_paths", "/srv/results"),
        ("cluster.output_urls", "s3://lake/results"),
        ("cluster.accept_expired", "true"),
        ("cluster.data_zones", "s3://lake=eu"),
        ("scheduler.placement", "zone-spread"),
        ("scheduler.lease_ttl_ms", "4000"),
        ("telemetry.otlp_endpoint", "http://127.0.0.1:9"),
        ("telemetry.sample_ratio", "0.5"),
    ]);
    let mut fixture = Fixture::new();
    for (key, default) in Fixture::new().load().unwrap().show().into_iter().map(|shown| (shown.key, shown.value)) {
        // `master.expect` conflicts with `master.join`, so it is tested alone.
        if key == "master.expect" {
            let alone = Fixture::new().variable("QUIPU_MASTER__EXPECT", "3").load().unwrap();
            assert_eq!(alone.config.master.expect, Some(3));
            continue;
        }
        let name = format!("QUIPU_{}", key.to_uppercase().replace('.', "__"));
        let fallback = if default.parse::<u64>().is_ok() { "1900" } else { "127.0.0.1:9" };
        let percent = ["scheduler.cpu_pressure_max", "scheduler.memory_pressure_max"].contains(&key.as_str());
        let small = ["worker.slots", "worker.weight", "scheduler.breaker_failures", "master.eval_threads"]
            .contains(&key.as_str())
            || percent
            || key.starts_with("limits.formula.");
        let number = if small { "7" } else { fallback };
        fixture = fixture.variable(&name, values.get(key.as_str()).copied().unwrap_or(number));
    }
    let loaded = fixture.load().unwrap();
    let mut set = loaded.show().into_iter().filter(|line| line.key != "master.expect");
    assert!(set.all(|line| line.source.starts_with("QUIPU_")), "{:?}", loaded.sources);
    assert_eq!(loaded.config.gossip.seeds, ["a:1", "b:2"]);
    assert_eq!(loaded.config.client.output, Some(OutputFormat::Json));
    assert_eq!(loaded.config.worker.slots, 7);
}

#[test]
fn string_setting_that_looks_like_a_number_stays_a_string() {
    let loaded = Fixture::new().variable("QUIPU_CLUSTER_ID", "007").variable("QUIPU_DATA_DIR", "1").load().unwrap();
    assert_eq!(loaded.config.cluster.id, "007");
    assert_eq!(loaded.config.cluster.data_dir, Some(PathBuf::from("1")));
}

#[test]
fn short_environment_variables_set_their_config_keys() {
    let fixture = Fixture::new()
        .variable("QUIPU_CLUSTER", "https://m.example")
        .variable("QUIPU_SECRET_FILE", "/s")
        .variable("QUIPU_TOKEN_FILE", "/t")
        .variable("QUIPU_CA_FILE", "/c")
        .variable("QUIPU_LOG_FORMAT", "json");
    let config = fixture.load().unwrap().config;
    assert_eq!(config.client.cluster.as_deref(), Some("https://m.example"));
    assert_eq!(config.cluster.secret_file, Some("/s".into()));
    assert_eq!((config.client.token_file, config.client.ca_file), (Some("/t".into()), Some("/c".into())));
    assert_eq!(config.log.format, LogFormat::Json);
}

#[test]
fn empty_environment_variable_counts_as_unset() {
    let fixture = Fixture::new().variable("QUIPU_CLUSTER", "").variable("QUIPU_SLOTS", "").variable("QUIPU_CONFIG", "");
    assert_eq!(fixture.load().unwrap().config, Config::default());
}

#[test]
fn error_for_an_unknown_key_suggests_the_most_similar_key() {
    let fixture = Fixture::new().file("project/quipu.toml", "[worker]\nslot = 3");
    let error = fixture.error();
    assert!(error.contains("quipu.toml") && error.contains("worker.slot;"), "{error}");
    assert!(error.contains("did you mean worker.slots?"), "{error}");
    let error = Fixture::new().file("user/quipu/quipu.toml", "[wurker]\nslots = 3").error();
    assert!(error.contains("unknown key wurker; did you mean worker?"), "{error}");
    let error = Fixture::new().file("user/quipu/quipu.toml", "worker = 3").error();
    assert!(error.contains("worker is invalid: it is a section"), "{error}");
    let error = Fixture::new().variable("QUIPU_WORKER__SLOTZ", "3").error();
    assert!(error.contains("QUIPU_WORKER__SLOTZ") && error.contains("did you mean worker.slots?"), "{error}");
    let mut overrides = Overrides::new();
    overrides.set("--x", "worker.x", Some(1));
    assert!(matches!(Fixture::new().load_with(&overrides), Err(ConfigError::UnknownKey { .. })));
}

#[test]
fn unknown_short_environment_variable_causes_only_a_warning() {
    let fixture = Fixture::new()
        .variable("QUIPU_CLUSTR", "https://m.example")
        .variable("QUIPU_SERVICE_HOST", "10.0.0.1")
        .variable("QUIPU_PORT_7402_TCP_ADDR", "10.0.0.1");
    let loaded = fixture.load().unwrap();
    assert_eq!(loaded.config, Config::default());
    assert_eq!(loaded.warnings, ["environment variable QUIPU_CLUSTR is not known; did you mean QUIPU_CLUSTER?"]);
}

#[test]
fn error_for_an_invalid_value_names_key_source_and_remedy() {
    let cases = [
        ("[worker]\nslots = 'many'", "worker.slots", "expected"),
        ("[worker]\nslots = -1", "worker.slots", "expected"),
        ("[worker]\nslots = 5000", "worker.slots", "at most 1024"),
        ("[master]\nhttp = 'here'", "master.http", "address"),
        ("[master]\nnode_id = 'Big Name'", "master.node_id", "a-z"),
        ("[client]\ncluster = 'master:7402'", "client.cluster", "https://"),
        ("[client]\ncluster = 'https://'", "client.cluster", "https://"),
        ("[client]\ncluster = 'https://a.example,'", "client.cluster", "https://"),
        ("[client]\noutput = 'xml'", "client.output", "ndjson"),
        ("[cluster]\nid = ''", "cluster.id", "1 to 64"),
        ("[cluster]\ntls_cert = 'a.pem'", "cluster.tls_cert", "both or neither"),
        ("[gossip]\nseeds = ['worker-1']", "gossip.seeds", "HOST:PORT"),
        ("[gossip]\nadvertise = '0.0.0.0'", "gossip.advertise", "10.0.0.7"),
        ("[gossip]\nadvertise = 'me'", "gossip.advertise", "10.0.0.7"),
        ("[gossip]\nperiod_ms = 5", "gossip.period_ms", "10 to"),
        ("[gossip]\nsuspicion_ms = 400", "gossip.suspicion_ms", "period_ms"),
        ("[limits]\nrows_max = 0", "limits.rows_max", "at least 1"),
        ("[limits]\nrows_max = 9007199254740993", "limits.rows_max", "at most"),
        ("[limits]\nbatch_jobs_max = 0", "limits.batch_jobs_max", "at least 1"),
        ("[limits]\nrequests_per_client_max = 0", "limits.requests_per_client_max", "at least 1"),
        ("[limits.formula]\nnesting_max = 0", "limits.formula.nesting_max", "1 to"),
        ("[limits.formula]\ntokens_max = 1000000", "limits.formula.tokens_max", "1 to"),
        ("[limits.formula]\ntoken_max = 10", "limits.formula.token_max", "did you mean limits.formula.tokens_max?"),
        ("[scheduler]\nlease_ttl_ms = 100", "scheduler.lease_ttl_ms", "at least 3000"),
        ("[scheduler]\nattempts_max = 0", "scheduler.attempts_max", "at least 1"),
        ("[scheduler]\nplacement = 'random'", "scheduler.placement", "zone-spread"),
        ("[scheduler]\ncpu_pressure_max = 101", "scheduler.cpu_pressure_max", "1 to 100"),
        ("[scheduler]\nbreaker_failures = 0", "scheduler.breaker_failures", "1 to 1000"),
        ("[scheduler]\nbreaker_open_max_ms = 10", "scheduler.breaker_open_max_ms", "breaker_open_ms"),
        ("[worker]\nweight = 0", "worker.weight", "1 to 1000"),
        ("[profiles]\nprod = 3", "profiles", "tables"),
        ("[profiles.prod.worker]\nslot = 3", "worker.slot;", "did you mean worker.slots?"),
        ("[worker]\nzone = 'zzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzz'", "worker.zone", "64"),
        ("[log]\nlevel = 'quipu=loud'", "log.level", "debug"),
        ("[telemetry]\notlp_endpoint = 'localhost:4317'", "telemetry.otlp_endpoint", "http://"),
        ("[telemetry]\notlp_endpoint = 'http://c:4317/v1/traces'", "telemetry.otlp_endpoint", "gRPC"),
        ("[telemetry]\nsample_ratio = 1.5", "telemetry.sample_ratio", "0.0 to 1.0"),
        ("[telemetry]\nqueue_spans_max = 0", "telemetry.queue_spans_max", "1 to"),
        ("[log]\nformat = 'xml'", "log.format", "json"),
    ];
    for (text, key, remedy) in cases {
        let error = Fixture::new().file("project/quipu.toml", text).error();
        for part in [key, "project/quipu.toml", remedy] {
            assert!(error.contains(part), "{text:?} gave {error:?}, without {part:?}");
        }
    }
    let error = Fixture::new().variable("QUIPU_SLOTS", "many").error();
    assert_eq!(error, "QUIPU_SLOTS: worker.slots is invalid: \"many\" is not a whole number");
}

#[test]
fn error_names_the_malformed_config_file() {
    let error = Fixture::new().file("project/quipu.toml", "[worker\nslots = 3").error();
    assert!(error.contains("quipu.toml") && error.contains("line 1"), "{error}");
    let fixture = Fixture::new();
    std::fs::create_dir(fixture.path("project/quipu.toml")).unwrap();
    assert!(matches!(fixture.load(), Err(ConfigError::Read { .. })));
}

#[test]
fn explicit_config_file_replaces_the_default_files() {
    let fixture =
        Fixture::new().file("project/quipu.toml", "[worker]\nslots = 3").file("other.toml", "[worker]\nzone = 'o'");
    let mut overrides = Overrides::new();
    overrides.file(Some(fixture.path("other.toml")));
    let config = fixture.load_with(&overrides).unwrap().config;
    assert_eq!((config.worker.slots, config.worker.zone.as_str()), (0, "o"));
    let other = fixture.path("other.toml").display().to_string();
    let fixture = fixture.variable("QUIPU_CONFIG", &other);
    assert_eq!(fixture.load().unwrap().config.worker.zone, "o");
    overrides.file(Some(fixture.path("missing.toml")));
    assert!(matches!(fixture.load_with(&overrides), Err(ConfigError::Read { .. })));
}

#[test]
fn paths_in_a_config_file_are_relative_to_that_file() {
    let fixture = Fixture::new()
        .file("system/quipu.toml", "[cluster]\nsecret_file = 'secret'\ntls_ca = '/abs/ca.pem'")
        .variable("QUIPU_TOKEN_FILE", "token");
    let config = fixture.load().unwrap().config;
    assert_eq!(config.cluster.secret_file, Some(fixture.path("system/secret")));
    assert_eq!(config.cluster.tls_ca, Some("/abs/ca.pem".into()));
    assert_eq!(config.client.token_file, Some("token".into()));
}

#[test]
fn quipu_variables_override_otel_variables() {
    let fixture = Fixture::new().file("project/quipu.toml", "[telemetry]\notlp_endpoint = 'http://file:1'");
    let fixture = fixture
        .variable("OTEL_EXPORTER_OTLP_ENDPOINT", "http://all:1")
        .variable("QUIPU_TELEMETRY__SAMPLE_RATIO", "0.25");
    let loaded = fixture.load().unwrap();
    assert_eq!(loaded.config.telemetry.otlp_endpoint.as_deref(), Some("http://all:1"));
    assert_eq!(loaded.sources["telemetry.otlp_endpoint"], "OTEL_EXPORTER_OTLP_ENDPOINT");
    assert_eq!(loaded.config.telemetry.sample_ratio, 0.25);
    let fixture = Fixture::new().variable("OTEL_EXPORTER_OTLP_ENDPOINT", "http://all:1");
    let fixture = fixture.variable("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://traces:1");
    assert_eq!(fixture.load().unwrap().config.telemetry.otlp_endpoint.as_deref(), Some("http://traces:1"));
    let fixture = fixture.variable("QUIPU_OTLP_ENDPOINT", "http://ours:1");
    assert_eq!(fixture.load().unwrap().config.telemetry.otlp_endpoint.as_deref(), Some("http://ours:1"));
}

const OTEL_ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";

/// Loads a configuration with a usable standard endpoint, and then these variables.
fn with_collector(variables: &[(&str, &str)]) -> Loaded {
    let fixture = Fixture::new().variable(OTEL_ENDPOINT, "http://all:1");
    variables.iter().fold(fixture, |fixture, (name, value)| fixture.variable(name, value)).load().unwrap()
}

#[test]
fn unsupported_otel_variable_disables_export() {
    for (name, value) in [
        (OTEL_ENDPOINT, "https://all:1"),
        (OTEL_ENDPOINT, "all:1"),
        (OTEL_ENDPOINT, "http://a b"),
        ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://all:1/v1/traces"),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"),
        ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "http/json"),
        ("OTEL_TRACES_EXPORTER", "zipkin"),
    ] {
        let loaded = with_collector(&[(name, value)]);
        assert_eq!(loaded.config.telemetry.otlp_endpoint, None, "{name}={value}");
        assert!(matches!(&loaded.warnings[..], [warning] if warning.contains(name)), "{:?}", loaded.warnings);
    }
}

#[test]
fn otel_variables_can_disable_export_without_a_warning() {
    for switch in [("OTEL_SDK_DISABLED", "TRUE"), ("OTEL_TRACES_EXPORTER", "none")] {
        for url in ["http://all:1", "https://all:1"] {
            let loaded = with_collector(&[switch, (OTEL_ENDPOINT, url)]);
            assert_eq!(loaded.config.telemetry.otlp_endpoint, None);
            assert_eq!(loaded.warnings, [""; 0]);
        }
    }
}

#[test]
fn insecure_otlp_endpoint_needs_no_url_scheme() {
    let loaded = with_collector(&[(OTEL_ENDPOINT, "all:1"), ("OTEL_EXPORTER_OTLP_INSECURE", "true")]);
    assert_eq!(loaded.config.telemetry.otlp_endpoint.as_deref(), Some("http://all:1"));
}

#[test]
fn otel_sampler_sets_sample_ratio() {
    for (sampler, argument, ratio, warnings) in [
        ("always_off", "", 0.0, 0),
        ("parentbased_always_off", "", 0.0, 0),
        ("parentbased_traceidratio", "0.25", 0.25, 0),
        ("traceidratio", "NaN", 1.0, 1),
        ("xray", "", 1.0, 1),
    ] {
        let loaded = with_collector(&[("OTEL_TRACES_SAMPLER", sampler), ("OTEL_TRACES_SAMPLER_ARG", argument)]);
        assert_eq!(loaded.config.telemetry.sample_ratio, ratio, "{sampler}");
        assert_eq!(loaded.warnings.len(), warnings, "{sampler}");
    }
}

#[test]
fn secret_in_environment_is_refused() {
    for (name, instead) in [("QUIPU_SECRET", "QUIPU_SECRET_FILE"), ("QUIPU_TOKEN", "QUIPU_TOKEN_FILE")] {
        let error = Fixture::new().variable(name, "hunter2").error();
        assert!(error.contains(instead) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn config_listing_has_every_key_once_in_order() {
    let loaded = Fixture::new().variable("QUIPU_SLOTS", "4").load().unwrap();
    let shown = loaded.show();
    assert!(shown.is_sorted_by(|a, b| a.key < b.key));
    assert_eq!(shown.len(), super::keys::leaves(&loaded.config).len());
    let line = |key: &str| shown.iter().find(|shown| shown.key == key).unwrap();
    assert_eq!((line("worker.slots").value.as_str(), line("worker.slots").source.as_str()), ("4", "QUIPU_SLOTS"));
    assert_eq!(line("cluster.id").value, "\"quipu\"");
    assert_eq!(line("client.cluster").value, "");
    assert_eq!(line("gossip.seeds").value, "[]");
}

#[test]
fn advertised_port_is_optional() {
    let advertised =
        |text: &str| Fixture::new().variable("QUIPU_ADVERTISE", text).load().unwrap().config.gossip.advertise_address();
    assert_eq!(advertised("10.0.0.7"), Some(SocketAddr::from(([10, 0, 0, 7], 0))));
    assert_eq!(advertised("10.0.0.7:7400"), Some(SocketAddr::from(([10, 0, 0, 7], 7400))));
    assert_eq!(advertised("::1").map(|address| address.is_ipv6()), Some(true));
    assert_eq!(advertised("[::1]"), advertised("::1"));
    assert_eq!(advertised("auto"), None);
    assert_eq!(Config::default().gossip.advertise_address(), None);
}

#[test]
fn profile_overrides_its_own_file_but_not_higher_layers() {
    let fixture = Fixture::new()
        .file("system/quipu.toml", "[worker]\nslots = 1\nzone = 's'\n[profiles.prod.worker]\nslots = 2\nzone = 'p'")
        .file("project/quipu.toml", "[worker]\nzone = 'mine'\n[profiles.lab.cluster]\nsecret_file = 'lab'");
    let with = |name: &str| {
        let mut overrides = Overrides::new();
        overrides.profile(Some(name.into()));
        fixture.load_with(&overrides)
    };
    let plain = fixture.load().unwrap();
    assert_eq!((plain.config.worker.slots, plain.config.cluster.strict, plain.profile), (1, false, None));
    let prod = with("prod").unwrap();
    assert_eq!(
        (prod.config.worker.slots, prod.config.worker.zone.as_str(), prod.config.cluster.strict),
        (2, "mine", true)
    );
    assert_eq!(
        prod.sources["worker.slots"],
        format!("{} [profiles.prod]", fixture.path("system/quipu.toml").display())
    );
    assert_eq!((prod.sources["cluster.strict"].as_str(), prod.profile.as_deref()), ("profile prod", Some("prod")));
    assert!(with("dev").unwrap().config.log.level.contains("debug"));
    let lab = with("lab").unwrap();
    assert_eq!(lab.config.cluster.secret_file, Some(fixture.path("project/lab")), "relative to its file");
    let error = with("stage").unwrap_err().to_string();
    assert_eq!(error, "--profile: there is no profile \"stage\"; there are dev, lab, prod");
}

#[test]
fn ambiguous_zones_are_refused() {
    let problem = |text: &str| Fixture::new().file("system/quipu.toml", text).error();
    assert!(problem("[master]\nzone = 'eu west'").contains("without spaces"));
    assert!(problem("[cluster]\ndata_zones = ['s3://a=eu', 's3://a=us']").contains("names a prefix twice"));
}

#[test]
fn unsafe_shared_paths_are_refused() {
    let problem = |text: &str| Fixture::new().file("system/quipu.toml", text).error();
    for dir in ["tables", "/srv/../etc", "/"] {
        let error = problem(&format!("[cluster]\nshared_paths = ['{dir}']"));
        assert!(error.contains("cluster.shared_paths") && error.contains("such as /srv/tables"), "{error}");
    }
    for dir in ["/srv", "/srv/quipu", "/srv/quipu/uploads"] {
        let error = problem(&format!("[cluster]\ndata_dir = '/srv/quipu'\n[namespaces.a]\nshared_paths = ['{dir}']"));
        assert!(error.contains("namespaces.a.shared_paths") && error.contains("holds \"/srv/quipu\""), "{error}");
    }
}

#[test]
fn environment_overrides_profile() {
    let fixture = Fixture::new().variable("QUIPU_PROFILE", "prod").variable("QUIPU_CLUSTER__STRICT", "0");
    let loaded = fixture.load().unwrap();
    assert_eq!((loaded.config.cluster.strict, loaded.profile.as_deref()), (false, Some("prod")));
    let error = Fixture::new().variable("QUIPU_PROFILE", "nope").error();
    assert_eq!(error, "QUIPU_PROFILE: there is no profile \"nope\"; there are dev, prod");
}

#[test]
fn every_config_key_is_documented() {
    let page = include_str!("../../../../docs/CONFIG.md");
    let lines: Vec<String> = super::keys::known_keys()
        .into_iter()
        .map(|(key, default)| {
            let default = if default.is_null() { String::new() } else { format!("`{default}`") };
            let live = if super::is_live(&key) { "yes" } else { "" };
            format!("| `{key}` | {default} | {live} | ")
        })
        .collect();
    let is_described = |line: &&String| {
        let found: Vec<&str> = page.lines().filter(|page_line| page_line.starts_with(line.as_str())).collect();
        found.len() == 1 && found.iter().all(|page_line| page_line.len() > line.len() + 10)
    };
    let missing: Vec<&str> = lines.iter().filter(|line| !is_described(line)).map(String::as_str).collect();
    assert!(missing.is_empty(), "docs/CONFIG.md needs lines that begin like this and go on:\n{}", missing.join("\n"));
    let known: Vec<&str> = lines.iter().map(|line| line.split('`').nth(1).unwrap()).collect();
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    for key in rows.filter(|key| key.contains('.')) {
        assert!(known.contains(&key), "docs/CONFIG.md describes {key}, which does not exist");
    }
}

#[test]
fn default_worker_memory_is_at_most_half_of_the_process_limit() {
    let worker = WorkerConfig::default();
    let mib = |slots, process: Option<u64>| worker.memory_bytes(slots, process.map(|mib| mib << 20)) >> 20;
    assert_eq!([mib(1, None), mib(5, None), mib(5, Some(8_192)), mib(64, Some(1_024))], [256, 512, 512, 512]);
    let own = WorkerConfig { memory_bytes_max: 7, ..WorkerConfig::default() };
    assert_eq!(own.memory_bytes(1, Some(1)), 7, "an explicit value applies");
}

fn config(cluster: &str, token: Option<&str>) -> Config {
    let mut config = Config::default();
    config.client.cluster = Some(cluster.into());
    config.client.token_file = token.map(Into::into);
    config
}

#[test]
fn context_inherits_no_credentials_from_config_files() {
    let text = "[client]\ncluster = \"https://file\"\ntoken_file = \"/file.token\"\nnamespace = \"file\"\n";
    let mut fixture = Fixture::new().file("project/quipu.toml", text);
    let some = |texts: [&str; 4]| texts.map(|text| Some(text.to_owned()).filter(|text| !text.is_empty()));
    let contexts = fixture.contexts();
    contexts.save("a", &config("https://a", None)).unwrap();
    contexts.save("b", &config("https://b", Some("/b.token"))).unwrap();
    assert_eq!(contexts.names(), ["a", "b"]);
    let chosen = |fixture: &Fixture, name| fixture.cluster(&mut Overrides::new(), ContextUse::Chosen, name);
    let from_file = some(["https://file", "/file.token", "file", ""]);
    assert_eq!(chosen(&fixture, None), from_file);
    assert_eq!(chosen(&fixture, Some("a")), some(["https://a", "", "", "a"]));
    contexts.choose(Some("b")).unwrap();
    assert_eq!(chosen(&fixture, None), some(["https://b", "/b.token", "", "b"]));
    assert_eq!(fixture.cluster(&mut Overrides::new(), ContextUse::Never, None), from_file, "nodes have no context");
    // An explicitly given cluster disables the context, unless `--context` selects it.
    let mut given = Overrides::new();
    given.set("--cluster", "client.cluster", Some("https://flag"));
    assert_eq!(
        fixture.cluster(&mut given, ContextUse::Chosen, None),
        some(["https://flag", "/file.token", "file", ""])
    );
    fixture = fixture.variable("QUIPU_CLUSTER", "https://variable");
    assert_eq!(chosen(&fixture, None), some(["https://variable", "/file.token", "file", ""]));
    assert_eq!(chosen(&fixture, Some("a")), some(["https://a", "", "", "a"]));
    contexts.remove("b").unwrap();
    assert_eq!((contexts.names(), contexts.in_use()), (vec!["a".to_owned()], None));
    let error = fixture.load_with(Overrides::new().context(ContextUse::Chosen, Some("b".into()))).unwrap_err();
    assert_eq!(
        error.to_string(),
        "--context: there is no context \"b\"; the contexts are: a; `quipu context use` chooses another one, or --none"
    );
}

#[test]
fn local_context_exists_only_while_its_cluster_runs() {
    let fixture = Fixture::new();
    let (contexts, none) = (fixture.contexts(), [None, None, None, None]);
    let cluster = |contexts| fixture.cluster(&mut Overrides::new(), contexts, None);
    assert_eq!(cluster(ContextUse::OrLocal), none);
    let held = contexts.hold_local(&config("https://first", None)).unwrap().expect("the name is free");
    assert!(contexts.hold_local(&config("https://second", None)).unwrap().is_none(), "the first keeps the name");
    assert_eq!(cluster(ContextUse::OrLocal), [Some("https://first".into()), None, None, Some("local".into())]);
    assert_eq!(cluster(ContextUse::Chosen), none, "what can be computed here stays here");
    drop(held);
    assert_eq!((cluster(ContextUse::OrLocal), contexts.names()), (none, vec![]));
}

#[test]
fn obsolete_config_key_is_ignored_in_a_file() {
    let fixture = Fixture::new().file("project/quipu.toml", "[limits]\nsessions_max = 5\nlabels_max = 3\n");
    assert_eq!(fixture.load_with(&Overrides::new()).unwrap().config.limits.labels_max, 3);
}

#[test]
fn obsolete_config_key_is_ignored_in_the_environment() {
    let fixture = Fixture::new().variable("QUIPU_LIMITS__SESSIONS_MAX", "5");
    assert_eq!(fixture.load_with(&Overrides::new()).unwrap().config, Config::default());
}
