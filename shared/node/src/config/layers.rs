//! Reads the layers of the configuration (files, context, environment and flags), merges them, and records where each
//! value came from.

use super::Config;
use super::context::{self, CONTEXT_VARIABLE, Contexts};
use super::environment::{FILE_VARIABLE, variables};
use super::error::ConfigError;
use super::keys::{KNOWN_KEYS, RETIRED_KEYS, generic, leaves, nearest};
use super::profile::{BUILT_IN, PROFILE_VARIABLE, built_in, take_profiles};
use super::validate::InvalidSetting;
use figment::value::{Dict, Map, Value};
use figment::{Figment, Metadata, Profile, Provider};
use serde::Serialize;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

const DEFAULT_SOURCE: &str = "default";
const FILE_NAME: &str = "quipu.toml";
/// Directory of the system-wide configuration file.
const SYSTEM_DIR: &str = "/etc/quipu";

/// The configuration keys whose values are paths. A relative path in a configuration file is resolved against that
/// file's directory, because the working directory of a service is arbitrary.
const PATH_KEYS: [&str; 12] = [
    "worker.cache_dir",
    "worker.spill_dir",
    "log.file",
    "client.token_file",
    "client.ca_file",
    "cluster.secret_file",
    "cluster.tls_cert",
    "cluster.tls_key",
    "cluster.tls_ca",
    "cluster.data_dir",
    "master.http_cert",
    "master.http_key",
];

/// Values from the command line, each with the name of its flag.
#[derive(Clone, Debug, Default)]
pub struct Overrides {
    values: Vec<(String, String, Result<Value, String>)>,
    file: Option<PathBuf>,
    profile: Option<String>,
    contexts: ContextUse,
    context: Option<String>,
}

/// How a command uses contexts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ContextUse {
    /// The command ignores contexts, because it starts a node or changes no cluster.
    #[default]
    Never,
    /// Uses the selected context, if any.
    Chosen,
    /// The command needs a cluster. It uses the selected context, or the `local` context if none is selected.
    OrLocal,
}

impl Overrides {
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets `key` (such as `client.cluster`) if the flag was given.
    pub fn set(&mut self, flag: &str, key: &str, value: Option<impl Serialize>) -> &mut Self {
        if let Some(value) = value {
            let value = Value::serialize(value).map_err(|error| error.to_string());
            self.values.push((flag.to_owned(), key.to_owned(), value));
        }
        self
    }

    /// Chooses a profile, if given.
    pub fn profile(&mut self, name: Option<String>) -> &mut Self {
        self.profile = name;
        self
    }

    /// Sets how contexts are used, and selects the context `name`, if given.
    pub fn context(&mut self, contexts: ContextUse, name: Option<String>) -> &mut Self {
        (self.contexts, self.context) = (contexts, name);
        self
    }

    /// If `path` is given, reads only that configuration file instead of searching the default locations.
    pub fn file(&mut self, path: Option<PathBuf>) -> &mut Self {
        self.file = path;
        self
    }
}

/// The directories and environment variables from which the configuration is read.
#[derive(Clone, Debug)]
pub struct ConfigSources {
    /// The directory of `./quipu.toml`.
    pub working_dir: PathBuf,
    pub environment: BTreeMap<String, String>,
    pub system_dir: PathBuf,
}

impl ConfigSources {
    /// Returns the configuration sources of the current process: its working directory, its environment variables and
    /// the system's configuration directory.
    pub fn from_process() -> Self {
        let text = |(name, value): (OsString, OsString)| Some((name.into_string().ok()?, value.into_string().ok()?));
        Self {
            working_dir: PathBuf::from("."),
            environment: std::env::vars_os().filter_map(text).collect(),
            system_dir: PathBuf::from(SYSTEM_DIR),
        }
    }

    /// Returns an environment variable. An empty one counts as unset.
    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        self.environment.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Returns the directory of the user's configuration file.
    pub(super) fn user_dir(&self) -> Option<PathBuf> {
        match (self.variable("XDG_CONFIG_HOME"), self.variable("HOME")) {
            (Some(dir), _) => Some(PathBuf::from(dir).join("quipu")),
            (None, Some(home)) => Some(PathBuf::from(home).join(".config/quipu")),
            (None, None) => None,
        }
    }

    /// Returns the paths of the default configuration files, lowest precedence first.
    fn files(&self) -> Vec<PathBuf> {
        let dirs = [Some(self.system_dir.clone()), self.user_dir(), Some(self.working_dir.clone())];
        dirs.into_iter().flatten().map(|dir| dir.join(FILE_NAME)).collect()
    }
}

