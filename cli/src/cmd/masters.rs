//! The subcommands of `quipu master`, which manage the masters of a running cluster.

use super::{Context, Session};
use crate::cmd::flags::choice;
use crate::cmd::job::print_list;
use crate::failure::{Exit, Failure};
use crate::output::Format;
use crate::output::destination::Destination;
use futures_util::StreamExt;
use quipu_api::service::{Code, MasterChange, MasterView, ServiceError};
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The subcommands that manage the replicated masters of a running cluster.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum MasterCommand {
    /// List the masters that replicate the job log
    List {
        /// Output format
        #[arg(short = 'O', long, value_name = "FORMAT", default_value = "table", value_parser = choice(Format::CHOICES))]
        format: Format,
    },
    /// Report the health of the masters, with advice if it is degraded
    ///
    /// The contacted master answers even without a leader. Exit codes: 0 if all are healthy and one more could be lost;
    /// 75 if there is a leader, but a master is unreachable, degraded or missing results, or fewer than three vote; 69 if
    /// there is no leader. A master counts as unreachable after 3 s. A single master that does not replicate its job log
    /// gives an empty list and exit code 0.
    #[command(after_long_help = "Examples:\n  quipu master status\n  quipu master status -O json")]
    Status {
        /// Output format
        #[arg(short = 'O', long, value_name = "FORMAT", default_value = "table", value_parser = choice(Format::CHOICES))]
        format: Format,
    },
    /// Promote a master started with --join --standby to a voter
    ///
    /// Waits until it has replicated all jobs, results and uploads.
    #[command(after_long_help = "Examples:\n  quipu master add master-4")]
    Add {
        /// The master's node ID
        #[arg(value_name = "NODE")]
        node: String,
    },
    /// Back up a running cluster to one file
    ///
    /// The file is a consistent snapshot of jobs, results, uploads, schedules, functions and tokens, with any number of
    /// masters. Restore it with `quipu store import`.
    #[command(after_long_help = "Examples:\n  quipu master backup backup.tar")]
    Backup {
        /// The backup file, which is written atomically; - is standard output
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Remove a master from the cluster, whether or not it is running
    ///
    /// To replace it, start a master with a new data directory and --expect or --join.
    Remove {
        /// The master's node ID
        #[arg(value_name = "NODE")]
        node: String,
    },
    /// Transfer leadership to another master, for example before maintenance
    Transfer {
        /// The master's node ID
        #[arg(value_name = "NODE")]
        node: String,
    },
}

const HEADER: [&str; 8] = ["master", "leads", "votes", "up", "behind", "missing", "version", "address"];

impl MasterCommand {
    pub(super) async fn run(&self, context: &Context) -> Result<(), Failure> {
        context.require_cluster()?;
        let session = Session::open(context).await?;
        match self {
            Self::List { format } => print(*format, &session.service.masters().await?)?,
            Self::Status { format } => {
                let masters = session.service.masters_at_hand().await?;
                print(*format, &masters)?;
                verdict(&masters)?;
            }
            Self::Backup { file } => backup(&session, file).await?,
            Self::Add { node } => session.service.change_master(node.clone(), MasterChange::Add).await?,
            Self::Remove { node } => session.service.change_master(node.clone(), MasterChange::Remove).await?,
            Self::Transfer { node } => session.service.change_master(node.clone(), MasterChange::Lead).await?,
        }
        Ok(())
    }
}

fn print(format: Format, masters: &[MasterView]) -> Result<(), Failure> {
    print_list(format, masters, &HEADER, cells, &mut io::stdout().lock())
        .map_err(|error| Failure::write(&error, &"standard output"))
}

/// Returns an error that describes the problems of `masters`, if there are any.
fn verdict(masters: &[MasterView]) -> Result<(), Failure> {
    if let [MasterView { votes: false, trouble: Some(problem), .. }] = masters {
        return Err(
            ServiceError::new(Code::NoLeader, format!("this master has not joined the others yet: {problem}")).into()
        );
    }
    if !masters.is_empty() && !masters.iter().any(|master| master.leader) {
        let voters = masters.iter().filter(|master| master.votes);
        let (all, up) = (voters.clone().count(), voters.filter(|master| master.up).count());
        let message =
            format!("there is no leader: {up} of {all} voting masters are up, and a quorum is {}", all / 2 + 1);
        let hint = "start the unreachable masters; if they are permanently lost, see `quipu store recover --help`";
        return Err(Failure::from(ServiceError::new(Code::NoLeader, message)).hint(hint));
    }
    let lacks = |master: &MasterView| {
        let missing = master.missing.filter(|missing| *missing > 0)?;
        Some(format!("master {} still lacks {missing} outputs or uploads", master.id))
    };
    let mut wrong: Vec<String> =
        masters.iter().filter_map(|master| master.warning().or_else(|| lacks(master))).collect();
    if let voters @ 1..3 = masters.iter().filter(|master| master.votes).count() {
        wrong.push(format!(
            "the loss of a master would stop the cluster: it takes 3 voting masters to tolerate that, and it has {voters}"
        ));
    }
    if wrong.is_empty() { Ok(()) } else { Err(Failure::new(Exit::TryAgain, wrong.join("; "))) }
}

async fn backup(session: &Session, file: &Path) -> Result<(), Failure> {
    let mut out = Destination::open(Some(file))?;
    session.signals.leftover(out.temporary());
    if let Some(temporary) = out.temporary() {
        // Only the owner may read the backup file, because it contains the data of every namespace.
        fs::set_permissions(temporary, fs::Permissions::from_mode(0o600)).map_err(|error| out.failure(&error))?;
    }
    let mut chunks = session.service.backup().await?;
    while let Some(chunk) = chunks.next().await {
        out.write_all(&chunk?).map_err(|error| out.failure(&error))?;
    }
    out.commit()
}

fn cells(master: &MasterView) -> Vec<String> {
    let yes = |is: bool| if is { "yes" } else { "no" }.to_owned();
    vec![
        master.id.clone(),
        yes(master.leader),
        yes(master.votes),
        yes(master.up),
        master.behind.map(|entries| entries.to_string()).unwrap_or_default(),
        master.missing.map(|blobs| blobs.to_string()).unwrap_or_default(),
        master.version.clone().unwrap_or_default(),
        master.address.clone().unwrap_or_default(),
    ]
}
