//! `--on-end`: runs a user's shell command once a job has ended.

use crate::Session;
use quipu_api::service::JobView;
use std::process::Stdio;
use tokio::process::Command;

#[derive(Clone, Debug, Default)]
pub struct EndCommand {
    /// Run this shell command when the job ends; with `quipu submit`, requires --wait.
    pub on_end: Option<String>,
}

impl EndCommand {
    pub fn is_set(&self) -> bool {
        self.on_end.is_some()
    }

    /// Runs the `--on-end` shell command, if one is set and `job` has ended.
    pub async fn run(&self, session: &Session, job: &JobView) {
        if !job.state.is_final() {
            return;
        }
        let Some(text) = self.on_end.as_deref() else { return };
        let ran = Command::new("sh")
            .args(["-c", text])
            .env("JOB_ID", job.id.to_string())
            .env("JOB_STATE", job.state.name())
            .env("JOB_NAME", job.name.as_deref().unwrap_or_default())
            .env("JOB_ERROR", job.error.as_ref().map_or("", |error| &error.message))
            .stdin(Stdio::null())
            .status()
            .await;
        match ran {
            Ok(status) if status.success() => {}
            Ok(status) => session.ui.alert(&format!("the command of --on-end ended with {status}")),
            Err(error) => session.ui.alert(&format!("the command of --on-end can't be run: {error}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::EndCommand;
    use crate::harness::{session, view};
    use quipu_api::service::{JobState, JobView};
    use quipu_spec::ids::JobId;
    use quipu_test_master::TestMaster;

    #[tokio::test]
    async fn on_end_hook_gets_job_details_in_environment_variables() {
        let master = TestMaster::start().await;
        let (_interrupt, session) = session(&master.spy);
        let mut job = JobView { name: Some("$(x) 'y'".into()), state: JobState::Running, ..view(JobId(7)) };
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("ended");
        let text = format!("echo \"$JOB_ID $JOB_STATE $JOB_NAME\" >> '{}'; exit 3", file.display());
        let on_end = EndCommand { on_end: Some(text) };
        on_end.run(&session, &job).await;
        assert!(!file.exists(), "it has not ended");
        job.state = JobState::Failed;
        on_end.run(&session, &job).await;
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "7 failed $(x) 'y'\n");
    }
}