/// A configuration, and where it came from.
#[derive(Clone, Debug)]
pub struct Loaded {
    pub config: Config,
    /// The origin of each value that is not a default, by key.
    pub(super) sources: BTreeMap<String, String>,
    /// Warnings about probable mistakes in the configuration, to be printed on stderr.
    pub warnings: Vec<String>,
    pub profile: Option<String>,
    /// Name of the context that selected the cluster.
    pub context: Option<String>,
    /// The configuration files that were read, or looked for and not found.
    pub files: Vec<PathBuf>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Shown {
    pub key: String,
    /// The value in TOML; empty if the key is not set.
    pub value: String,
    pub source: String,
}

impl Loaded {
    /// Returns the origin of a key's value: `default`, a file, `QUIPU_...` or a flag.
    pub fn source(&self, key: &str) -> &str {
        self.sources.get(key).map_or(DEFAULT_SOURCE, String::as_str)
    }

    /// Returns every key with its value and source, sorted by section and key.
    pub fn show(&self) -> Vec<Shown> {
        let value = |value: &serde_json::Value| if value.is_null() { String::new() } else { value.to_string() };
        let line = |(key, leaf): (String, serde_json::Value)| Shown {
            value: value(&leaf),
            source: self.source(&key).to_owned(),
            key,
        };
        leaves(&self.config).into_iter().map(line).collect()
    }
}

impl Config {
    /// Reads all layers and validates the result. Fails if a file can't be read, a key is unknown or a value is
    /// invalid; the exit code is 78 in each case.
    pub fn load(config_sources: &ConfigSources, overrides: &Overrides) -> Result<Loaded, ConfigError> {
        let mut figment = Figment::new();
        let from_variable =
            || config_sources.variable(PROFILE_VARIABLE).map(|name| (name.to_owned(), PROFILE_VARIABLE));
        let chosen = overrides.profile.clone().map(|name| (name, "--profile")).or_else(from_variable);
        let profile = chosen.as_ref().map(|(name, _)| name.as_str());
        for (key, value) in profile.map(built_in).unwrap_or_default() {
            figment =
                figment.merge(Layer::new(&format!("profile {}", profile.unwrap_or_default()), nested(key, value)));
        }
        let mut profiles: Vec<String> = BUILT_IN.map(String::from).into();
        let explicit = overrides.file.clone().or_else(|| config_sources.variable(FILE_VARIABLE).map(PathBuf::from));
        let files = match &explicit {
            Some(file) => vec![file.clone()],
            None => config_sources.files(),
        };
        for file in files.clone() {
            match std::fs::read_to_string(&file) {
                Ok(text) => {
                    let (base, profile_layers) = file_layers(&file, &text)?;
                    figment = figment.merge(base);
                    for (name, layer) in profile_layers {
                        if profile == Some(name.as_str()) {
                            figment = figment.merge(layer);
                        }
                        profiles.push(name);
                    }
                }
                Err(error) if error.kind() == std::io::ErrorKind::NotFound && explicit.is_none() => {}
                Err(source) => return Err(ConfigError::Read { path: file, source }),
            }
        }
        if let Some((name, origin)) = &chosen
            && !profiles.contains(name)
        {
            profiles.sort_unstable();
            profiles.dedup();
            return Err(ConfigError::UnknownProfile { name: name.clone(), origin: (*origin).into(), known: profiles });
        }
        let mut warnings = Vec::new();
        let variables = variables(config_sources, &mut warnings)?;
        let mut given = variables.iter().map(|(_, key, _)| key).chain(overrides.values.iter().map(|(_, key, _)| key));
        let is_given = given.any(|key| key == "client.cluster");
        let has_cluster = is_given || matches!(figment.extract_inner("client.cluster"), Ok(Some::<String>(_)));
        let context = chosen_context(config_sources, overrides, is_given, has_cluster)?;
        if let Some(Chosen { layer, is_flag: false, .. }) = &context {
            figment = figment.merge(layer);
        }
        for (name, key, text) in variables {
            let value = from_text(&key, &text, KNOWN_KEYS.get(&generic(&key)))
                .map_err(|problem| ConfigError::BadValue { key: key.clone(), origin: name.clone(), problem })?;
            figment = figment.merge(Layer::new(&name, nested(&key, value)));
        }
        if let Some(Chosen { layer, is_flag: true, .. }) = &context {
            figment = figment.merge(layer);
        }
        for (flag, key, value) in &overrides.values {
            let bad = |problem| ConfigError::BadValue { key: key.clone(), origin: flag.clone(), problem };
            let layer = Layer::new(flag, nested(key, value.clone().map_err(bad)?));
            refuse_unknown(&layer)?;
            figment = figment.merge(layer);
        }

        let (config, sources) = resolve(figment)?;
        let profile = profile.map(str::to_owned);
        let context = context.map(|context| context.name);
        let mut loaded = Loaded { config, sources, warnings, profile, context, files };
        super::otel::apply(config_sources, &mut loaded);
        Ok(loaded)
    }
}

/// Applies `layers` to the defaults and validates the result. Returns the configuration, and the source of each key
/// that a layer sets.
fn resolve(layers: Figment) -> Result<(Config, BTreeMap<String, String>), ConfigError> {
    if layers.metadata().next().is_none() {
        return Ok((Config::default(), BTreeMap::new()));
    }
    let given = layers.find_value("").map_err(|error| bad_value(&error))?;
    let figment = layers.join(Layer::new(DEFAULT_SOURCE, figment_dict(&Config::default())));
    let config: Config = figment.extract().map_err(|error| bad_value(&error))?;
    let source = |key: &str| Some(figment.get_metadata(given.find_ref(key)?.tag())?.name.to_string());
    config.validate().map_err(|InvalidSetting { key, problem }| {
        let origin = source(&key).unwrap_or_else(|| DEFAULT_SOURCE.into());
        ConfigError::BadValue { origin, key, problem }
    })?;
    let sources = leaves(&config).into_keys().filter_map(|key| source(&key).map(|source| (key, source))).collect();
    Ok((config, sources))
}

/// The selected context.
struct Chosen {
    name: String,
    layer: Layer,
    /// Whether `--context` selected this context, in which case the context overrides environment variables.
    is_flag: bool,
}

/// Selects a context from, in order of precedence: `--context`, `QUIPU_CONTEXT`, the current context, and the `local`
/// context. If a flag or variable sets the cluster (`is_given`), only `--context` can select a context, because a
/// context's token is not meant for another cluster.
fn chosen_context(
    config_sources: &ConfigSources,
    overrides: &Overrides,
    is_given: bool,
    has_cluster: bool,
) -> Result<Option<Chosen>, ConfigError> {
    if overrides.contexts == ContextUse::Never {
        return Ok(None);
    }
    let Some(contexts) = Contexts::from_sources(config_sources) else { return Ok(None) };
    let from_variable = || config_sources.variable(CONTEXT_VARIABLE).map(|name| (name.to_owned(), CONTEXT_VARIABLE));
    let is_local = || !has_cluster && overrides.contexts == ContextUse::OrLocal && contexts.is_there(context::LOCAL);
    let local = || is_local().then(|| (context::LOCAL.to_owned(), "quipu up"));
    let chosen = match &overrides.context {
        Some(name) => Some((name.clone(), "--context")),
        None if is_given => None,
        None => match from_variable() {
            None => contexts.read_in_use()?.map(|name| (name, "quipu context use")).or_else(local),
            named => named,
        },
    };
    let Some((name, origin)) = chosen else { return Ok(None) };
    if !Contexts::is_name(&name) || !contexts.is_there(&name) {
        return Err(contexts.unknown(&name, origin));
    }
    let path = contexts.file(&name);
    let text = std::fs::read_to_string(&path).map_err(|source| ConfigError::Read { path: path.clone(), source })?;
    let (mut layer, _) = file_layers(&path, &text)?;
    for key in context::KEYS {
        let (section, member) = key.split_once('.').unwrap_or_default();
        let section = layer.values.entry(section.into()).or_insert_with(|| Value::from(Dict::new()));
        if let (Some(default), Value::Dict(_, values)) = (KNOWN_KEYS.get(key), section)
            && let Ok(default) = Value::serialize(default)
        {
            values.entry(member.into()).or_insert(default);
        }
    }
    layer.origin = format!("context {name}");
    Ok(Some(Chosen { name, layer, is_flag: origin == "--context" }))
}

/// The configuration values from one source, such as a file, an environment variable or a flag.
struct Layer {
    origin: String,
    values: Dict,
}

impl Layer {
    fn new(origin: &str, values: Dict) -> Self {
        Self { origin: origin.to_owned(), values }
    }
}

impl Provider for Layer {
    fn metadata(&self) -> Metadata {
        Metadata::named(self.origin.clone())
    }

    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        Ok(Map::from([(Profile::Default, self.values.clone())]))
    }
}

