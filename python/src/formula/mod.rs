//! The base class of `quipu.Formula`. It evaluates scalars and NumPy arrays of numbers itself. The subclass converts other
//! columns to Arrow and calls back.

mod array_call;
mod fused;
mod tile;
mod totals;
mod variant;

use crate::arrays::{BorrowedArray, Dtype};
use crate::arrow::ArrowStream;
use crate::error::{formula_error, invalid, warn};
use crate::imports::LazyImport;
use crate::morsels::lock;
use crate::scalar;
use array_call::{ArrayOperand, ArrayRequest, ArrayResult};
use arrow_schema::DataType;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyString, PyTuple};
use quipu_calc::formula::{Definitions, Formula, Symbols, ambiguous_names, become_type, constant};
use quipu_calc::program::{FormulaContext, FormulaProgram};
use quipu_calc::table::columnar::default_type;
use quipu_calc::{ColumnType, Compiler, FormulaError, FormulaLimits, Scalar, SymbolPolicy, TierChoice, ValueRef};
use quipu_run::explain;
use quipu_run::failure::Exit;
use quipu_spec::error::Code;
use smallvec::SmallVec;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use variant::FormulaVariant;

/// The maximum number of compiled variants that a formula caches.
const VARIANTS_MAX: usize = 16;

struct Variable {
    name: String,
    key: Py<PyString>,
    declared: Option<ColumnType>,
}

/// A word in the formula's text that is not read as a variable. Passing a variable of that name may deserve a warning,
/// as for `b` in `a // b` and `inf` in `inf * 2`.
struct UnreadWord {
    word: String,
    key: Py<PyString>,
    is_declared: bool,
    /// Whether defining a variable with this name may change how the formula is parsed. Examples are `True`, and `xs`
    /// in `xs[0]`.
    is_ambiguous: bool,
}

/// The value of a variable in one call.
enum Argument {
    /// No value is given, and the name is a constant such as `pi`.
    BuiltIn,
    Single(Scalar),
    Array(BorrowedArray),
    OtherColumn,
}

/// How a compiled variant of the formula binds a variable. A variant has one binding per variable, followed by one
/// binding per [`UnreadWord`] that the call passes as a variable.
enum Binding {
    BuiltIn,
    Column(ColumnType),
    Constant(Scalar),
    /// An index into `NativeFormula::unread`.
    Unread(usize),
}

impl PartialEq for Binding {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::BuiltIn, Self::BuiltIn) => true,
            (Self::Column(own), Self::Column(other)) => own == other,
            (Self::Unread(own), Self::Unread(other)) => own == other,
            // Unlike `==`, the debug text distinguishes 0.0 from -0.0.
            (Self::Constant(own), Self::Constant(other)) => format!("{own:?}") == format!("{other:?}"),
            _ => false,
        }
    }
}

impl Variable {
    fn argument(&self, value: Option<Bound<'_, PyAny>>) -> PyResult<Argument> {
        let name = &self.name;
        let Some(value) = value else {
            let is_built_in = self.declared.is_none() && constant(name).is_some();
            let hint = if name == "out" { "; give it in a dict, as out= is the array for the result" } else { "" };
            let missing = || invalid(Code::UnknownVariable, format!("no value is given for the variable {name}{hint}"));
            return is_built_in.then_some(Argument::BuiltIn).ok_or_else(missing);
        };
        if let Some(array) = BorrowedArray::from_python(&value)
            .filter(|array| self.declared.is_none_or(|ty| ty == array.dtype.column_type()))
        {
            return Ok(Argument::Array(array));
        }
        let Some(mut value) = scalar::from_python(name, &value)? else { return Ok(Argument::OtherColumn) };
        if let Some(ty) = self.declared
            && value != Scalar::Empty
        {
            become_type(&mut value, ty);
            if !value.column_type().is_some_and(|given| ty.takes(given)) {
                let given = value.column_type().map_or("a tuple", ColumnType::name);
                return Err(invalid(Code::WrongVariableType, format!("{name} must be {}, but is {given}", ty.name())));
            }
        }
        Ok(Argument::Single(value))
    }

