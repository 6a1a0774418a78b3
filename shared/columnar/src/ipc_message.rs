//! Reads the buffers of chosen columns from an Arrow IPC message, and decodes them.

use super::guard::{guarded, invalid};
use super::ipc_layout::{FORMAT, head_of, message_of, unpacked_bytes};
use arrow_array::{ArrayRef, RecordBatch};
use arrow_ipc::reader::read_record_batch;
use arrow_ipc::{Block, MetadataVersion};
use arrow_schema::{DataType, SchemaRef, UnionMode};
use bytes::Bytes;
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_pages::Source;
use quipu_table_base::TableError;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

/// A body is read in multiples of this size, which keeps its buffers aligned and joins the reads of small ones.
const READ_STEP_BYTES: u64 = 1024;

/// Decodes the ascending `columns` of a record batch or dictionary batch whose schema is `types`. The other columns are
/// not read. Returns the charge for the arrays, which excludes the `dictionaries`.
pub(super) fn read_columns(
    source: &Source,
    block: &Block,
    (types, columns): (&SchemaRef, &[usize]),
    dictionaries: &HashMap<i64, ArrayRef>,
    memory: &RunMemory,
) -> Result<(RecordBatch, Charge), TableError> {
    let head_bytes = u64::from(block.metaDataLength().cast_unsigned());
    let mut charge = memory.charge(head_bytes)?;
    let (head, spans) =
        guarded(FORMAT, || project(&head_of(source, block)?, block.bodyLength().cast_unsigned(), types, columns))?;
    let body_bytes = total_bytes(&spans);
    memory.fit_large(body_bytes);
    memory.grow(&mut charge, body_bytes)?;
    let body = read_spans(source, block.offset().cast_unsigned() + head_bytes, &spans);
    let body = body.map_err(|error| invalid(FORMAT, error))?;

    // Measure the message that the decoder gets. In a hostile header, the rewritten bytes may overlap other fields.
    let read =
        Source::Parts { parts: vec![(0, head.clone()), (head_bytes, body.clone())], len: head_bytes + body_bytes };
    let unpacked = unpacked_bytes(&read, &Block::new(0, block.metaDataLength(), body_bytes.cast_signed()))?;
    memory.fit_decoded(body_bytes, unpacked);
    memory.grow(&mut charge, unpacked)?;
    let batch = guarded(FORMAT, || {
        let (batch, version) = batch_of(&head)?;
        let projection = (columns.len() < types.fields().len()).then_some(columns);
        read_record_batch(&body.into(), batch, Arc::clone(types), dictionaries, projection, &version)
            .map_err(|error| error.to_string())
    })?;
    Ok((batch, charge))
}

/// Returns the batch in a message's header, and the message's version, which may differ from that of the footer.
fn batch_of(head: &[u8]) -> Result<(arrow_ipc::RecordBatch<'_>, MetadataVersion), String> {
    let message = message_of(head)?;
    message.version().variant_name().ok_or("a message has an unknown metadata version")?;
    let batch = message.header_as_record_batch().or_else(|| message.header_as_dictionary_batch()?.data());
    Ok((batch.ok_or("a message is not a record batch")?, message.version()))
}

/// Returns the spans of a message's body that hold `columns`, and a header for the concatenation of these spans. In
/// that header, the buffers of the other columns are empty.
fn project(
    head: &[u8],
    body_bytes: u64,
    types: &SchemaRef,
    columns: &[usize],
) -> Result<(Bytes, Vec<Range<u64>>), String> {
    let (batch, version) = batch_of(head)?;
    let buffers = batch.buffers().ok_or("a record batch has no buffers")?;
    let mut variadic = batch.variadicBufferCounts().into_iter().flatten();
    let mut rest = buffers.iter().enumerate();
    let mut wanted = Vec::new();
    for (column, field) in types.fields().iter().enumerate() {
        let is_wanted = columns.binary_search(&column).is_ok();
        for _ in 0..buffer_count(field.data_type(), version, &mut variadic) {
            let (index, buffer) = rest.next().ok_or("a record batch has too few buffers")?;
            let start = buffer.offset().cast_unsigned();
            let end = start.saturating_add(buffer.length().cast_unsigned());
            if end > body_bytes {
                return Err("a buffer does not lie in its record batch".into());
            }
            if is_wanted && start < end {
                wanted.push((index, start..end));
            }
        }
    }
    wanted.sort_by_key(|(_, bytes)| bytes.start);

    let mut projected = head.to_vec();
    let entries = &mut projected[buffers.bytes().as_ptr().addr() - head.as_ptr().addr()..][..buffers.bytes().len()];
    entries.fill(0);
    let mut spans: Vec<Range<u64>> = Vec::new();
    let mut skipped = 0;
    for (index, bytes) in wanted {
        let start = bytes.start - bytes.start % READ_STEP_BYTES;
        let end = bytes.end.next_multiple_of(READ_STEP_BYTES).min(body_bytes);
        match spans.last_mut() {
            Some(last) if start <= last.end => last.end = last.end.max(end),
            last => {
                skipped += start - last.map_or(0, |last| last.end);
                spans.push(start..end);
            }
        }
        let moved =
            arrow_ipc::Buffer::new((bytes.start - skipped).cast_signed(), (bytes.end - bytes.start).cast_signed());
        entries.as_chunks_mut().0[index] = moved.0;
    }
    Ok((projected.into(), spans))
}

/// Returns how many buffers an array has in a message, including those of its children. `variadic` yields the number of
/// data buffers of each view array. The decoder rejects a number that is missing or out of range.
fn buffer_count(ty: &DataType, version: MetadataVersion, variadic: &mut dyn Iterator<Item = i64>) -> u64 {
    use DataType as T;
    let mut count = |field: &arrow_schema::FieldRef| buffer_count(field.data_type(), version, variadic);
    match ty {
        T::Null => 0,
        T::Utf8 | T::LargeUtf8 | T::Binary | T::LargeBinary => 3,
        T::Utf8View | T::BinaryView => 2 + u64::from(variadic.next().unwrap_or(0) as u32),
        T::FixedSizeList(item, _) => 1 + count(item),
        T::List(item) | T::LargeList(item) | T::Map(item, _) => 2 + count(item),
        T::ListView(item) | T::LargeListView(item) => 3 + count(item),
        T::RunEndEncoded(ends, values) => count(ends) + count(values),
        T::Struct(fields) => 1 + fields.iter().map(count).sum::<u64>(),
        T::Union(fields, mode) => {
            let own = 1 + u64::from(version < MetadataVersion::V5) + u64::from(*mode == UnionMode::Dense);
            own + fields.iter().map(|(_, field)| count(field)).sum::<u64>()
        }
        _ => 2,
    }
}

fn total_bytes(spans: &[Range<u64>]) -> u64 {
    spans.iter().map(|span| span.end - span.start).sum()
}

/// Concatenates the `spans` of the body that begins at `offset`. A single span of a source in memory is not copied.
fn read_spans(source: &Source, offset: u64, spans: &[Range<u64>]) -> std::io::Result<Bytes> {
    let len = total_bytes(spans) as usize;
    if let [span] = spans {
        return source.read(offset + span.start, len);
    }
    let mut body = Vec::with_capacity(len);
    for span in spans {
        source.append_to(&mut body, offset + span.start, (span.end - span.start) as usize)?;
    }
    Ok(body.into())
}