/// Returns the base layer of a file, and a layer for each of its profiles.
fn file_layers(path: &Path, text: &str) -> Result<(Layer, Vec<(String, Layer)>), ConfigError> {
    use figment::providers::{Format, Toml};
    let mut values = Toml::string(text)
        .data()
        .map_err(|error| ConfigError::Syntax { path: path.to_owned(), problem: error.kind.to_string() })?
        .remove(&Profile::Default)
        .unwrap_or_default();
    let origin = path.display().to_string();
    let bad = |problem| ConfigError::BadValue { key: super::profile::PROFILES.into(), origin: origin.clone(), problem };
    let profiles = take_profiles(&mut values).map_err(|error| bad(error.to_string()))?;
    let layer = |origin: String, mut values: Dict| {
        remove_retired(&mut values);
        start_paths_at(path.parent().unwrap_or(Path::new("")), &mut values);
        let layer = Layer::new(&origin, values);
        refuse_unknown(&layer).map(|()| layer)
    };
    let profiles = profiles.into_iter().map(|(name, values)| {
        let layer = layer(format!("{origin} [profiles.{name}]"), values)?;
        Ok((name, layer))
    });
    let profiles = profiles.collect::<Result<_, ConfigError>>()?;
    Ok((layer(origin.clone(), values)?, profiles))
}