    /// Returns the formula type of a column whose Arrow type is `stored`. Arrow's null type is read as `untyped`.
    fn column_type(&self, stored: &DataType, untyped: ColumnType) -> PyResult<ColumnType> {
        let own = match stored {
            DataType::Dictionary(_, values) => default_type(values),
            DataType::Null => Some(untyped),
            stored => default_type(stored),
        };
        let unreadable =
            || invalid(Code::UnreadableColumn, format!("{} is {stored}, which a formula cannot read", self.name));
        // Decimals keep their own scale.
        own.map(|own| self.declared.filter(|ty| !ty.takes(own)).unwrap_or(own)).ok_or_else(unreadable)
    }
}

/// Interned names. `intern!` would release the GIL while it holds a lock, which a forked child could inherit.
struct CallKeys {
    out: Py<PyString>,
    division: Py<PyString>,
    evaluate: Py<PyString>,
}

#[pyclass(frozen, subclass, module = "quipu._native")]
pub(crate) struct NativeFormula {
    #[pyo3(get)]
    text: String,
    policy: SymbolPolicy,
    limits: FormulaLimits,
    tolerates_errors: bool,
    variables: Vec<Variable>,
    /// The variables that the bounds of loops read. They are compiled as constants.
    bounds: BTreeSet<String>,
    unread: Vec<UnreadWord>,
    /// Whether the formula contains a total when all its variables are columns.
    may_have_total: bool,
    keys: CallKeys,
    /// The cached variants with their bindings, newest first.
    variants: Mutex<Vec<(Vec<Binding>, Arc<FormulaVariant>)>>,
}

#[pymethods]
impl NativeFormula {
    /// `options` is a JSON array of the symbol policy, the limits, and whether failed rows are null. `given` has
    /// the variables of the calls, if they are known.
    #[new]
    #[pyo3(signature = (text, options, given=None))]
    fn new(py: Python<'_>, text: String, options: &str, given: Option<Vec<String>>) -> PyResult<Self> {
        let parsed = serde_json::from_str(options).and_then(serde_json::from_value);
        let (mut policy, limits, tolerates_errors): (SymbolPolicy, FormulaLimits, bool) =
            parsed.map_err(|error| invalid(Code::BadField, format!("an option of the formula is invalid: {error}")))?;
        let refused = |error| formula_error(&text, error, Exit::Data);
        let is_open = given.is_none() && policy.vars_only.is_none();
        let ambiguous = if is_open { ambiguous_names(&text) } else { Vec::new() };
        let is_given = |name: &str| given.iter().flatten().any(|own| own == name);
        let formula = Definitions::from_policy(&policy, &limits, &[])
            .and_then(|definitions| Formula::parse_among(&text, &limits, Arc::default(), &definitions, &is_given))
            .map_err(refused)?;
        let untyped = || formula.variables().iter().map(|name| (name.clone(), None)).collect();
        let allowed: Vec<_> = policy.vars_only.take().unwrap_or_else(untyped);
        let mut symbols = Symbols::new(&[], &[], &policy);
        symbols.variables.extend(allowed.iter().cloned());
        let bounds = formula.bound_variables();
        symbols.defers_bounds = !bounds.is_empty();
        if let Err(error) = formula.check(&symbols) {
            // Retry with ambiguous names as variables: `True + 1` is valid if `True` is a variable.
            let names = Vec::from_iter(ambiguous.into_iter().filter(|name| name.starts_with(char::is_alphabetic)));
            let other = if names.is_empty() { None } else { Self::new(py, text.clone(), options, Some(names)).ok() };
            return other.ok_or_else(|| refused(error));
        }
        let variable = |name: &String| {
            let (_, declared) = allowed.iter().find(|(own, _)| own == name)?;
            Some(Variable { name: name.clone(), key: PyString::new(py, name).unbind(), declared: *declared })
        };
        let variables: Vec<_> = formula.variables().iter().filter_map(variable).collect();
        let declared: BTreeSet<&str> = allowed.iter().map(|(name, _)| name.as_str()).collect();
        let mut words = unread_words(&formula);
        words.extend(ambiguous.iter().filter(|name| !formula.variables().contains(name)).map(String::as_str));
        let unread = words.into_iter().map(|word| UnreadWord {
            word: word.into(),
            key: PyString::new(py, word).unbind(),
            is_declared: declared.contains(word),
            is_ambiguous: ambiguous.iter().any(|own| own == word),
        });
        let unread = unread.collect();
        let names = variables.iter().map(|variable| variable.name.as_str());
        let may_have_total = totals::find(&text, names, Vec::new(), &policy, &limits).is_some();
        let key = |name| PyString::intern(py, name).unbind();
        Ok(Self {
            text,
            policy,
            limits,
            tolerates_errors,
            variables,
            bounds,
            unread,
            may_have_total,
            keys: CallKeys { out: key("out"), division: key("division"), evaluate: key("_evaluate") },
            variants: Mutex::default(),
        })
    }

