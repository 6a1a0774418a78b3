//! The intermediate representation (IR) of a formula: static single assignment over ints, floats, booleans, dates,
//! timestamps, decimals and strings.
//!
//! [`TypedFormula::new`] lowers evalexpr's tree once the column types are known. Every register has one type, equal
//! operations share a register, and bindings become constants. No rewrite changes a bit of the result, and no operation
//! that can fail is removed: a row that fails in evalexpr fails in the IR, and evalexpr then gives its error.
//!
//! A formula with tuples as values, or with a type that depends on the row (other than a mixed number), is [`Untyped`],
//! with the reason.

mod body_call;
mod cost;
mod dense;
mod fold;
mod join;
mod lower;
mod scaled;
#[cfg(test)]
mod tests;
mod text_test;

pub use crate::lowering::TextKernel;
pub use body_call::BodyCall;
pub use fold::{apply_binary, apply_unary};
pub use join::{Join, JoinSource};
pub use lower::Untyped;
pub use text_test::TextTest;

pub use quipu_kernel::calendar::{DateFunction, DatePair, Precision};
use quipu_kernel::calendar::{date_text, timestamp_text};
pub use quipu_kernel::compare::Comparison;
use quipu_kernel::decimal::{DecimalFunction, DecimalPair};
use quipu_kernel::math::{DistributionFunction, Function1, Function2, IntFunction};
use quipu_spec::decimal::Decimal;
use quipu_spec::job::ColumnType;
use std::fmt;

/// Most instructions of a typed form; a longer formula stays with evalexpr.
pub const INSTRUCTIONS_MAX: usize = 4096;

/// Type of a register.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RegisterType {
    /// i64.
    Int,
    /// f64.
    Float,
    /// Boolean.
    Boolean,
    /// i64, as dates count.
    Date,
    /// i64, as timestamps count.
    Timestamp,
    /// A decimal: more than 64 bits, so that only `quipu-engine`'s interpreter has registers for it.
    Decimal,
    /// A string. Like decimals, strings are only interpreted.
    Text,
}

/// An instruction's value, by the index of the instruction.
pub type Register = u32;

/// One instruction. Operands are registers before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Instruction {
    /// The operation and its operands.
    pub operation: Operation,
    /// The type of its value.
    pub ty: RegisterType,
}

/// The operation of an instruction, with its operands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Operation {
    /// A column: its index among [`TypedFormula::inputs`].
    Input(u32),
    /// A constant: an i64's or f64's bits, 0 and 1 for false and true, or an index into [`TypedFormula::decimals`] or
    /// [`TypedFormula::texts`].
    Constant(u64),
    /// An operation on one register.
    Unary(UnaryOperation, Register),
    /// An operation on two registers.
    Binary(BinaryOperation, Register, Register),
    /// The second register where the first is true, else the third; all are computed.
    Select(Register, Register, Register),
}

/// Operations of one operand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum UnaryOperation {
    /// For an int; fails for the least one.
    NegateInt,
    /// For a float.
    NegateFloat,
    /// For a boolean.
    Not,
    /// An int as a float, rounded to nearest.
    IntToFloat,
    /// The whole part of a float; fails beyond 64 bits and for NaN.
    FloatToInt,
    /// For an int; fails for the least one.
    AbsInt,
    /// For a float.
    AbsFloat,
    /// Greatest whole number not above.
    Floor,
    /// Least whole number not below.
    Ceil,
    /// Nearest whole number, halves away from 0.
    Round,
    /// The whole number towards 0.
    Trunc,
    /// Square root.
    Sqrt,
    /// A float to a boolean.
    IsNan,
    /// A float to a boolean.
    IsFinite,
    /// A float to a boolean.
    IsInfinite,
    /// A float to a boolean.
    IsNormal,
    /// Bitwise complement of an int.
    BitNot,
    /// [`quipu_kernel::math::factorial`]; fails where that has no value.
    Factorial,
    /// A function of a date or timestamp.
    Date(Precision, DateFunction),
    /// An int as a decimal.
    IntToDecimal,
    /// [`quipu_kernel::decimal::of_rounded_float`]; fails where that has no value.
    FloatToDecimal,
    /// The whole part of a decimal; fails beyond 64 bits.
    DecimalToInt,
    /// The nearest float.
    DecimalToFloat,
    /// A function of a decimal; fails where it has no value.
    Decimal(DecimalFunction),
    /// A function that [`quipu_kernel::math`] defines.
    Math(Function1),
}