fn remove_retired(values: &mut Dict) {
    for (section, name) in RETIRED_KEYS {
        if let Some(Value::Dict(_, section)) = values.get_mut(section) {
            section.remove(name);
        }
    }
}

/// Resolves relative paths against the directory of their configuration file.
fn start_paths_at(dir: &Path, values: &mut Dict) {
    for key in PATH_KEYS {
        let Some((section, name)) = key.split_once('.') else { continue };
        if let Some(Value::Dict(_, section)) = values.get_mut(section)
            && let Some(Value::String(_, file)) = section.get_mut(name)
        {
            *file = dir.join(file.as_str()).to_string_lossy().into_owned();
        }
    }
}

fn refuse_unknown(layer: &Layer) -> Result<(), ConfigError> {
    let mut open: Vec<(String, &Value)> = layer.values.iter().map(|(key, value)| (key.clone(), value)).collect();
    while let Some((key, value)) = open.pop() {
        let path = generic(&key);
        let is_section =
            KNOWN_KEYS.keys().any(|known| known.strip_prefix(path.as_str()).is_some_and(|rest| rest.starts_with('.')));
        let origin = layer.origin.clone();
        match value {
            _ if KNOWN_KEYS.contains_key(&path) => {}
            Value::Dict(_, inner) if is_section => {
                open.extend(inner.iter().map(|(name, value)| (format!("{key}.{name}"), value)));
            }
            _ if is_section => {
                let problem = format!("it is a section; write its keys under [{key}]");
                return Err(ConfigError::BadValue { key, origin, problem });
            }
            _ => {
                let nearest = nearest(&key, KNOWN_KEYS.keys().map(String::as_str));
                return Err(ConfigError::UnknownKey { key, origin, nearest });
            }
        }
    }
    Ok(())
}

/// Parses the text of an environment variable as a value of the same type as the key's default. If the key has no
/// default, the value is parsed as a number if the key accepts numbers, and is otherwise kept as text.
fn from_text(key: &str, text: &str, default: Option<&serde_json::Value>) -> Result<Value, String> {
    let whole_number =
        || text.trim().parse::<u64>().map(Value::from).map_err(|_| format!("{text:?} is not a whole number"));
    let accepts_number = || Figment::from(Layer::new("", nested(key, Value::from(1_u64)))).extract::<Config>().is_ok();
    Ok(match default {
        Some(serde_json::Value::Number(number)) if number.is_f64() => {
            Value::from(text.trim().parse::<f64>().map_err(|_| format!("{text:?} is not a number"))?)
        }
        Some(serde_json::Value::Number(_)) => whole_number()?,
        // The type of a key without a default is unknown, so test whether the key accepts a number.
        Some(serde_json::Value::Null) if accepts_number() => whole_number()?,
        Some(serde_json::Value::Bool(_)) => match text.trim() {
            "1" | "true" => Value::from(true),
            "0" | "false" => Value::from(false),
            _ => return Err(format!("{text:?} is neither true nor false")),
        },
        Some(serde_json::Value::Array(_)) => {
            Value::from(text.split(',').map(str::trim).filter(|part| !part.is_empty()).collect::<Vec<_>>())
        }
        _ => Value::from(text),
    })
}

fn bad_value(error: &figment::Error) -> ConfigError {
    let origin = error.metadata.as_ref().map_or_else(|| "configuration".into(), |found| found.name.to_string());
    ConfigError::BadValue { key: error.path.join("."), origin, problem: error.kind.to_string() }
}

fn nested(key: &str, value: Value) -> Dict {
    match key.split_once('.') {
        Some((section, rest)) => Dict::from([(section.to_owned(), Value::from(nested(rest, value)))]),
        None => Dict::from([(key.to_owned(), value)]),
    }
}

fn figment_dict(config: &Config) -> Dict {
    Value::serialize(config).ok().and_then(Value::into_dict).unwrap_or_default()
}
