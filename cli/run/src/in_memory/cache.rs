//! Keeps the configuration and the plans of recent calls. Making them takes longer than a job on thousands of rows.

use crate::host::{HostOptions, RowLayout};
use crate::hosted::load_config;
use crate::{ClientOptions, Sources};
use arrow_schema::{DataType, SchemaRef, TimeUnit};
use parking_lot::Mutex;
use quipu_calc::program::JobProgram;
use quipu_calc::table::columnar::MemoryTable;
use quipu_dataset::encode::SortLimit;
use quipu_node::config::Loaded;
use quipu_spec::job::JobSpec;
use quipu_spec::query::Query;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;

const PLANS_MAX: usize = 32;
/// Limits on the key size and the column count, which bound the memory of a cached plan.
const KEY_BYTES_MAX: usize = 16 << 10;
const COLUMNS_MAX: usize = 256;

static CONFIG: Mutex<Option<Arc<KnownConfig>>> = Mutex::new(None);
/// The plans that no call is using. The most recent is last.
static PLANS: Mutex<Vec<(PlanKey, MemoryPlan)>> = Mutex::new(Vec::new());

/// Everything that a configuration is read from.
#[derive(PartialEq)]
struct ConfigInputs {
    options: ClientOptions,
    environment: Vec<(OsString, OsString)>,
    files: Vec<(PathBuf, Result<Vec<u8>, ErrorKind>)>,
}

pub(super) struct KnownConfig {
    inputs: ConfigInputs,
    pub(super) sources: Sources,
    pub(super) loaded: Loaded,
}

impl KnownConfig {
    /// Returns the current configuration, or `None` if it is invalid.
    pub(super) fn current(options: &ClientOptions) -> Option<Arc<Self>> {
        let last = CONFIG.lock().clone();
        // The files are read before they are loaded, so that a change between the two cannot go unnoticed.
        let read = |path: &PathBuf| (path.clone(), std::fs::read(path).map_err(|error| error.kind()));
        let files = last.iter().flat_map(|last| &last.loaded.files).map(read).collect();
        let inputs = ConfigInputs { options: options.clone(), environment: std::env::vars_os().collect(), files };
        last.filter(|last| last.inputs == inputs).or_else(|| {
            let (sources, loaded) = load_config(options, false).ok()?;
            Some(Arc::clone(CONFIG.lock().insert(Arc::new(Self { inputs, sources, loaded }))))
        })
    }

    fn equals(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
            || (self.inputs.files == other.inputs.files
                && self.loaded.config == other.loaded.config
                && self.loaded.files == other.loaded.files)
    }
}

/// A job whose totals are bound.
pub(super) struct MemoryPlan {
    pub(super) spec: JobSpec,
    pub(super) layout: Option<RowLayout>,
    pub(super) window: Option<SortLimit>,
    pub(super) warnings: Vec<String>,
    /// Set by the first run.
    pub(super) compiled: Option<NotedProgram>,
}

pub(super) struct NotedProgram {
    pub(super) program: JobProgram,
    pub(super) warnings: Vec<String>,
}

/// Everything that a plan without totals depends on.
pub(super) struct PlanKey {
    query: Query,
    /// The serialised query. It distinguishes values that `==` treats as equal, such as 0.0 and -0.0.
    text: Vec<u8>,
    types: SchemaRef,
    config: Arc<KnownConfig>,
}

impl PlanKey {
    /// Returns `None` if the plan is too large to keep, or if the planner reads rows.
    pub(super) fn new(
        query: &Query,
        table: &MemoryTable,
        host: &HostOptions,
        config: &Arc<KnownConfig>,
    ) -> Option<Self> {
        let fields = table.types().fields();
        let reads_rows = !query.lookups.is_empty() || fields.iter().any(|field| may_lose_digits(field.data_type()));
        if reads_rows || fields.len() > COLUMNS_MAX {
            return None;
        }
        let HostOptions { keeps_input, numbers_rows, is_partition, warnings, caveats, .. } = host;
        let flags = [*keeps_input, *numbers_rows, *is_partition, table.rows() == 0];
        let text = serde_json::to_vec(&(query, flags, warnings, format!("{caveats:?}"))).ok()?;
        let (types, config) = (Arc::clone(table.types()), Arc::clone(config));
        (text.len() <= KEY_BYTES_MAX).then(|| Self { query: query.clone(), text, types, config })
    }

    /// Removes a plan from the cache. Calls cannot share one, because its program holds their table open.
    pub(super) fn take(&self) -> Option<MemoryPlan> {
        let is_same = |key: &Self| {
            (&key.text, &key.query, &key.types) == (&self.text, &self.query, &self.types)
                && key.config.equals(&self.config)
        };
        let mut plans = PLANS.lock();
        let index = plans.iter().rposition(|entry| is_same(&entry.0))?;
        Some(plans.remove(index).1)
    }

    pub(super) fn keep(self, mut plan: MemoryPlan) {
        if let Some(compiled) = &mut plan.compiled {
            compiled.program.close_table();
        }
        let mut plans = PLANS.lock();
        if plans.len() == PLANS_MAX {
            plans.remove(0);
        }
        plans.push((self, plan));
    }
}

/// Returns whether a type has nanoseconds or wide decimals. The planner reads such columns, to warn about lost digits.
fn may_lose_digits(ty: &DataType) -> bool {
    match ty {
        DataType::Dictionary(_, values) => may_lose_digits(values),
        DataType::Struct(fields) => fields.iter().any(|field| may_lose_digits(field.data_type())),
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
            may_lose_digits(item.data_type())
        }
        _ => matches!(ty, DataType::Timestamp(TimeUnit::Nanosecond, _) | DataType::Decimal256(..)),
    }
}