    /// The variables that a call must give, in the order of their first use.
    #[getter]
    fn inputs(&self) -> Vec<&str> {
        let required = self.variables.iter().filter(|own| own.declared.is_some() || constant(&own.name).is_none());
        required.map(|variable| variable.name.as_str()).collect()
    }

    /// The type of the result, or None if it depends on the values. Inputs without a declared type count as floats.
    #[getter]
    fn result_type(&self) -> Option<&'static str> {
        self.program().ok()?.plan().value_type().one().map(ColumnType::name)
    }

    /// Describes the type, cost and instructions of the formula, as `quipu explain` does.
    fn explain(&self) -> PyResult<String> {
        Ok(explain::plain(&self.program()?))
    }

    /// With this signature, PyO3 does not copy the keywords.
    #[pyo3(signature = (*positional, **named))]
    fn __call__<'py>(
        this: &Bound<'py, Self>,
        positional: &Bound<'py, PyTuple>,
        named: Option<&Bound<'py, PyDict>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let py = this.py();
        let value = match (positional.len(), named) {
            (0, Some(named)) if !named.contains(&this.get().keys.out)? => this.get().repeat_row(named),
            (1, None) => positional.get_item(0)?.cast_exact().ok().and_then(|values| this.get().repeat_row(values)),
            _ => None,
        };
        match value {
            Some(value) => scalar::to_python(py, &value),
            None => this.call_method(&this.get().keys.evaluate, positional, named),
        }
    }

    #[pyo3(signature = (values=None, /, *, out=None, **named))]
    fn _evaluate<'py>(
        this: &Bound<'py, Self>,
        values: Option<Bound<'py, PyAny>>,
        out: Option<Bound<'py, PyAny>>,
        named: Option<Bound<'py, PyDict>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let (py, own) = (this.py(), this.get());
        let sources = || values.iter().chain(named.iter().map(Bound::as_any));
        let is_given = |key: &Py<PyString>| sources().any(|source| source.contains(key).unwrap_or(false));
        if own.unread.iter().any(|word| word.is_ambiguous && is_given(&word.key)) {
            let keys = own.variables.iter().map(|own| &own.key).chain(own.unread.iter().map(|own| &own.key));
            let given = Vec::from_iter(keys.filter(|key| is_given(key)));
            return this.call_method1("_evaluate_among", (given, values, out, named));
        }
        if named.as_ref().is_some_and(|named| own.sets_division(named)) {
            return this.call_method1("_evaluate_with_division", (values, out, named));
        }
        Self::_evaluate_as(this, &own.merged(py, values, named)?, None, out)
    }

    /// Like a call, but a new NumPy array for the result has `dtype`.
    #[pyo3(signature = (values, dtype, out=None))]
    fn _evaluate_as<'py>(
        this: &Bound<'py, Self>,
        values: &Bound<'py, PyDict>,
        dtype: Option<Bound<'py, PyAny>>,
        out: Option<Bound<'py, PyAny>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        static MASKED_ARRAY: LazyImport = LazyImport::new("numpy.ma", "MaskedArray");
        let (py, own) = (this.py(), this.get());
        let arguments = own.arguments(values)?;
        if own.columns(&arguments).next().is_none() {
            if out.is_some() {
                return Err(invalid(Code::BadField, "out= needs a formula that reads an array"));
            }
            return own.evaluate_scalars(values, &arguments);
        }
        own.refuse_total(&arguments)?;
        let request = ArrayRequest { out: out.as_ref(), dtype: dtype.as_ref().map(dtype_of).transpose()?, series: &[] };
        match own.evaluate_arrays(values, &arguments, request)? {
            Some((result, None)) => Ok(result),
            Some((result, Some(mask))) => MASKED_ARRAY.get(py)?.call1((result, mask)),
            None => {
                let columns: Vec<&str> = own.columns(&arguments).collect();
                this.call_method1("_convert_and_evaluate", (values, columns, out, dtype))
            }
        }
    }

    /// Evaluates NumPy arrays, of which `series` come from pandas. Returns the values and the mask, if any, or None if
    /// the arrays must go through Arrow.
    fn _evaluate_series<'py>(
        &self,
        values: &Bound<'py, PyDict>,
        series: Vec<String>,
        out: Option<Bound<'py, PyAny>>,
    ) -> PyResult<Option<ArrayResult<'py>>> {
        let request = ArrayRequest { out: out.as_ref(), dtype: None, series: &series };
        self.evaluate_arrays(values, &self.arguments(values)?, request)
    }

    /// Evaluates the formula over `table`, which holds the entries of `values` that are columns.
    fn _evaluate_table(&self, values: &Bound<'_, PyDict>, table: &Bound<'_, PyAny>) -> PyResult<ArrowStream> {
        let (py, table) = (table.py(), ArrowStream::read(table)?);
        let arguments = self.arguments(values)?;
        let variant = |untyped| {
            let binding = |(variable, argument): (&Variable, &Argument)| match (
                argument,
                table.types.field_with_name(&variable.name),
            ) {
                (_, Ok(field)) => variable.column_type(field.data_type(), untyped).map(Binding::Column),
                (Argument::Single(value), _) => Ok(Binding::Constant(value.clone())),
                _ => Ok(Binding::BuiltIn),
            };
            self.variant(values, self.variables.iter().zip(&arguments).map(binding).collect::<PyResult<_>>()?)
        };
        let variant = variant(ColumnType::Float).or_else(|error| variant(ColumnType::String).map_err(|_| error))?;
        variant.warn(py)?;
        variant.evaluate_table(py, table, self.tolerates_errors)
    }
}