/// Operations of two operands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum BinaryOperation {
    /// Fails on overflow.
    AddInt,
    /// Fails on overflow.
    SubInt,
    /// Fails on overflow.
    MulInt,
    /// Towards 0; fails for a divisor of 0 and on overflow.
    DivInt,
    /// With the sign of the first; fails for a divisor of 0 and on overflow.
    RemInt,
    /// IEEE 754 addition.
    AddFloat,
    /// IEEE 754 subtraction.
    SubFloat,
    /// IEEE 754 multiplication.
    MulFloat,
    /// IEEE 754 division.
    DivFloat,
    /// A function that [`quipu_kernel::math`] defines.
    Math(Function2),
    /// A comparison of ints.
    CompareInt(Comparison),
    /// A comparison of floats; all but `NotEqual` are false for NaN.
    CompareFloat(Comparison),
    /// A comparison of an int with a float, as [`quipu_kernel::math::order`] defines it.
    CompareMixed(Comparison),
    /// Whether two booleans are equal.
    EqualBoolean,
    /// Whether two booleans differ.
    NotEqualBoolean,
    /// For booleans.
    And,
    /// For booleans.
    Or,
    /// The lower int.
    MinInt,
    /// The higher int.
    MaxInt,
    /// [`quipu_kernel::math::lower`].
    MinFloat,
    /// [`quipu_kernel::math::higher`].
    MaxFloat,
    /// Bitwise.
    BitAnd,
    /// Bitwise.
    BitOr,
    /// Bitwise.
    BitXor,
    /// Fails for a shift outside 0 to 63.
    ShiftLeft,
    /// Keeps the sign; fails for a shift outside 0 to 63.
    ShiftRight,
    /// A function of ints; fails where it has no value.
    Whole(IntFunction),
    /// A function of a date or timestamp and something else; fails where it has no value.
    Date(Precision, DatePair),
    /// A comparison of decimals.
    CompareDecimal(Comparison),
    /// A function of two decimals; fails where it has no value.
    Decimal(DecimalPair),
    /// A list of arguments with one more at its end. It has no value: a call reads the arguments themselves.
    Argument,
    /// A call with such a list, in the rows where the second operand is true; fails where it has no value or needs more than
    /// its share of the row's fuel.
    Call(ExpensiveFunction),
}

/// A function of any number of arguments that takes fuel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ExpensiveFunction {
    /// One in WebAssembly, by its place among the formula's own functions.
    Module(u32),
    /// One of a distribution.
    Distribution(DistributionFunction),
    /// One of strings that has a column kernel.
    Text(TextKernel),
    /// Any other built-in function, by its index in [`crate::FUNCTIONS`]. [`BodyCall`] calls it.
    Body(u16),
}

/// A column that the formula reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Input {
    /// Its index among the variables that the form was made for.
    pub column: usize,
    /// Its type.
    pub ty: RegisterType,
    /// Whether the formula reads where the column is null, rather than its values.
    pub nulls: bool,
    /// Of a column of text, which of [`TypedFormula::tests`] its values answer.
    pub test: Option<usize>,
    /// The scale of a column of decimals, if its type names one. An int with a scale is read from the units of decimals.
    pub scale: Option<u8>,
}

impl Input {
    /// The values of a column.
    fn values(column: usize, ty: RegisterType) -> Self {
        Self { column, ty, nulls: false, test: None, scale: None }
    }

    /// The null flags of a column.
    fn nulls(column: usize) -> Self {
        Self { nulls: true, ..Self::values(column, RegisterType::Boolean) }
    }
}

