//! `quipu token`: the access tokens of a cluster.

use crate::cmd::flags::choice;
use crate::cmd::job::print_list;
use crate::cmd::parse::duration;
use crate::cmd::{Context, Session};
use crate::failure::Failure;
use crate::output::Format;
use clap::{Args, Subcommand};
use quipu_api::calendar::rfc3339;
use quipu_spec::access::{AccessRole, JoinTokenView, Namespace, NewJoinToken, NewToken, TokenView};
use quipu_spec::ids::TokenId;
use std::io::{self, Write};
use std::time::Duration;

/// Create, list and revoke access tokens
///
/// A token has a role. `read` can view; `submit` can also submit and cancel jobs and evaluate formulas; `operate` can
/// also drain nodes and create tokens. The cluster token (`quipu secret token`) can do everything.
#[derive(Debug, Subcommand)]
#[command(after_long_help = "\
Examples:
  (umask 077; quipu token new ci --role submit > ci.token)
  quipu token new grafana --role read --expires 90d
  quipu token new team-a --role submit --in team-a --requests-per-second 50
  (umask 077; quipu token join --role worker --zone rack-2 > join.token)
  quipu token list
  quipu token revoke 3
  quipu status --cluster https://10.0.0.1:7402 --token-file ci.token --ca-file client.pem")]
pub(crate) enum TokenCommand {
    /// Create a token and print it; it cannot be shown again
    New(NewArgs),
    /// Create a join token, for workers that must not hold the cluster secret; it cannot be shown again
    Join(JoinArgs),
    /// List tokens; their values are not stored
    List(ListArgs),
    /// Revoke tokens immediately
    Revoke(RevokeArgs),
}

#[derive(Debug, Args)]
pub(crate) struct NewArgs {
    /// A name for listings and the audit log
    #[arg(value_name = "NAME")]
    name: String,
    /// The token's role: read, submit or operate
    #[arg(long, value_name = "ROLE")]
    role: AccessRole,
    /// Scope the token to this namespace [default: all namespaces]
    #[arg(long = "in", value_name = "NAMESPACE")]
    namespace: Option<Namespace>,
    /// Expire after this time, such as 90d [default: never]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    expires: Option<Duration>,
    /// Rate limit in requests per second [default: the master's limits.token_requests_per_s_max]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    requests_per_second: Option<u32>,
}

#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// Role of the joining nodes; masters need the secret instead
    #[arg(long, value_name = "ROLE", default_value = "worker", value_parser = ["worker"])]
    role: String,
    /// Zone of the joining workers
    #[arg(long, value_name = "NAME", default_value = "")]
    zone: String,
    /// Number of workers that can join with the token
    #[arg(long, value_name = "N", default_value = "1")]
    uses: u32,
    /// Expire after this time
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = duration)]
    expires: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// List the valid join tokens instead
    #[arg(long)]
    join: bool,
    /// Output format: table, json, ndjson or csv
    #[arg(short = 'O', long, value_name = "FORMAT", default_value = "table", value_parser = choice(Format::CHOICES))]
    format: Format,
}

#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    /// Token IDs
    #[arg(required = true, value_name = "TOKEN")]
    tokens: Vec<u64>,
}

const HEADER: [&str; 7] = ["token", "name", "role", "namespace", "created", "expires", "requests/s"];
const JOIN_HEADER: [&str; 5] = ["token", "zone", "uses left", "created", "expires"];

impl TokenCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        context.require_cluster()?;
        let session = Session::open(context).await?;
        match self {
            Self::New(args) => {
                let new = NewToken {
                    name: args.name,
                    role: args.role,
                    namespace: args.namespace,
                    expires_in_ms: args.expires.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
                    requests_per_s: args.requests_per_second,
                };
                let issued = session.service.add_token(new).await?;
                session.note(format_args!(
                    "token {} created; it is shown only once, and `quipu token revoke {}` revokes it",
                    issued.token.id, issued.token.id
                ));
                print(&issued.secret)
            }
            Self::Join(JoinArgs { role, zone, uses, expires }) => {
                let expires_in_ms = u64::try_from(expires.as_millis()).unwrap_or(u64::MAX);
                let issued = session.service.add_join_token(NewJoinToken { zone, uses, expires_in_ms }).await?;
                session.note(format_args!(
                    "join token {} created, for {uses} {role}s until {}; it is shown only once, and `quipu token \
                     revoke {}` revokes it",
                    issued.id,
                    rfc3339(issued.expires_at_ms),
                    issued.id
                ));
                print(&issued.secret)
            }
            Self::List(ListArgs { join: true, format }) => {
                let tokens = session.service.join_tokens().await?;
                print_list(format, &tokens, &JOIN_HEADER, join_cells, &mut io::stdout().lock())
                    .map_err(|error| Failure::write(&error, &"standard output"))
            }
            Self::List(args) => {
                let tokens = session.service.tokens().await?;
                print_list(args.format, &tokens, &HEADER, cells, &mut io::stdout().lock())
                    .map_err(|error| Failure::write(&error, &"standard output"))
            }
            Self::Revoke(args) => {
                for token in args.tokens {
                    session.service.revoke_token(TokenId(token)).await?;
                    session.note(format_args!("token {token} is revoked"));
                }
                Ok(())
            }
        }
    }
}

fn print(secret: &str) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    writeln!(out, "{secret}").and_then(|()| out.flush()).map_err(|error| Failure::write(&error, &"standard output"))
}

fn cells(token: &TokenView) -> Vec<String> {
    vec![
        token.id.to_string(),
        token.name.clone(),
        token.role.to_string(),
        token.namespace.as_ref().map_or_else(|| "all".to_owned(), ToString::to_string),
        rfc3339(token.created_at_ms),
        token.expires_at_ms.map_or_else(|| "never".to_owned(), rfc3339),
        token.requests_per_s.map(|rate| rate.to_string()).unwrap_or_default(),
    ]
}

fn join_cells(token: &JoinTokenView) -> Vec<String> {
    let (created, expires) = (rfc3339(token.created_at_ms), rfc3339(token.expires_at_ms));
    vec![token.id.to_string(), token.zone.clone(), token.uses_left.to_string(), created, expires]
}
