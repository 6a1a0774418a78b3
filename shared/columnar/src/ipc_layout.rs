//! Locates and validates the messages of an Arrow IPC file by its footer. A stream has no footer, so its messages are
//! walked instead.

use super::guard::{guarded, invalid};
use super::{BATCH_BYTES_MAX, FOOTER_BYTES_MAX};
use arrow_ipc::Block;
use arrow_schema::Schema;
use bytes::{Buf, Bytes};
use quipu_pages::Source;
use quipu_spec::job::TableFormat;
use quipu_table_base::TableError;
use std::collections::HashSet;

pub(super) const FORMAT: TableFormat = TableFormat::Arrow;
/// The magic bytes at the start and the end of an Arrow IPC file.
const MAGIC: &[u8] = b"ARROW1";
/// Size of a file's trailer: the footer's length and the magic.
const TAIL_BYTES: u64 = 10;
/// The continuation marker, with which an Arrow IPC message begins.
const CONTINUATION: [u8; 4] = [0xff; 4];
/// Maximum number of messages in a stream.
const MESSAGES_MAX: usize = 500_000;
/// Maximum memory for the index of a stream, which holds the byte offset and the first row number of each message.
pub(super) const STREAM_INDEX_BYTES_MAX: u64 = (MESSAGES_MAX * (size_of::<Block>() + size_of::<u64>())) as u64;

pub(super) fn bad(reason: &str) -> TableError {
    invalid(FORMAT, reason)
}

/// The schema of a file or stream, and the locations of its messages.
pub(super) struct IpcLayout {
    pub(super) schema: Schema,
    pub(super) dictionaries: Vec<Block>,
    pub(super) batches: Vec<Block>,
    pub(super) data_end: u64,
}

/// Returns whether the first bytes of a file are those of an Arrow IPC stream.
pub fn is_arrow_stream(head: &[u8]) -> bool {
    // Recognise streams from before Arrow 0.15, which have no continuation marker. Their messages begin with the padded
    // length, followed by the small offset of the FlatBuffers root table.
    let is_legacy = match head.as_chunks().0 {
        [len, root, ..] => {
            let (len, root) = (u64::from(u32::from_le_bytes(*len)), u32::from_le_bytes(*root));
            len % 8 == 4 && len <= FOOTER_BYTES_MAX && (4..=64).contains(&root) && root % 4 == 0
        }
        _ => false,
    };
    is_legacy || head.starts_with(&CONTINUATION)
}

pub(super) fn is_stream(source: &Source) -> bool {
    source.read_up_to(0, 8).is_ok_and(|head| is_arrow_stream(&head))
}

/// Reads the schema and the message locations: from the footer of an IPC file, or by scanning an IPC stream.
pub(super) fn read_layout(source: &Source) -> Result<IpcLayout, TableError> {
    if is_stream(source) { guarded(FORMAT, || walk_stream(source)) } else { read_footer(source) }
}

fn schema_of(schema: arrow_ipc::Schema<'_>) -> Result<Schema, String> {
    if !schema.endianness().equals_to_target_endianness() {
        return Err("its byte order is big-endian, which is not read; write it again with pyarrow".into());
    }
    arrow_ipc::convert::try_fb_to_schema(schema).map_err(|error| error.to_string())
}

fn read_footer(source: &Source) -> Result<IpcLayout, TableError> {
    let read = |offset, len| source.read(offset, len).map_err(|error| invalid(FORMAT, error));
    let tail_at = source.len().checked_sub(TAIL_BYTES).ok_or_else(|| bad("it is too short"))?;
    let tail = read(tail_at, TAIL_BYTES as usize)?;
    if read(0, MAGIC.len())? != MAGIC || !tail.ends_with(MAGIC) {
        return Err(bad("it does not begin and end as such files do; is it cut off?"));
    }
    let footer_bytes = u64::from(u32::from_le_bytes([tail[0], tail[1], tail[2], tail[3]]));
    if footer_bytes > FOOTER_BYTES_MAX {
        return Err(invalid(FORMAT, format_args!("its footer has {footer_bytes} bytes, over {FOOTER_BYTES_MAX}")));
    }
    let footer_at = tail_at.checked_sub(footer_bytes).ok_or_else(|| bad("its footer is longer than the file"))?;
    let footer = read(footer_at, footer_bytes as usize)?;
    let (schema, dictionaries, batches) = guarded(FORMAT, || {
        let footer = arrow_ipc::root_as_footer(&footer).map_err(|error| error.to_string())?;
        let schema = footer.schema().ok_or("its footer has no schema")?;
        let schema = schema_of(schema)?;
        let blocks = |list: Option<_>| list.into_iter().flatten().copied().collect::<Vec<Block>>();
        let found = (blocks(footer.dictionaries()), blocks(footer.recordBatches()));
        Ok::<_, String>((schema, found.0, found.1))
    })?;
    Ok(IpcLayout { schema, dictionaries, batches, data_end: footer_at })
}

