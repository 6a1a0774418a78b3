//! The dictionaries of an Arrow IPC file. Each is decoded when a column first needs it, and shared by all readers.

use super::BATCH_BYTES_MAX;
use super::dictionary_arrays::{VIEW_BYTES, as_views, map_dictionary_fields};
use super::guard::{guarded, invalid};
use super::ipc_layout::{FORMAT, bad, head_of, message_of, unpacked_bytes};
use super::ipc_message::read_columns;
use arrow_array::{ArrayRef, new_empty_array};
use arrow_ipc::Block;
use arrow_schema::{ArrowError, DataType, Field, FieldRef, Schema};
use arrow_select::concat::concat;
use parking_lot::Mutex;
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::{KeptMemory, RunMemory};
use quipu_pages::Source;
use quipu_table_base::TableError;
use std::collections::HashMap;
use std::sync::Arc;

/// A file's dictionaries by id.
#[derive(Debug)]
pub(super) struct Dictionaries(HashMap<i64, StoredDictionary>);

#[derive(Debug, Default)]
struct StoredDictionary {
    /// The first message and its deltas.
    blocks: Vec<Block>,
    has_nulls: bool,
    decoded: Mutex<Option<Arc<Dictionary>>>,
}

/// A decoded dictionary.
#[derive(Debug)]
pub(super) struct Dictionary {
    pub(super) id: i64,
    /// The entries in the type of the file.
    pub(super) values: ArrayRef,
    /// The entries [as views](as_views).
    pub(super) views: ArrayRef,
    _charge: Charge,
}

impl Dictionaries {
    /// Reads the headers of the dictionary messages.
    pub(super) fn open(source: &Source, blocks: &[Block]) -> Result<Self, TableError> {
        let mut by_id = HashMap::<i64, StoredDictionary>::new();
        let mut bytes = 0;
        for block in blocks {
            bytes += unpacked_bytes(source, block)? + block.bodyLength().cast_unsigned();
            if bytes > BATCH_BYTES_MAX {
                return Err(invalid(FORMAT, format_args!("its dictionaries take more than {BATCH_BYTES_MAX} bytes")));
            }
            let (id, is_delta, has_nulls) = guarded(FORMAT, || {
                let head = head_of(source, block)?;
                let batch = message_of(&head)?.header_as_dictionary_batch().ok_or("a message is not a dictionary")?;
                let root = batch.data().and_then(|data| data.nodes()?.iter().next());
                Ok::<_, String>((batch.id(), batch.isDelta(), root.is_some_and(|node| node.null_count() > 0)))
            })?;
            if !is_delta {
                by_id.insert(id, StoredDictionary::default());
            }
            let stored = by_id.get_mut(&id).ok_or_else(|| bad("a delta precedes its dictionary"))?;
            stored.blocks.push(*block);
            stored.has_nulls |= has_nulls;
        }
        Ok(Self(by_id))
    }

    /// Makes those fields of a column nullable whose dictionary has a null entry. The file's flag covers only the keys.
    pub(super) fn with_nullability(&self, column: &FieldRef) -> FieldRef {
        map_dictionary_fields(column, &mut |field, _| {
            let has_nulls = self.0.get(&id_of(field)).is_some_and(|stored| stored.has_nulls);
            field.clone().with_nullable(field.is_nullable() || has_nulls)
        })
    }

    /// Returns the dictionaries of a column, in depth-first order.
    pub(super) fn read(
        self: &Arc<Self>,
        source: &Source,
        column: &FieldRef,
        memory: &RunMemory,
    ) -> Result<Vec<Arc<Dictionary>>, TableError> {
        let mut used = Vec::new();
        map_dictionary_fields(column, &mut |field, ty| {
            used.push((id_of(field), ty.clone()));
            field.clone()
        });
        // A file may omit the dictionary of a column that has only nulls.
        let omitted = |id, ty| decode(source, id, ty, &[], memory);
        let read = |(id, ty)| {
            let Some(stored) = self.0.get(&id) else { return omitted(id, ty) };
            let mut decoded = stored.decoded.lock();
            if let Some(dictionary) = &*decoded {
                return Ok(Arc::clone(dictionary));
            }
            memory.keep(self);
            Ok(Arc::clone(decoded.insert(decode(source, id, ty, &stored.blocks, memory)?)))
        };
        used.into_iter().map(read).collect()
    }
}

impl KeptMemory for Dictionaries {
    fn release(&self) {
        // A locked dictionary is in use, possibly by the caller, who needs the memory to decode it.
        for mut decoded in self.0.values().filter_map(|stored| stored.decoded.try_lock()) {
            decoded.take_if(|dictionary| Arc::strong_count(dictionary) == 1);
        }
    }
}

#[expect(deprecated, reason = "the IPC decoder finds a field's dictionary by this id")]
fn id_of(field: &Field) -> i64 {
    field.dict_id().unwrap_or_default()
}

fn decode(
    source: &Source,
    id: i64,
    ty: DataType,
    blocks: &[Block],
    memory: &RunMemory,
) -> Result<Arc<Dictionary>, TableError> {
    let types = Arc::new(Schema::new(vec![Field::new("", ty, true)]));
    let mut charge = memory.charge(0)?;
    let mut parts = Vec::new();
    for block in blocks {
        let (part, own) = read_columns(source, block, (&types, &[0]), &HashMap::new(), memory)?;
        charge.absorb(own);
        parts.push(Arc::clone(part.column(0)));
    }
    let _joined = memory.charge(if parts.len() > 1 { charge.bytes() } else { 0 })?;
    let values = guarded(FORMAT, || match &parts[..] {
        [] => Ok(new_empty_array(types.field(0).data_type())),
        parts => concat(&Vec::from_iter(parts.iter().map(AsRef::as_ref))),
    })?;
    memory.grow(&mut charge, VIEW_BYTES.saturating_mul(values.len() as u64))?;
    let views = guarded(FORMAT, || Ok::<_, ArrowError>(as_views(&values)))?;
    Ok(Arc::new(Dictionary { id, values, views, _charge: charge }))
}
