//! `quipu secret`: generates the cluster secret, and derives client credentials from it.

use crate::failure::{Exit, Failure};
use clap::Subcommand;
use quipu_cli_jobs::cmd::secret_file::{failure, local_secret};
use quipu_net::trust::{Authority, ClusterSecret};
use quipu_node::config::Config;
use std::io::{self, Write};

/// Generate the cluster secret, and derive credentials from it
///
/// The secret grants full control of the cluster. Nodes need it; clients need only a token and the CA certificate.
/// Without --secret-file, the command uses the secret that this user's nodes generated in the state directory.
#[derive(Debug, Subcommand)]
#[command(after_long_help = "\
Examples:
  (umask 077; quipu secret new > cluster.secret)
  (umask 077; quipu secret token --secret-file cluster.secret > client.token)
  quipu secret webhook --secret-file cluster.secret --namespace team-a
  quipu secret ca --secret-file cluster.secret > client.pem
  quipu status --cluster https://10.0.0.1:7402 --token-file client.token --ca-file client.pem")]
pub(crate) enum SecretCommand {
    /// Print a new secret
    ///
    /// Save it in a file that only its owner can read. The file can hold several secrets, one per line: the first signs
    /// and all are accepted, so secrets can be rotated node by node.
    New,
    /// Print the cluster token, for --token-file
    Token,
    /// Print the CA certificate, for --ca-file
    Ca,
    /// Print the key that signs the webhooks of the namespace given by --namespace
    Webhook,
}

impl SecretCommand {
    pub(crate) fn run(self, config: &Config) -> Result<(), Failure> {
        let text = match self {
            Self::New => format!("{}\n", *ClusterSecret::generate().map_err(|error| failure(&error))?.to_line()),
            Self::Token => format!("{}\n", read(config)?.http_tokens(&config.cluster.id).first()),
            Self::Webhook => {
                let namespace = config.client.namespace.clone().unwrap_or_default();
                format!("{}\n", read(config)?.webhook_key(&config.cluster.id, namespace.as_str()).as_str())
            }
            Self::Ca => Authority::derive_all(&read(config)?, &config.cluster.id)
                .map_err(|error| Failure::new(Exit::Internal, format!("derive the CA: {error}")))?
                .iter()
                .map(Authority::pem)
                .collect(),
        };
        let mut out = io::stdout().lock();
        out.write_all(text.as_bytes())
            .and_then(|()| out.flush())
            .map_err(|error| Failure::write(&error, &"standard output"))
    }
}

fn read(config: &Config) -> Result<ClusterSecret, Failure> {
    let path = config.cluster.secret_file.clone().or_else(|| local_secret(&config.cluster)).ok_or_else(|| {
        Failure::usage("no secret is given").hint("give --secret-file FILE; `quipu secret new` makes a secret")
    })?;
    ClusterSecret::read(&path).map_err(|error| failure(&error))
}