/// Reads the header of each message, and skips its body.
fn walk_stream(source: &Source) -> Result<IpcLayout, String> {
    let cut_off = |_| "the stream is cut off".to_owned();
    let (mut first, mut dictionaries, mut batches, mut ids) = (None, Vec::new(), Vec::new(), HashSet::new());
    let has_marks = *source.read(0, CONTINUATION.len()).map_err(cut_off)? == CONTINUATION;
    let (mut at, prefix_len) = (0, if has_marks { 8 } else { 4 });
    while at != source.len() {
        let prefix = source.read(at, prefix_len as usize).map_err(cut_off)?;
        let len = prefix_len + u64::from(prefix.slice(prefix.len() - 4..).get_u32_le());
        if len == prefix_len && at + len == source.len() {
            break;
        }
        if prefix.starts_with(&CONTINUATION) != has_marks || len == prefix_len || len > FOOTER_BYTES_MAX {
            return Err(format!("the stream has no message at byte {at}, and does not end there"));
        }
        let head = source.read(at, len as usize).map_err(cut_off)?;
        let message = message_of(&head)?;
        let block = Block::new(at.cast_signed(), len as i32, message.bodyLength());
        match (message.header_as_schema(), message.header_as_dictionary_batch()) {
            (Some(schema), _) if at == 0 => first = Some(schema_of(schema)?),
            (_, Some(dictionary)) if ids.insert(dictionary.id()) || dictionary.isDelta() => dictionaries.push(block),
            (_, Some(_)) => {
                return Err("the stream replaces a dictionary, which is not read; unify its dictionaries".into());
            }
            _ => batches.push(block),
        }
        if dictionaries.len() + batches.len() > MESSAGES_MAX {
            return Err(format!("the stream has more than {MESSAGES_MAX} messages; write larger record batches"));
        }
        at = (at + len).saturating_add(message.bodyLength().cast_unsigned());
    }
    let schema = first.ok_or("the stream does not begin with a schema")?;
    Ok(IpcLayout { schema, dictionaries, batches, data_end: at })
}

/// Checks that an IPC message lies within the file and does not exceed the size limits.
pub(super) fn check_block(block: &Block, data_end: u64) -> Result<(), TableError> {
    let offset = u64::try_from(block.offset()).ok();
    let lens = u64::try_from(block.metaDataLength()).ok().zip(u64::try_from(block.bodyLength()).ok());
    let end = offset.zip(lens).and_then(|(start, (head, body))| start.checked_add(head)?.checked_add(body));
    if end.is_none_or(|end| end > data_end) {
        return Err(bad("a record batch does not lie in the file"));
    }
    match lens {
        Some((head, body)) if head <= FOOTER_BYTES_MAX && body <= BATCH_BYTES_MAX => Ok(()),
        _ => Err(invalid(
            FORMAT,
            format_args!("a record batch has more than {BATCH_BYTES_MAX} bytes; write smaller ones"),
        )),
    }
}

pub(super) fn head_of(source: &Source, block: &Block) -> Result<Bytes, String> {
    let len = usize::try_from(block.metaDataLength()).map_err(|error| error.to_string())?;
    source.read(block.offset().cast_unsigned(), len).map_err(|error| error.to_string())
}

pub(super) fn message_of(head: &[u8]) -> Result<arrow_ipc::Message<'_>, String> {
    let skipped = if head.starts_with(&CONTINUATION) { 8 } else { 4 };
    arrow_ipc::root_as_message(head.get(skipped..).ok_or("a message is cut off")?).map_err(|error| error.to_string())
}

/// Returns the declared decompressed size of a record batch or dictionary. The decoder allocates no more than that.
pub(super) fn unpacked_bytes(source: &Source, block: &Block) -> Result<u64, TableError> {
    guarded(FORMAT, || sum_buffer_lengths(source, block))
}

fn sum_buffer_lengths(source: &Source, block: &Block) -> Result<u64, String> {
    let head = head_of(source, block)?;
    let message = message_of(&head)?;
    let batch = message.header_as_record_batch().or_else(|| message.header_as_dictionary_batch()?.data());
    let buffers = batch.filter(|batch| batch.compression().is_some()).and_then(|batch| batch.buffers());
    let body = block.offset().cast_unsigned() + head.len() as u64;
    let mut bytes = 0;
    for buffer in buffers.into_iter().flatten().filter(|buffer| buffer.length() != 0) {
        let length = source.read(body.saturating_add(buffer.offset().cast_unsigned()), 8);
        // An uncompressed buffer declares the length -1.
        bytes += length.map_err(|error| error.to_string())?.get_i64_le().max(0).cast_unsigned();
        if bytes > BATCH_BYTES_MAX {
            return Err(format!(
                "a record batch has more than {BATCH_BYTES_MAX} bytes when it is unpacked; write smaller ones"
            ));
        }
    }
    Ok(bytes)
}

/// Returns the number of rows in a record batch's header.
pub(super) fn rows_of_block(source: &Source, block: &Block) -> Result<u64, TableError> {
    guarded(FORMAT, || declared_rows(source, block))
}

fn declared_rows(source: &Source, block: &Block) -> Result<u64, String> {
    let head = head_of(source, block)?;
    let batch = message_of(&head)?.header_as_record_batch().ok_or("a message is not a record batch")?;
    u64::try_from(batch.length()).map_err(|_| "a record batch has a negative row count".into())
}