/// A column that the formula mentions in a place where its value counts, even if it is of no use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadColumn {
    /// Its index among the variables that the form was made for.
    pub column: usize,
    /// Whether a null of it makes the row null in any case.
    pub is_strict: bool,
}

/// A formula in typed form.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TypedFormula {
    inputs: Vec<Input>,
    instructions: Vec<Instruction>,
    decimals: Vec<Decimal>,
    texts: Vec<String>,
    has_texts: bool,
    tests: Vec<TextTest>,
    /// The registers of its values: one, or more where formulas were joined.
    results: Vec<Register>,
    /// In a [`Self::scaled`] formula, the scale of each result that stands for decimals.
    result_scales: Vec<Option<u8>>,
    places: Option<u8>,
    reads: Vec<ReadColumn>,
    nulls: Option<Box<TypedFormula>>,
    makes_nulls: bool,
    calls: u64,
    defers: bool,
    is_mixed: bool,
    mixes_decimals: bool,
}

impl TypedFormula {
    /// The columns that it reads, in the order of their first use.
    pub fn reads(&self) -> &[ReadColumn] {
        &self.reads
    }

    /// The columns that it reads, each once. A column that is only overwritten is not among them.
    pub fn inputs(&self) -> &[Input] {
        &self.inputs
    }

    /// The instructions, operands before those that use them; each is used, gives the result, or can fail.
    pub fn instructions(&self) -> &[Instruction] {
        &self.instructions
    }

    /// The register of the formula's value.
    pub fn result(&self) -> Register {
        self.results[0]
    }

    /// The registers of all values: several where formulas were joined.
    pub fn results(&self) -> &[Register] {
        &self.results
    }

    /// The type of a register.
    pub fn type_of(&self, register: Register) -> RegisterType {
        self.instructions[register as usize].ty
    }

    /// The type of the formula's value.
    pub fn result_type(&self) -> RegisterType {
        self.type_of(self.result())
    }

    /// Returns the value of a formula that is only `true` or `false`.
    pub fn constant_boolean(&self) -> Option<bool> {
        match (self.instructions(), self.result_type()) {
            ([Instruction { operation: Operation::Constant(bits), .. }], RegisterType::Boolean) => Some(*bits != 0),
            _ => None,
        }
    }

    /// The type of a column of the formula's values: of decimals with their places, where those do not depend on the row.
    pub fn column_type(&self) -> ColumnType {
        match self.result_type() {
            RegisterType::Decimal => ColumnType::Decimal(self.places),
            ty => ty.column_type(),
        }
    }

    /// The most decimal places of a result that is a decimal, if they do not depend on the row.
    pub fn places(&self) -> Option<u8> {
        self.places
    }

    /// Constants that are decimals.
    pub fn decimals(&self) -> &[Decimal] {
        &self.decimals
    }

    /// Constants that are strings.
    pub fn texts(&self) -> &[String] {
        &self.texts
    }

    /// Whether it has strings as values, or calls a function's body. Such a formula consumes fuel for its strings.
    pub fn has_texts(&self) -> bool {
        self.has_texts
    }

    /// The scale of the result at this index, if its ints are the units of decimals.
    pub fn result_scale(&self, index: usize) -> Option<u8> {
        self.result_scales.get(index).copied().flatten()
    }

    /// Its tests of text columns.
    pub fn tests(&self) -> &[TextTest] {
        &self.tests
    }

    /// Whether it computes with decimals.
    pub fn has_decimals(&self) -> bool {
        self.instructions.iter().any(|instruction| instruction.ty == RegisterType::Decimal)
            || self.nulls().is_some_and(Self::has_decimals)
    }

    /// Which other rows are null, where any can be: a formula of booleans, whose failures don't count.
    pub fn nulls(&self) -> Option<&Self> {
        self.nulls.as_deref()
    }

    /// Whether a row can be null although none of its inputs is.
    pub fn makes_nulls(&self) -> bool {
        self.makes_nulls
    }

    /// The most calls of expensive functions that a row makes.
    pub fn calls(&self) -> u64 {
        self.calls
    }

