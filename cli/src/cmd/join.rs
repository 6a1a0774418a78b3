//! Lets a worker without the cluster secret exchange a join token for a certificate.

use super::serve::{STDIN, stdin_until_blank_line};
use crate::failure::{Exit, Failure};
use quipu_cli_jobs::cmd::secret_file::state_dir;
use quipu_net::link::{JoinError, join};
use quipu_net::trust::{JoinToken, SecretError, WorkerCredentials, read_guarded};
use quipu_node::config::Config;
use quipu_node::private::own_dir;
use quipu_spec::ids::{NodeId, Role};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Name of the file in the state directory that holds the worker's key and certificate.
const CREDENTIALS_FILE: &str = "worker.pem";

/// A worker's pending request to join a cluster, with either a join token or a stored certificate.
pub(crate) struct Joining {
    /// The file that stores the certificate.
    file: PathBuf,
    method: JoinMethod,
}

enum JoinMethod {
    /// The credentials from an earlier join.
    Joined(Box<WorkerCredentials>),
    Token(JoinToken, NodeId),
}

impl Joining {
    /// Loads the certificate of an earlier start, or reads the token if there is no valid certificate.
    pub(crate) fn new(config: &Config, token_file: &Path) -> Result<Self, Failure> {
        if config.cluster.secret_file.is_some() || config.cluster.tls_cert.is_some() {
            let problem = "a worker that joins with a token uses neither the cluster's secret nor its own certificate";
            return Err(Failure::new(Exit::Config, problem).hint("leave out --secret-file and --tls-cert, or --join"));
        }
        let dir = state_dir(&config.cluster)?;
        let file = dir.join(CREDENTIALS_FILE);
        if file.exists() {
            // Make the file private again: Kubernetes grants group access to a volume's files at each mount.
            own_dir(&dir, |name| name == CREDENTIALS_FILE)
                .map_err(|error| Failure::new(Exit::Config, error.to_string()))?;
        }
        let wanted = config.worker.node_id.as_ref();
        let is_good = |kept: &WorkerCredentials| {
            kept.expires_at() > SystemTime::now() && wanted.is_none_or(|node| *node == kept.worker().node_id)
        };
        let method = match kept(&file)?.filter(is_good) {
            Some(kept) => {
                tracing::info!(node_id = %kept.worker().node_id, path = %file.display(), "already joined; the certificate is valid");
                JoinMethod::Joined(Box::new(kept))
            }
            None => {
                JoinMethod::Token(token(token_file)?, wanted.cloned().unwrap_or_else(|| NodeId::random(Role::Worker)))
            }
        };
        Ok(Self { file, method })
    }

    /// Returns the certificate and its file, joining first if necessary. Waits indefinitely for a master.
    pub(crate) async fn finish(self, masters: &[String]) -> Result<(WorkerCredentials, PathBuf), Failure> {
        let credentials = match self.method {
            JoinMethod::Joined(kept) => *kept,
            JoinMethod::Token(token, node_id) => {
                let joined = join(masters, &token, &node_id).await.map_err(|error| {
                    let exit = if matches!(error, JoinError::Refused(_)) { Exit::NotAllowed } else { Exit::Internal };
                    Failure::new(exit, error.to_string())
                })?;
                joined.write(&self.file).map_err(|error| Failure::new(Exit::Config, error.to_string()))?;
                tracing::info!(%node_id, zone = joined.worker().zone, path = %self.file.display(), "joined the cluster");
                joined
            }
        };
        Ok((credentials, self.file))
    }
}

fn kept(file: &Path) -> Result<Option<WorkerCredentials>, Failure> {
    match read_guarded(file) {
        Ok(pem) => WorkerCredentials::from_pem(&pem, file)
            .map(Some)
            .map_err(|error| Failure::new(Exit::Config, error.to_string()).hint("remove the file to join again")),
        Err(SecretError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Failure::new(Exit::Config, error.to_string())),
    }
}

fn token(path: &Path) -> Result<JoinToken, Failure> {
    let text = match path {
        path if path == Path::new(STDIN) => stdin_until_blank_line()?,
        path => read_guarded(path).map_err(|error| Failure::new(Exit::Config, error.to_string()))?,
    };
    let parsed = std::str::from_utf8(&text).ok().and_then(|text| JoinToken::parse(text).ok());
    parsed.ok_or_else(|| {
        let problem = format!("{} holds no join token", path.display());
        Failure::new(Exit::Config, problem)
            .hint("`quipu token join` prints one; the cluster's other tokens are for clients")
    })
}
