//! Catches the panics of decoders.
//!
//! The decoders of `parquet` and `arrow-*` check most of their input, but not all of it; an invalid file must never end
//! a thread. After a panic, the partly decoded value is dropped and an error is returned, so that no inconsistent value
//! is used. The panic is not printed, because the error has its message.

use quipu_spec::job::TableFormat;
use quipu_table_base::TableError;
use std::any::Any;
use std::cell::Cell;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::sync::Once;

thread_local! {
    static IS_DECODING: Cell<bool> = const { Cell::new(false) };
}

/// Wraps the process's panic hook, once, in one that ignores the panics of decoders.
fn silence_decoders() {
    static WRAPPED: Once = Once::new();
    // `take_hook` panics in a thread that is unwinding.
    if !WRAPPED.is_completed() && !std::thread::panicking() {
        WRAPPED.call_once(|| {
            let report = take_hook();
            set_hook(Box::new(move |panic| {
                if !IS_DECODING.get() {
                    report(panic);
                }
            }));
        });
    }
}

/// Runs a decoder over untrusted bytes, and converts its errors and panics to a `TableError`.
pub(crate) fn guarded<T, E: Display>(
    format: TableFormat,
    decode: impl FnOnce() -> Result<T, E>,
) -> Result<T, TableError> {
    silence_decoders();
    let was_decoding = IS_DECODING.replace(true);
    let outcome = catch_unwind(AssertUnwindSafe(decode));
    IS_DECODING.set(was_decoding);
    match outcome {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(invalid(format, error)),
        Err(panic) => Err(invalid(format, format_args!("the decoder gave up: {}", reason(&*panic)))),
    }
}

/// Returns the error for an invalid file.
pub(crate) fn invalid(format: TableFormat, reason: impl Display) -> TableError {
    TableError::Columnar { format: name(format), reason: reason.to_string() }
}

/// Returns the format's name for messages.
pub fn name(format: TableFormat) -> &'static str {
    match format {
        TableFormat::Csv => "CSV",
        TableFormat::Ndjson => "JSON-lines",
        TableFormat::Parquet => "Parquet",
        TableFormat::Arrow => "Arrow IPC",
    }
}

fn reason(panic: &(dyn Any + Send)) -> &str {
    panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("")
}

#[cfg(test)]
mod tests {
    use super::{IS_DECODING, guarded};
    use quipu_spec::job::TableFormat;

    #[test]
    fn decoder_failures_become_table_errors() {
        let panicked = guarded(TableFormat::Parquet, || -> Result<(), String> { panic!("index 7") });
        assert!(!IS_DECODING.get(), "later panics would not be reported");
        let message = panicked.unwrap_err().to_string();
        assert!(message.contains("Parquet") && message.contains("index 7"), "{message}");
        let failed = guarded(TableFormat::Parquet, || Err::<(), _>("too short"));
        assert!(failed.unwrap_err().to_string().contains("too short"));
        assert_eq!(guarded(TableFormat::Parquet, || Ok::<_, String>(7)).unwrap(), 7);
    }
}