fn dtype_of(value: &Bound<'_, PyAny>) -> PyResult<Dtype> {
    static DTYPE: LazyImport = LazyImport::new("numpy", "dtype");
    let dtype = DTYPE.get(value.py())?.call1((value,))?;
    let code = u8::try_from(dtype.getattr("char")?.extract::<char>()?).unwrap_or(0);
    Dtype::from_code(code, dtype.getattr("itemsize")?.extract()?)
        .ok_or_else(|| invalid(Code::BadField, format!("a result cannot have the dtype {dtype}")))
}

/// Returns the words in a formula's text, comments included, that are not its variables.
fn unread_words(formula: &Formula) -> BTreeSet<&str> {
    let dotted = formula.text().split(|own: char| !own.is_alphanumeric() && !matches!(own, '_' | '.'));
    let mut words: BTreeSet<&str> = dotted.flat_map(|word| word.split('.').chain([word])).collect();
    for name in formula.variables().iter().chain(formula.assigned()).map(String::as_str).chain([""]) {
        words.remove(name);
    }
    words
}

impl NativeFormula {
    /// Merges the variables of a mapping, a table or a row with keyword arguments. Keywords take precedence.
    fn merged<'py>(
        &self,
        py: Python<'py>,
        values: Option<Bound<'py, PyAny>>,
        named: Option<Bound<'py, PyDict>>,
    ) -> PyResult<Bound<'py, PyDict>> {
        static VARIABLES_OF: LazyImport = LazyImport::new("quipu._variables", "variables_of");
        let Some(values) = values else { return Ok(named.unwrap_or_else(|| PyDict::new(py))) };
        let all = match values.cast_exact::<PyDict>() {
            Ok(values) if named.is_none() => return Ok(values.clone()),
            Ok(values) => values.copy()?,
            Err(_) => {
                let names = self.variables.iter().map(|own| &own.key).chain(self.unread.iter().map(|own| &own.key));
                let found = VARIABLES_OF.get(py)?.call1((&values, Vec::from_iter(names)))?;
                let unnamed = |_| invalid(Code::BadField, "give variables as keywords, or in a dict, a table or a row");
                found.cast_into::<PyDict>().map_err(unnamed)?
            }
        };
        named.iter().try_for_each(|named| all.update(named.as_mapping()))?;
        Ok(all)
    }

    /// Returns whether the keyword `division` sets the option of that name. The keyword is a variable instead if the
    /// formula reads it, or if its value is neither "int" nor "float".
    fn sets_division(&self, named: &Bound<'_, PyDict>) -> bool {
        let Ok(Some(value)) = named.get_item(&self.keys.division) else { return false };
        let is_option = value.cast::<PyString>().is_ok_and(|text| matches!(text.to_str(), Ok("int" | "float")));
        is_option && self.variables.iter().all(|variable| variable.name != "division")
    }

    /// Returns the indexes of the [`UnreadWord`]s that this call passes or declares as variables.
    fn given_unread(&self, values: &Bound<'_, PyDict>) -> impl Iterator<Item = usize> {
        let is_given = |own: &UnreadWord| own.is_declared || values.contains(&own.key).unwrap_or(false);
        self.unread.iter().enumerate().filter(move |(_, own)| is_given(own)).map(|(index, _)| index)
    }

    /// Returns the names of the variables that are columns in this call.
    fn columns<'a>(&'a self, arguments: &'a [Argument]) -> impl Iterator<Item = &'a str> {
        let is_column = |argument: &Argument| matches!(argument, Argument::Array(_) | Argument::OtherColumn);
        let columns = self.variables.iter().zip(arguments).filter(move |(_, argument)| is_column(argument));
        columns.map(|(variable, _)| variable.name.as_str())
    }

    /// Rejects a formula with a column total, such as `sum(x)`, because the call's columns may be only one batch of a
    /// larger table, as in a DuckDB function.
    fn refuse_total(&self, arguments: &[Argument]) -> PyResult<()> {
        if !self.may_have_total {
            return Ok(());
        }
        let singles = self.variables.iter().zip(arguments).filter_map(|(variable, argument)| match argument {
            Argument::Single(value) => Some((variable.name.clone(), value.clone())),
            _ => None,
        });
        let total = totals::find(&self.text, self.columns(arguments), singles.collect(), &self.policy, &self.limits);
        let Some(total) = total else { return Ok(()) };
        let message = format!(
            "{total:.80} aggregates a whole column, but eval and compile see one row at a time; use quipu.map, or pass the \
             aggregate as a variable"
        );
        let error = FormulaError { code: Code::BadReduction, message, line: None, column: None, range: None };
        Err(formula_error(&self.text, error, Exit::Data))
    }

    fn program(&self) -> PyResult<FormulaProgram> {
        let types: Vec<_> = self.variables.iter().filter_map(|own| Some((own.name.clone(), own.declared?))).collect();
        let context =
            FormulaContext { types: &types, keeps_unread: false, bindings: &[], symbols: &self.policy, must_be: None };
        FormulaProgram::compile(&self.text, context, &self.limits, TierChoice::Auto)
            .map_err(|mut refused| formula_error(&self.text, refused.errors.swap_remove(0), Exit::Data))
    }

    /// The fast path for a call whose arguments are all built-in Python scalars: evaluates it with the variant cached
    /// for their types. Returns `None` for any other call, and if there is a warning or an error.
    fn repeat_row(&self, values: &Bound<'_, PyDict>) -> Option<Scalar> {
        let mut given: SmallVec<[_; 8]> = SmallVec::new();
        for variable in &self.variables {
            given.push(values.get_item(&variable.key).ok()?);
        }
        let mut row: SmallVec<[ValueRef<'_>; 8]> = SmallVec::new();
        for value in given.iter().flatten() {
            row.push(scalar::borrowed(value)?);
        }
        if values.len() > row.len() && (self.given_unread(values).next().is_some() || self.sets_division(values)) {
            return None;
        }
        let fits = |bindings: &[Binding]| {
            let mut types = row.iter().map(|cell| cell.column_type());
            bindings.iter().zip(&given).all(|pair| match pair {
                (Binding::BuiltIn, None) => true,
                (Binding::Column(ty), Some(_)) => types.next() == Some(Some(*ty)),
                _ => false,
            })
        };
        let variants = lock(&self.variants);
        let (_, variant) = variants.iter().find(|(bindings, variant)| variant.notes.is_empty() && fits(bindings))?;
        variant.evaluate_row(&row).ok()
    }

    fn arguments(&self, values: &Bound<'_, PyDict>) -> PyResult<Vec<Argument>> {
        self.variables.iter().map(|variable| variable.argument(values.get_item(&variable.key)?)).collect()
    }

    fn variant(&self, values: &Bound<'_, PyDict>, mut bindings: Vec<Binding>) -> PyResult<Arc<FormulaVariant>> {
        bindings.extend(self.given_unread(values).map(Binding::Unread));
        if let Some((_, known)) =
            lock(&self.variants).iter().find(|(own, known)| *own == bindings && !known.is_inherited())
        {
            return Ok(Arc::clone(known));
        }
        let mut compiler = Compiler::new().policy(self.policy.clone()).limits(self.limits.clone());
        for (variable, binding) in self.variables.iter().zip(&bindings) {
            compiler = match binding {
                Binding::BuiltIn | Binding::Unread(_) => compiler,
                Binding::Column(ty) => compiler.column(&variable.name, *ty),
                Binding::Constant(value) => compiler.constant(&variable.name, value.clone()),
            };
        }
        let expression = compiler
            .compile(&self.text)
            .map_err(|errors| formula_error(&self.text, errors.errors()[0].clone(), Exit::Data))?;
        let mut notes = expression.notes();
        if bindings.len() > self.variables.len() {
            // Variables that are passed but that the formula does not read affect only the warnings.
            let with_unread = self
                .given_unread(values)
                .fold(compiler, |compiler, index| compiler.constant(&self.unread[index].word, Scalar::Empty));
            notes = with_unread.compile(&self.text).map_or(notes, |expression| expression.notes());
        }
        let variant = Arc::new(FormulaVariant::new(expression, notes));
        let mut variants = lock(&self.variants);
        variants.insert(0, (bindings, Arc::clone(&variant)));
        variants.truncate(VARIANTS_MAX);
        Ok(variant)
    }

    fn evaluate_scalars<'py>(
        &self,
        values: &Bound<'py, PyDict>,
        arguments: &[Argument],
    ) -> PyResult<Bound<'py, PyAny>> {
        let py = values.py();
        let mut row = Vec::with_capacity(arguments.len());
        let bindings = self.variables.iter().zip(arguments).map(|(variable, argument)| {
            let Argument::Single(value) = argument else { return Binding::BuiltIn };
            if self.bounds.contains(&variable.name) {
                return Binding::Constant(value.clone());
            }
            row.extend(scalar::as_cell(value));
            value.column_type().map_or_else(|| Binding::Constant(value.clone()), Binding::Column)
        });
        let variant = self.variant(values, bindings.collect())?;
        variant.warn(py)?;
        let value = match variant.evaluate_row(&row) {
            Err(error) if self.tolerates_errors => warn(py, &error.to_string()).map(|()| Scalar::Empty)?,
            value => value.map_err(|error| formula_error(&self.text, error, Exit::Evaluation))?,
        };
        scalar::to_python(py, &value)
    }

    /// Returns `None` if the arguments must go through Arrow.
    fn evaluate_arrays<'py>(
        &self,
        values: &Bound<'py, PyDict>,
        arguments: &[Argument],
        request: ArrayRequest<'_, 'py>,
    ) -> PyResult<Option<ArrayResult<'py>>> {
        if arguments.iter().any(|argument| matches!(argument, Argument::OtherColumn)) {
            return Ok(None);
        }
        let bind = |repeats_numbers: bool| {
            let mut bindings = Vec::with_capacity(arguments.len());
            let mut operands = Vec::with_capacity(arguments.len());
            for (Variable { name, .. }, argument) in self.variables.iter().zip(arguments) {
                let operand = match argument {
                    Argument::Array(array) => Some(ArrayOperand::from_array(array, request.series.contains(name))),
                    Argument::Single(value) if repeats_numbers && !self.bounds.contains(name) => {
                        ArrayOperand::from_number(value)
                    }
                    _ => None,
                };
                bindings.push(match (&operand, argument) {
                    (Some(operand), _) => Binding::Column(operand.dtype().column_type()),
                    (None, Argument::Single(value)) => Binding::Constant(value.clone()),
                    _ => Binding::BuiltIn,
                });
                operands.extend(operand.map(|operand| (name.as_str(), operand)));
            }
            let variant = self.variant(values, bindings)?;
            let columns: SmallVec<[_; 8]> = operands.iter().map(|(_, operand)| operand.column()).collect();
            let program = variant.array_program(&columns, !request.series.is_empty() && request.out.is_none());
            PyResult::Ok(program.map(|program| (variant, program, operands)))
        };
        // Numbers are bound as columns, so that another value needs no recompilation. Some functions, however, are
        // vectorised only for a constant argument.
        let bound = match bind(true) {
            Ok(Some(bound)) if bound.1.tiles.is_vectorised() => Some(bound),
            _ => bind(false)?,
        };
        let Some((variant, program, operands)) = bound else { return Ok(None) };
        array_call::evaluate(values.py(), &variant, &program, &operands, request, self.tolerates_errors)
    }
}
