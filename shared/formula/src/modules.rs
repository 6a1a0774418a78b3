//! Definitions of user-defined functions in WebAssembly: `collatz(int) -> int = wasm AGFzbQ..`, with the module in
//! base64.
//!
//! A user writes a file name instead, `collatz(int) -> int = "steps.wasm"`; the code that reads the definition embeds
//! the file.

use super::custom::CustomFunction;
use super::error::{ErrorCode, FormulaError, echo};
use super::library::defined_name;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quipu_spec::job::ColumnType;
use std::borrow::Cow;

/// The maximum total size in bytes of the WebAssembly function definitions that are available to a formula.
pub(super) const MODULES_BYTES_MAX: usize = 1 << 20;
/// Maximum number of modules. Each is validated and compiled separately, however small it is.
pub(super) const MODULES_MAX: usize = 256;
/// The keyword that precedes a module's base64 text.
const MARK: &str = "wasm";

/// Splits a WebAssembly definition into its signature and the text after the `=`. Returns `None` for other definitions.
fn parts(definition: &str) -> Option<(&str, &str)> {
    let (signature, body) = definition.split_once('=').unwrap_or((definition, ""));
    signature.contains("->").then_some((signature.trim(), body.trim()))
}

pub(super) fn is_module(definition: &str) -> bool {
    parts(definition).is_some()
}

/// Returns the file name if `definition` refers to a WebAssembly file instead of embedding the module.
pub fn module_file(definition: &str) -> Option<&str> {
    parts(definition)?.1.strip_prefix('"')?.strip_suffix('"')
}

/// Returns `definition` with `module` embedded. The definition and the module are not validated until the result is
/// parsed.
pub fn define_module(definition: &str, module: &[u8]) -> String {
    let signature = parts(definition).map_or(definition, |(signature, _)| signature);
    format!("{signature} = {MARK} {}", STANDARD.encode(module))
}

/// Formats a definition for display, with the size of a module in place of its bytes.
pub fn shown_definition(definition: &str) -> Cow<'_, str> {
    match parts(definition) {
        Some((signature, body)) if body.starts_with(MARK) => {
            let bytes = (body.len() - MARK.len()) / 4 * 3;
            format!("{signature} = {MARK}, about {bytes} bytes").into()
        }
        _ => definition.into(),
    }
}

/// Parses a WebAssembly definition into a function.
pub(super) fn function_of(definition: &str) -> Result<CustomFunction, FormulaError> {
    let name = defined_name(definition);
    let refuse = |message: String| FormulaError::new(ErrorCode::BadFunction, message).in_function(name);
    let (signature, body) = parts(definition).unwrap_or_default();
    let bad_signature = || refuse(format!("{} is not a signature: write name(int, float) -> boolean", echo(signature)));
    let (head, result) = signature.rsplit_once("->").ok_or_else(bad_signature)?;
    let types = head.trim().strip_prefix(name).and_then(|rest| rest.trim().strip_prefix('(')?.strip_suffix(')'));
    let type_named = |text: &str| ColumnType::named(text.trim());
    let types = types.ok_or_else(bad_signature)?.split(',').map(str::trim).filter(|text| !text.is_empty());
    let types: Vec<ColumnType> = types.map(type_named).collect::<Option<_>>().ok_or_else(bad_signature)?;
    let result = type_named(result).ok_or_else(bad_signature)?;
    if module_file(definition).is_some() {
        let message = "it names a file, which only --define, --functions-from and quipu function add read";
        return Err(refuse(message.into()));
    }
    let text: String = body.strip_prefix(MARK).unwrap_or_default().split_whitespace().collect();
    let module = STANDARD.decode(text).ok().filter(|module| !module.is_empty());
    let module =
        module.ok_or_else(|| refuse("there is no module after the =: name its file, as \"geo.wasm\"".into()))?;
    make(name, &module, &types, result).map_err(refuse)
}

#[cfg(feature = "wasm")]
fn make(name: &str, module: &[u8], types: &[ColumnType], result: ColumnType) -> Result<CustomFunction, String> {
    // The name of the WebAssembly export is the part of the function's name after the last `::`.
    let export = name.rsplit("::").next().unwrap_or(name);
    let function = crate::wasm::WasmFunction::new(module, export, types, result).map_err(|error| error.to_string())?;
    CustomFunction::from_wasm(name, function).map_err(|error| error.to_string())
}

#[cfg(not(feature = "wasm"))]
fn make(_: &str, _: &[u8], _: &[ColumnType], _: ColumnType) -> Result<CustomFunction, String> {
    Err("this quipu was built without the feature `wasm`".into())
}