    /// Whether a row that fails here may have a value, which evalexpr then gives: `try` may catch the failure, and a call may
    /// need more than its share of fuel.
    pub fn defers(&self) -> bool {
        self.defers
    }

    /// Whether its value is an int in some rows and a float or decimal in others. Its results are then that number, the
    /// int, and whether it is the int.
    pub fn is_mixed(&self) -> bool {
        self.is_mixed
    }

    /// Whether any of its values is an int in some rows and a decimal in others.
    pub fn mixes_decimals(&self) -> bool {
        self.mixes_decimals
    }

    /// Whether a row can fail.
    pub fn can_fail(&self) -> bool {
        self.instructions.iter().any(|instruction| instruction.operation.can_fail())
    }

    /// Whether a row can fail although its strings are short.
    pub fn can_fail_with_short_texts(&self) -> bool {
        use TextKernel as K;
        let operation = |register: Register| self.instructions[register as usize].operation;
        let is_constant_last = |list| match operation(list) {
            Operation::Binary(_, _, last) => matches!(operation(last), Operation::Constant(_)),
            _ => false,
        };
        self.instructions.iter().any(|instruction| match instruction.operation {
            Operation::Binary(BinaryOperation::Call(ExpensiveFunction::Text(kernel)), list, _) => match kernel {
                K::Compare(_) | K::StartsWith | K::EndsWith | K::Find | K::Len | K::CharLen => false,
                K::Lowercase | K::Uppercase | K::Trim => false,
                K::Like => !is_constant_last(list),
                K::Concat | K::Left | K::Right | K::Substring | K::Part | K::Replace => true,
            },
            other => other.can_fail(),
        })
    }
}

impl Operation {
    /// Whether it is a function that takes many steps, as those of ints and dates do: those are not compiled.
    pub fn is_int_function(self) -> bool {
        matches!(
            self,
            Self::Unary(UnaryOperation::Factorial | UnaryOperation::Date(..), _)
                | Self::Binary(BinaryOperation::Whole(_) | BinaryOperation::Date(..) | BinaryOperation::Call(_), ..)
        )
    }

    /// Whether a row can fail here.
    pub fn can_fail(self) -> bool {
        match self {
            Self::Unary(UnaryOperation::Date(precision, function), _) => function.can_fail(precision),
            Self::Unary(operation, _) => {
                matches!(
                    operation,
                    UnaryOperation::NegateInt
                        | UnaryOperation::AbsInt
                        | UnaryOperation::FloatToInt
                        | UnaryOperation::FloatToDecimal
                        | UnaryOperation::DecimalToInt
                        | UnaryOperation::Decimal(_)
                        | UnaryOperation::Factorial
                )
            }
            Self::Binary(BinaryOperation::Date(_, function), ..) => function.can_fail(),
            Self::Binary(operation, ..) => matches!(
                operation,
                BinaryOperation::AddInt
                    | BinaryOperation::SubInt
                    | BinaryOperation::MulInt
                    | BinaryOperation::DivInt
                    | BinaryOperation::RemInt
                    | BinaryOperation::ShiftLeft
                    | BinaryOperation::ShiftRight
                    | BinaryOperation::Whole(_)
                    | BinaryOperation::Decimal(_)
                    | BinaryOperation::Call(_)
            ),
            Self::Input(_) | Self::Constant(_) | Self::Select(..) => false,
        }
    }

    /// The registers that it reads; the number says how many count.
    pub fn operands(self) -> ([Register; 3], usize) {
        match self {
            Self::Input(_) | Self::Constant(_) => ([0; 3], 0),
            Self::Unary(_, a) => ([a, 0, 0], 1),
            Self::Binary(_, a, b) => ([a, b, 0], 2),
            Self::Select(a, b, c) => ([a, b, c], 3),
        }
    }
}

impl RegisterType {
    /// The type of a column's register.
    pub fn of_column(ty: ColumnType) -> Self {
        match ty {
            ColumnType::Int => Self::Int,
            ColumnType::Float => Self::Float,
            ColumnType::Boolean => Self::Boolean,
            ColumnType::Date => Self::Date,
            ColumnType::Timestamp => Self::Timestamp,
            ColumnType::Decimal(_) => Self::Decimal,
            ColumnType::String => Self::Text,
        }
    }

