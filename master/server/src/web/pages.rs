//! Data that the dashboard shows besides the cluster state.

use quipu_master_input::uploads::Uploads;
use quipu_node::config::Shown;
use quipu_node::live::Live;
use std::borrow::Cow;
use std::sync::Arc;

/// Returns a file of `docs/` by its path there.
pub type DocumentFiles = fn(&str) -> Option<Cow<'static, [u8]>>;

/// The data that the dashboard shows in addition to the data from the job service.
#[derive(Clone)]
pub struct PageSources {
    pub documents: DocumentFiles,
    /// The effective configuration.
    pub settings: Live<Vec<Shown>>,
    pub uploads: Option<Arc<Uploads>>,
}
