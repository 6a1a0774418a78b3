//! The library's `JobService`: the methods of all parts of [`parts::JobService`] in one trait.
//!
//! Programs implement this trait and name its methods by path, as in `JobService::submit`. Rust allows neither for the
//! methods of a supertrait. A new method needs a default here, so that existing implementations still compile.

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use quipu_api::detail::{AttemptList, ClusterView, JobDetail, JobTally, NodeAttempt, ShardMap};
use quipu_api::eval::{CheckAnswer, CheckRequest, EvalRequest, Evaluated, Outcome};
use quipu_api::library::{FunctionView, NewFunctions};
use quipu_api::scale::{ScaleBounds, ScaleView};
use quipu_api::selection::{ChangedJobs, JobChange, JobSelection};
use quipu_api::service::{
    self as parts, Code, JobQuery, JobView, MasterChange, MasterView, NamespaceStorage, NodeView, ScheduleChange,
    ScheduleView, ServiceError, SubmitRequest, Upload, no_backup,
};
use quipu_api::workbook::{WorkbookRequest, WorkbookTables};
use quipu_spec::access::{
    Caller, IssuedJoinToken, IssuedToken, JoinTokenView, Namespace, NewJoinToken, NewToken, TokenView,
};
use quipu_spec::ids::{JobId, NodeId, ScheduleId, TokenId};
use quipu_spec::job::{FunctionSet, ScheduleSpec};
use quipu_workbook::BookPlan;
use std::sync::Arc;

/// Implements the parts by calling a [`FlatService`].
pub(crate) struct PartsAdapter(pub(crate) Arc<dyn FlatService>);

impl parts::JobService for PartsAdapter {}

/// Defines [`FlatService`], and forwards its methods to the parts and back. Each part lists its synchronous methods,
/// then its required methods, then those with a default.
macro_rules! flat_service {
    ($($part:ident {
        $(fn $sync:ident(&self $(, $sync_arg:ident: $sync_type:ty)*) -> $sync_output:ty $sync_body:block)*
        $(required async fn $name:ident(&self $(, $arg:ident: $type:ty)*) -> $output:ty;)*
        $(async fn $opt:ident(&$this:ident $(, $opt_arg:ident: $opt_type:ty)*) -> $opt_output:ty $opt_body:block)*
    })*) => {
        /// Everything that a client can ask of an embedded or a remote cluster.
        #[async_trait]
        #[allow(unused_variables)]
        pub trait FlatService: Send + Sync + 'static {$(
            $(
                #[doc = concat!("See [`quipu_api::service::", stringify!($part), "::", stringify!($sync), "`].")]
                fn $sync(&self $(, $sync_arg: $sync_type)*) -> $sync_output $sync_body
            )*
            $(
                #[doc = concat!("See [`quipu_api::service::", stringify!($part), "::", stringify!($name), "`].")]
                async fn $name(&self $(, $arg: $type)*) -> $output;
            )*
            $(
                #[doc = concat!("See [`quipu_api::service::", stringify!($part), "::", stringify!($opt), "`].")]
                async fn $opt(&$this $(, $opt_arg: $opt_type)*) -> $opt_output $opt_body
            )*
        )*}

        forward! {$($part {
            $(fn $sync($($sync_arg: $sync_type),*) -> $sync_output;)*
            $(async fn $name($($arg: $type),*) -> $output;)*
            $(async fn $opt($($opt_arg: $opt_type),*) -> $opt_output;)*
        })*}
    };
}

macro_rules! forward {
    ($($part:ident {
        $(fn $sync:ident($($sync_arg:ident: $sync_type:ty),*) -> $sync_output:ty;)*
        $(async fn $name:ident($($arg:ident: $type:ty),*) -> $output:ty;)*
    })*) => {
        #[async_trait]
        impl<T: parts::JobService> FlatService for T {$(
            $(fn $sync(&self $(, $sync_arg: $sync_type)*) -> $sync_output {
                parts::$part::$sync(self $(, $sync_arg)*)
            })*
            $(async fn $name(&self $(, $arg: $type)*) -> $output {
                parts::$part::$name(self $(, $arg)*).await
            })*
        )*}

        $(#[async_trait]
        impl parts::$part for PartsAdapter {
            $(fn $sync(&self $(, $sync_arg: $sync_type)*) -> $sync_output {
                self.0.$sync($($sync_arg),*)
            })*
            $(async fn $name(&self $(, $arg: $type)*) -> $output {
                self.0.$name($($arg),*).await
            })*
        })*
    };
}