    /// The type of a column of such values.
    pub fn column_type(self) -> ColumnType {
        match self {
            Self::Int => ColumnType::Int,
            Self::Float => ColumnType::Float,
            Self::Boolean => ColumnType::Boolean,
            Self::Date => ColumnType::Date,
            Self::Timestamp => ColumnType::Timestamp,
            Self::Decimal => ColumnType::Decimal(None),
            Self::Text => ColumnType::String,
        }
    }

    /// Its name for users.
    pub fn name(self) -> &'static str {
        self.column_type().name()
    }
}

/// One instruction a line, as `%3 = AddInt %0 %1: int`, and the result.
impl fmt::Display for TypedFormula {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (register, instruction) in self.instructions.iter().enumerate() {
            write!(f, "%{register} = ")?;
            match instruction.operation {
                Operation::Input(index) => {
                    let input = self.inputs[index as usize];
                    write!(f, "{}column {}", if input.nulls { "nulls of " } else { "" }, input.column)?;
                    if let Some(test) = input.test {
                        write!(f, " {:?}", self.tests[test])?;
                    }
                }
                Operation::Constant(bits) => match instruction.ty {
                    RegisterType::Int => write!(f, "{}", bits as i64)?,
                    RegisterType::Date => f.write_str(&date_text(bits as i64))?,
                    RegisterType::Timestamp => f.write_str(&timestamp_text(bits as i64))?,
                    RegisterType::Float => write!(f, "{:?}", f64::from_bits(bits))?,
                    RegisterType::Boolean => write!(f, "{}", bits != 0)?,
                    RegisterType::Decimal => write!(f, "{}", self.decimals[bits as usize])?,
                    RegisterType::Text => write!(f, "{:?}", self.texts[bits as usize])?,
                },
                Operation::Unary(UnaryOperation::Math(function), a) => write!(f, "{function:?} %{a}")?,
                Operation::Unary(UnaryOperation::Date(seen, function), a) => write!(f, "{function:?} %{a}{seen}")?,
                Operation::Unary(UnaryOperation::Decimal(function), a) => write!(f, "{function:?} %{a}")?,
                Operation::Unary(operation, a) => write!(f, "{operation:?} %{a}")?,
                Operation::Binary(BinaryOperation::Date(seen, function), a, b) => {
                    write!(f, "{function:?} %{a} %{b}{seen}")?;
                }
                Operation::Binary(BinaryOperation::Decimal(function), a, b) => write!(f, "{function:?} %{a} %{b}")?,
                Operation::Binary(BinaryOperation::Call(ExpensiveFunction::Body(index)), a, b) => {
                    write!(f, "Call({}) %{a} %{b}", crate::FUNCTIONS[usize::from(index)].name)?;
                }
                Operation::Binary(BinaryOperation::Whole(function), a, b) => write!(f, "{function:?} %{a} %{b}")?,
                Operation::Binary(BinaryOperation::Math(function), a, b) => write!(f, "{function:?} %{a} %{b}")?,
                Operation::Binary(
                    BinaryOperation::CompareInt(comparison)
                    | BinaryOperation::CompareFloat(comparison)
                    | BinaryOperation::CompareMixed(comparison)
                    | BinaryOperation::CompareDecimal(comparison),
                    a,
                    b,
                ) => write!(f, "{comparison:?} %{a} %{b}")?,
                Operation::Binary(operation, a, b) => write!(f, "{operation:?} %{a} %{b}")?,
                Operation::Select(a, b, c) => write!(f, "Select %{a} %{b} %{c}")?,
            }
            writeln!(f, ": {}", instruction.ty.name())?;
        }
        f.write_str("result")?;
        self.results.iter().try_for_each(|result| write!(f, " %{result}"))?;
        match &self.nulls {
            Some(nulls) => write!(f, "\nnull where\n{nulls}"),
            None => Ok(()),
        }
    }
}
