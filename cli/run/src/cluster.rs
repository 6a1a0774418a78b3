//! Connects a command to a remote cluster, or starts an embedded cluster for it.

use crate::failure::{Exit, Failure};
use crate::{Terminal, secret_file};
use quipu_net::trust::{Authority, ClusterSecret};
use quipu_node::config::{Config, parse_ip};
use quipu_sdk::Cluster;
use quipu_sdk::client::{ClientConfig, HttpClient};
use quipu_spec::trace::TraceParent;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Maximum length of a token. A token file with longer contents is probably the wrong file.
const TOKEN_BYTES_MAX: usize = 4096;

pub async fn open(settings: &Config, ui: Terminal, trace: TraceParent) -> Result<Cluster, Failure> {
    match &settings.client.cluster {
        Some(url) => {
            let mut config = ClientConfig::new(url, None);
            trust(settings, &mut config)?;
            config.token = ui.host.as_ref().and_then(|host| host.options.token.clone()).or(config.token.take());
            config.trace = Some(trace);
            config.namespace.clone_from(&settings.client.namespace);
            let (is_reported, is_several) = (AtomicBool::new(ui.quiet), url.contains(','));
            config.on_away = Some(Arc::new(move |job_goes_on| {
                if !is_reported.swap(true, Ordering::Relaxed) {
                    let job = if job_goes_on { " (the job continues)" } else { "" };
                    let what = if is_several {
                        "no leader is reachable; waiting for one"
                    } else {
                        "the master is unreachable; waiting for it"
                    };
                    ui.say(format_args!("{what}{job}"));
                }
            }));
            Ok(Cluster::connect(config)?)
        }
        None => {
            let mut worker = settings.worker.clone();
            worker.cache_dir = worker.cache_dir.or_else(user_cache);
            Ok(Cluster::embedded_within(&worker, &settings.limits).await?)
        }
    }
}

/// Returns the configured secret file, or else the secret file that this user's nodes generated. The generated file is
/// used only for loopback URLs, so that the token derived from it is never sent to another machine implicitly.
fn secret_file(settings: &Config) -> Option<PathBuf> {
    let is_loopback = |host: &str| host == "localhost" || parse_ip(host).is_some_and(|ip| ip.is_loopback());
    let is_here = |url: &str| reqwest::Url::parse(url).is_ok_and(|url| url.host_str().is_some_and(is_loopback));
    let client = &settings.client;
    let takes_local =
        client.token_file.is_none() && client.cluster.as_ref().is_some_and(|urls| urls.split(',').all(is_here));
    settings
        .cluster
        .secret_file
        .clone()
        .or_else(|| if takes_local { secret_file::local_secret(&settings.cluster) } else { None })
}

/// Returns Quipu's directory in the user's cache.
fn user_cache() -> Option<PathBuf> {
    let dir = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    Some(dir("XDG_CACHE_HOME").or_else(|| Some(dir("HOME")?.join(".cache")))?.join("quipu"))
}

/// Returns a client for the masters at `urls`, with the token and the CA that derive from the secret file.
pub fn with_secret(settings: &Config, urls: &str, secret_file: &Path) -> Result<HttpClient, Failure> {
    let (mut settings, mut config) = (settings.clone(), ClientConfig::new(urls, None));
    (settings.client, settings.cluster.secret_file) = (Default::default(), Some(secret_file.to_owned()));
    trust(&settings, &mut config)?;
    Ok(HttpClient::new(config)?)
}

/// Sets the token and the CA certificate of `config` from the configured files. Whichever has no file is derived from
/// the cluster secret.
fn trust(settings: &Config, config: &mut ClientConfig) -> Result<(), Failure> {
    if let Some(path) = &secret_file(settings) {
        let secret = ClusterSecret::read(path).map_err(|error| secret_file::failure(&error))?;
        let derived = |error| Failure::new(Exit::Internal, format!("derive the CA: {error}"));
        let authorities = Authority::derive_all(&secret, &settings.cluster.id).map_err(derived)?;
        config.ca_pem = Some(authorities.iter().map(Authority::pem).collect::<String>().into_bytes());
        config.token = Some(secret.http_tokens(&settings.cluster.id).first().to_owned());
    }
    if let Some(path) = &settings.client.token_file {
        config.token = Some(token(path)?);
    }
    if let Some(path) = &settings.client.ca_file {
        config.ca_pem = Some(std::fs::read(path).map_err(|error| Failure::read(&error, &path.display()))?);
    }
    Ok(())
}

/// Returns the cluster's CA certificates (PEM), read from their file or derived from the secret.
pub fn authorities(settings: &Config) -> Result<Option<Vec<u8>>, Failure> {
    let mut config = ClientConfig::new("", None);
    trust(settings, &mut config)?;
    Ok(config.ca_pem)
}

fn token(path: &Path) -> Result<String, Failure> {
    let text = std::fs::read(path).map_err(|error| Failure::read(&error, &path.display()))?;
    let token = text.trim_ascii();
    if token.is_empty() || token.len() > TOKEN_BYTES_MAX || !token.iter().all(u8::is_ascii_graphic) {
        let problem = format!("{} holds no token", path.display());
        return Err(Failure::new(Exit::Config, problem).hint("`quipu secret token` prints one"));
    }
    Ok(String::from_utf8_lossy(token).into_owned())
}