flat_service! {
    ClusterService {
        fn ready(&self) -> Result<(), ServiceError> {
            Ok(())
        }
        fn warnings(&self) -> Vec<String> {
            Vec::new()
        }
        required async fn cluster(&self) -> Result<ClusterView, ServiceError>;
        required async fn nodes(&self) -> Result<Vec<NodeView>, ServiceError>;
        required async fn node_attempts(&self, node: NodeId) -> Result<Vec<NodeAttempt>, ServiceError>;
        required async fn drain(&self, node: NodeId) -> Result<(), ServiceError>;
        required async fn forget_node(&self, node: NodeId) -> Result<(), ServiceError>;
        async fn revoke_node(&self, node: NodeId) -> Result<(), ServiceError> {
            Err(ServiceError::new(Code::NoJoining, "this cluster takes no further workers"))
        }
        async fn scale(&self, bounds: ScaleBounds) -> Result<ScaleView, ServiceError> {
            Err(ServiceError::new(Code::NoSuchRoute, "this service does not estimate the number of workers"))
        }
        async fn masters(&self) -> Result<Vec<MasterView>, ServiceError> {
            Ok(Vec::new())
        }
        async fn masters_at_hand(&self) -> Result<Vec<MasterView>, ServiceError> {
            self.masters().await
        }
        async fn change_master(&self, master: String, change: MasterChange) -> Result<(), ServiceError> {
            let message = "this cluster has a single master, whose job log is not replicated";
            Err(ServiceError::new(Code::MastersStay, message))
        }
        async fn backup(&self) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
            Err(no_backup())
        }
    }
    DataService {
        required async fn results(&self, job: JobId)
            -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError>;
        required async fn upload_announced(
            &self, namespace: &Namespace, digest: Option<&str>, bytes: BoxStream<'static, std::io::Result<Bytes>>
        ) -> Result<Upload, ServiceError>;
        async fn results_from(&self, job: JobId, offset: u64)
            -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
            let mut left = offset;
            let rest = self.results(job).await?.map_ok(move |mut chunk| {
                let skipped = left.min(chunk.len() as u64);
                left -= skipped;
                // `skipped` is at most the chunk's length.
                chunk.split_off(skipped as usize)
            });
            Ok(rest.try_filter(|chunk| std::future::ready(!chunk.is_empty())).boxed())
        }
        async fn upload(&self, namespace: &Namespace, bytes: BoxStream<'static, std::io::Result<Bytes>>)
            -> Result<Upload, ServiceError> {
            self.upload_announced(namespace, None, bytes).await
        }
        async fn storage(&self, namespace: Option<&Namespace>) -> Result<NamespaceStorage, ServiceError> {
            Ok(NamespaceStorage::default())
        }
    }
    EvalService {
        required async fn evaluate(&self, caller: &Caller, request: EvalRequest) -> Result<Vec<Outcome>, ServiceError>;
        required async fn check(&self, caller: &Caller, request: CheckRequest) -> Result<CheckAnswer, ServiceError>;
        async fn evaluate_with_notes(&self, caller: &Caller, request: EvalRequest) -> Result<Evaluated, ServiceError> {
            Ok(Evaluated { outcomes: self.evaluate(caller, request).await?, notes: Vec::new() })
        }
        async fn plan_workbook(&self, caller: &Caller, request: WorkbookRequest)
            -> Result<(BookPlan, WorkbookTables), ServiceError> {
            Ok(request.plan(&Default::default(), |_| {}))
        }
    }
    FunctionService {
        fn function_set(&self, namespace: &Namespace) -> FunctionSet {
            FunctionSet::All
        }
        async fn add_functions(&self, caller: &Caller, functions: NewFunctions)
            -> Result<Vec<FunctionView>, ServiceError> {
            Err(ServiceError::new(Code::NoLibrary, "this cluster keeps no functions"))
        }
        async fn functions(&self, namespace: Option<&Namespace>) -> Result<Vec<FunctionView>, ServiceError> {
            Ok(Vec::new())
        }
        async fn remove_function(&self, namespace: &Namespace, name: &str) -> Result<FunctionView, ServiceError> {
            Err(ServiceError::new(Code::NoLibrary, "this cluster keeps no functions"))
        }
    }
    QueueService {
        required async fn submit(&self, request: SubmitRequest) -> Result<JobView, ServiceError>;
        required async fn submit_batch(&self, requests: Vec<SubmitRequest>)
            -> Result<Vec<Result<JobId, ServiceError>>, ServiceError>;
        required async fn retry(&self, job: JobId, idempotency_key: Option<String>) -> Result<JobView, ServiceError>;
        required async fn cancel(&self, job: JobId) -> Result<(), ServiceError>;
        required async fn forget(&self, job: JobId) -> Result<(), ServiceError>;
        required async fn change_jobs(&self, selection: JobSelection, change: JobChange)
            -> Result<ChangedJobs, ServiceError>;
        required async fn pause_queue(&self, namespace: Option<&Namespace>, paused: bool) -> Result<(), ServiceError>;
        async fn verify(&self, job: JobId, permille: Option<u32>, idempotency_key: Option<String>)
            -> Result<JobView, ServiceError> {
            Err(ServiceError::new(Code::NotVerifiable, "this cluster keeps no results to compare with"))
        }
    }
    ScheduleService {
        required async fn add_schedule(&self, spec: ScheduleSpec, idempotency_key: Option<String>)
            -> Result<ScheduleView, ServiceError>;
        required async fn schedules(&self, namespace: Option<&Namespace>) -> Result<Vec<ScheduleView>, ServiceError>;
        required async fn schedule(&self, schedule: ScheduleId) -> Result<ScheduleView, ServiceError>;
        required async fn edit_schedule(&self, schedule: ScheduleId, spec: ScheduleSpec)
            -> Result<ScheduleView, ServiceError>;
        required async fn run_schedule(&self, schedule: ScheduleId, idempotency_key: Option<String>)
            -> Result<JobView, ServiceError>;
        required async fn change_schedule(&self, schedule: ScheduleId, change: ScheduleChange)
            -> Result<ScheduleView, ServiceError>;
    }
    StatusService {
        required async fn job(&self, job: JobId) -> Result<JobView, ServiceError>;
        required async fn jobs(&self, query: JobQuery) -> Result<Vec<JobView>, ServiceError>;
        required async fn count_jobs(&self, namespace: Option<&Namespace>) -> Result<JobTally, ServiceError>;
        required async fn watch(&self, job: JobId) -> Result<BoxStream<'static, JobView>, ServiceError>;
        required async fn explain(&self, job: JobId) -> Result<Vec<String>, ServiceError>;
        required async fn job_detail(&self, job: JobId) -> Result<JobDetail, ServiceError>;
        required async fn job_shards(&self, job: JobId) -> Result<ShardMap, ServiceError>;
        required async fn job_attempts(&self, job: JobId) -> Result<AttemptList, ServiceError>;
    }
    TokenService {
        required async fn add_token(&self, token: NewToken) -> Result<IssuedToken, ServiceError>;
        required async fn tokens(&self) -> Result<Vec<TokenView>, ServiceError>;
        required async fn revoke_token(&self, token: TokenId) -> Result<(), ServiceError>;
        async fn add_join_token(&self, token: NewJoinToken) -> Result<IssuedJoinToken, ServiceError> {
            Err(ServiceError::new(Code::NoJoining, "this cluster takes no further workers"))
        }
        async fn join_tokens(&self) -> Result<Vec<JoinTokenView>, ServiceError> {
            Ok(Vec::new())
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::service::{JobQuery, JobService};
    use crate::{Cluster, Sweep};
    use std::sync::Arc;

    #[tokio::test]
    async fn jobs_reach_a_wrapped_service() {
        let embedded = Cluster::embedded(1).await.unwrap();
        let wrapped = Cluster::over(Arc::clone(embedded.service()));
        let output = Sweep::new("x").over("x=1,2").run(&wrapped).await.unwrap();
        let jobs = JobService::jobs(&**embedded.service(), JobQuery::default()).await.unwrap();
        assert_eq!(Vec::from_iter(jobs.iter().map(|job| job.id)), [output.job().id]);
    }
}
