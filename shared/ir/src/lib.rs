//! The intermediate representation (IR) of a formula: static single assignment over ints, floats, booleans, dates,
//! timestamps, decimals and strings.
//!
//! [`TypedFormula::new`] lowers evalexpr's tree once the column types are known. Every register has one type, equal
//! operations share a register, and bindings become constants. No rewrite changes a bit of the result, and no operation
//! that can fail is removed: a row that fails in evalexpr fails in the IR, and evalexpr then gives its error.
//!
//! A formula cannot be lowered if it has tuples as values, or a type that depends on the row; [`Untyped`] gives the
//! reason. The exception is a mixed number, which is an int in some rows and a float or decimal in others.

#![warn(missing_docs, unnameable_types)]

mod cost;
mod dense;
mod fold;
mod intervals;
mod join;
mod loops;
mod lower;
mod masked;
mod scaled;
mod split;
#[cfg(test)]
mod tests;
mod text_test;

pub use fold::{apply_binary, apply_unary};
pub use intervals::{ColumnInterval, IntervalFormula, IntervalOutcome};
pub use join::{Join, JoinSource};
pub use loops::{ElementSource, LoopOperand, LoopStage, STEP_COLUMNS, TypedLoop};
pub use lower::Untyped;
pub use quipu_formula::lowering::{LoopKind, TextKernel};
pub use quipu_formula::{BodyCall, RegexCall, RootSearch, quadrature_point};
pub use text_test::TextTest;

pub use quipu_kernel::calendar::{DateFunction, DatePair, Precision};
use quipu_kernel::calendar::{date_text, timestamp_text};
pub use quipu_kernel::compare::Comparison;
use quipu_kernel::decimal::{DecimalFunction, DecimalPair};
use quipu_kernel::math::{DistributionFunction, Function1, Function2, IntFunction};
use quipu_spec::decimal::Decimal;
use quipu_spec::job::ColumnType;
use std::fmt;

/// Maximum number of instructions in the IR. A longer formula runs on the tree-walking evaluator.
const INSTRUCTIONS_MAX: usize = 4096;

/// Type of a register.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RegisterType {
    /// i64.
    Int,
    /// f64.
    Float,
    /// Boolean.
    Boolean,
    /// An i64 of days since 1970-01-01.
    Date,
    /// An i64 of microseconds since 1970-01-01T00:00:00Z.
    Timestamp,
    /// A decimal. It is wider than 64 bits, so only `quipu-engine`'s interpreter has registers for it.
    Decimal,
    /// A string. Only the interpreter supports string registers; the JIT does not.
    Text,
}

/// Identifies the result of an instruction. A register's number is the index of the instruction that computes it.
pub type Register = u32;

/// One instruction. Its operands are earlier registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Instruction {
    /// The operation and its operands.
    pub operation: Operation,
    /// The type of the result.
    pub ty: RegisterType,
}

/// The operation of an instruction, with its operands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Operation {
    /// Reads an input column. The number is an index into [`TypedFormula::inputs`].
    Input(u32),
    /// A constant: an i64's or f64's bits, 0 and 1 for false and true, or an index into [`TypedFormula::decimals`] or
    /// [`TypedFormula::texts`].
    Constant(u64),
    /// An operation on one register.
    Unary(UnaryOperation, Register),
    /// An operation on two registers.
    Binary(BinaryOperation, Register, Register),
    /// Selects the second register where the first is true, and the third elsewhere. All three are computed for every
    /// row.
    Select(Register, Register, Register),
}

/// Operations of one operand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum UnaryOperation {
    /// Negates an int; fails for `i64::MIN`.
    NegateInt,
    /// Negates a float.
    NegateFloat,
    /// Negates a boolean.
    Not,
    /// Converts an int to the nearest float.
    IntToFloat,
    /// Truncates a float to an int; fails on overflow and for NaN.
    FloatToInt,
    /// Absolute value of an int; fails for `i64::MIN`.
    AbsInt,
    /// Absolute value of a float.
    AbsFloat,
    /// Rounds a float down.
    Floor,
    /// Rounds a float up.
    Ceil,
    /// Rounds a float to the nearest integer, half away from zero.
    Round,
    /// Rounds a float towards zero.
    Trunc,
    /// Square root.
    Sqrt,
    /// Whether a float is NaN.
    IsNan,
    /// Whether a float is finite.
    IsFinite,
    /// Whether a float is infinite.
    IsInfinite,
    /// Whether a float is normal.
    IsNormal,
    /// Bitwise complement of an int.
    BitNot,
    /// Computes [`quipu_kernel::math::factorial`]; fails if that function returns `None`.
    Factorial,
    /// A function of a date or timestamp.
    Date(Precision, DateFunction),
    /// Converts an int to a decimal.
    IntToDecimal,
    /// Converts a float to a decimal with [`quipu_kernel::decimal::from_rounded_float`]; fails if that function returns
    /// `None`.
    FloatToDecimal,
    /// Truncates a decimal to an int; fails on overflow.
    DecimalToInt,
    /// Converts a decimal to the nearest float.
    DecimalToFloat,
    /// A function of a decimal; may fail.
    Decimal(DecimalFunction),
    /// A function that [`quipu_kernel::math`] defines.
    Math(Function1),
}

/// Operations of two operands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum BinaryOperation {
    /// Int addition; fails on overflow.
    AddInt,
    /// Int subtraction; fails on overflow.
    SubInt,
    /// Int multiplication; fails on overflow.
    MulInt,
    /// Int division, rounded towards zero; fails for a divisor of 0 and on overflow.
    DivInt,
    /// Int remainder, with the sign of the dividend; fails for a divisor of 0 and on overflow.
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
    /// Logical and.
    And,
    /// Logical or.
    Or,
    /// The minimum of two ints.
    MinInt,
    /// The maximum of two ints.
    MaxInt,
    /// The minimum of two floats, as [`quipu_kernel::math::lower`] defines it.
    MinFloat,
    /// The maximum of two floats, as [`quipu_kernel::math::higher`] defines it.
    MaxFloat,
    /// Bitwise and.
    BitAnd,
    /// Bitwise or.
    BitOr,
    /// Bitwise exclusive or.
    BitXor,
    /// Left shift; fails for a count outside 0 to 63.
    ShiftLeft,
    /// Arithmetic right shift; fails for a count outside 0 to 63.
    ShiftRight,
    /// A function of two ints; may fail.
    Whole(IntFunction),
    /// A binary function on dates or timestamps; may fail.
    Date(Precision, DatePair),
    /// A comparison of decimals.
    CompareDecimal(Comparison),
    /// A comparison of a decimal with a float, as by [`quipu_kernel::decimal::order_float`].
    CompareDecimalFloat(Comparison),
    /// A function of two decimals; may fail.
    Decimal(DecimalPair),
    /// Builds the argument list of a `Call`: appends the right operand to the list in the left operand. This
    /// instruction computes no value, because the call reads the argument registers directly.
    Argument,
    /// Calls a function. The left operand is the argument list, and the right operand is a boolean that selects the
    /// rows in which the call is made. A row fails if the function fails, or if the call needs more fuel than is
    /// allotted to it. Each call in a formula is allotted an equal part of the row's fuel.
    Call(ExpensiveFunction),
}

/// The target of a call: a function that consumes fuel, a loop, or an indexing operation. It may take any number of
/// arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ExpensiveFunction {
    /// A WebAssembly function, by its index among the formula's custom functions.
    Module(u32),
    /// A function of a probability distribution.
    Distribution(DistributionFunction),
    /// A string function that has a column kernel.
    Text(TextKernel),
    /// Any other built-in function, identified by its index in [`quipu_formula::FUNCTIONS`]. [`BodyCall`] calls it row by row.
    Body(u16),
    /// Runs the loop at this index in [`TypedFormula::loops`], and returns the number of steps taken.
    Loop(u16),
    /// Returns the final value of a loop's state variable. The fields are the loop's index and the variable's index.
    /// The only argument is the result of the [`Self::Loop`] call.
    LoopState(u16, u16),
    /// Reads an element of the tuple or draw at this index in [`TypedFormula::elements`]. The arguments are the row's
    /// counter, which only a draw uses, and the element's index.
    Element(u16),
    /// Fails in every row that calls it, so that the tree-walking evaluator evaluates those rows instead.
    Defer,
}

/// A column that the formula reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Input {
    /// The column's index among the variables that the formula was lowered for.
    pub column: usize,
    /// The type of the input's register.
    pub ty: RegisterType,
    /// Whether the input is the column's null flags rather than its values.
    pub nulls: bool,
    /// If the input is the result of a predicate on a text column, the predicate's index in [`TypedFormula::tests`].
    pub test: Option<usize>,
    /// The scale of a decimal column, if the column's type specifies one. If `ty` is `Int` and a scale is set, the
    /// input reads each decimal as an int: its value times 10^scale.
    pub scale: Option<u8>,
}

impl Input {
    /// Returns the input for a column's values.
    fn values(column: usize, ty: RegisterType) -> Self {
        Self { column, ty, nulls: false, test: None, scale: None }
    }

    /// Returns the input for a column's null flags.
    fn nulls(column: usize) -> Self {
        Self { nulls: true, ..Self::values(column, RegisterType::Boolean) }
    }
}

/// A column that the formula reads, even if the value does not affect the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadColumn {
    /// The column's index among the variables that the formula was lowered for.
    pub column: usize,
    /// Whether a null in this column always makes the row null.
    pub is_strict: bool,
}

/// A formula in the intermediate representation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TypedFormula {
    inputs: Vec<Input>,
    instructions: Vec<Instruction>,
    decimals: Vec<Decimal>,
    texts: Vec<String>,
    has_texts: bool,
    tests: Vec<TextTest>,
    /// The result registers: one, or several if formulas were joined.
    results: Vec<Register>,
    /// For a formula that [`Self::scaled`] produced, the scale of each result that holds decimals as scaled ints.
    result_scales: Vec<Option<u8>>,
    places: Option<u8>,
    reads: Vec<ReadColumn>,
    nulls: Option<Box<TypedFormula>>,
    makes_nulls: bool,
    calls: u64,
    defers: bool,
    has_try: bool,
    is_mixed: bool,
    mixes_decimals: bool,
    loops: Vec<TypedLoop>,
    elements: Vec<ElementSource>,
}

impl TypedFormula {
    /// Returns the columns that the source formula reads, in order of first use.
    pub fn reads(&self) -> &[ReadColumn] {
        &self.reads
    }

    /// Returns the distinct inputs of the instructions. A column that the formula assigns but never reads is not an
    /// input.
    pub fn inputs(&self) -> &[Input] {
        &self.inputs
    }

    /// Returns the instructions, ordered so that each operand is computed before it is used. There is no dead code:
    /// each instruction is used by another, is a result, or can fail.
    pub fn instructions(&self) -> &[Instruction] {
        &self.instructions
    }

    /// Returns the register of the formula's value.
    pub fn result(&self) -> Register {
        self.results[0]
    }

    /// Returns all result registers. Joined formulas have several.
    pub fn results(&self) -> &[Register] {
        &self.results
    }

    /// Returns the type of a register.
    pub fn type_of(&self, register: Register) -> RegisterType {
        self.instructions[register as usize].ty
    }

    /// Returns the type of the formula's value.
    pub fn result_type(&self) -> RegisterType {
        self.type_of(self.result())
    }

    /// Returns the formula's value if the whole formula is the constant `true` or `false`.
    pub fn constant_boolean(&self) -> Option<bool> {
        match (self.instructions(), self.result_type()) {
            ([Instruction { operation: Operation::Constant(bits), .. }], RegisterType::Boolean) => Some(*bits != 0),
            _ => None,
        }
    }

    /// Returns the type of the result column. A decimal type includes its scale unless that depends on the row.
    pub fn column_type(&self) -> ColumnType {
        match self.result_type() {
            RegisterType::Decimal => ColumnType::Decimal(self.places),
            ty => ty.column_type(),
        }
    }

    /// Returns the maximum scale of a decimal result, unless it depends on the row.
    pub fn places(&self) -> Option<u8> {
        self.places
    }

    /// Returns the decimal constants.
    pub fn decimals(&self) -> &[Decimal] {
        &self.decimals
    }

    /// Returns the string constants.
    pub fn texts(&self) -> &[String] {
        &self.texts
    }

    /// Returns whether the formula has string values, or calls the row-by-row implementation of a function. In both
    /// cases it consumes fuel for strings.
    pub fn has_texts(&self) -> bool {
        self.has_texts
    }

    /// Returns the scale of the result at `index`, if the result holds decimals as scaled ints.
    pub fn result_scale(&self, index: usize) -> Option<u8> {
        self.result_scales.get(index).copied().flatten()
    }

    /// Returns all loops, including nested ones. An inner loop precedes the loop that contains it.
    pub fn loops(&self) -> &[TypedLoop] {
        &self.loops
    }

    /// Returns the tuples and draws that the formula and its loops index.
    pub fn elements(&self) -> &[ElementSource] {
        &self.elements
    }

    /// Returns the predicates on text columns.
    pub fn tests(&self) -> &[TextTest] {
        &self.tests
    }

    /// Returns whether the formula computes with decimals.
    pub fn has_decimals(&self) -> bool {
        self.instructions.iter().any(|instruction| instruction.ty == RegisterType::Decimal)
            || self.nulls().is_some_and(Self::has_decimals)
    }

    /// Returns a boolean formula that is true in the rows whose result is null. It does not cover rows with a null in a
    /// strict column, which are always null. Returns `None` if no other row can be null. Failures of the returned
    /// formula are ignored.
    pub fn nulls(&self) -> Option<&Self> {
        self.nulls.as_deref()
    }

    /// Whether a row can be null although none of its inputs is.
    pub fn makes_nulls(&self) -> bool {
        self.makes_nulls
    }

    /// Returns the maximum number of expensive calls per row.
    pub fn calls(&self) -> u64 {
        self.calls
    }

    /// Returns whether a row that fails in this representation may still succeed on the tree-walking evaluator. That
    /// happens if `try` catches the failure, or if a call needs more fuel than is allotted to it here.
    pub fn defers(&self) -> bool {
        self.defers
    }

    /// Returns whether the value is an int in some rows and a float or decimal in others. There are then three results:
    /// the float or decimal, the int, and a flag that selects the int.
    pub fn is_mixed(&self) -> bool {
        self.is_mixed
    }

    /// Returns whether any value is an int in some rows and a decimal in others.
    pub fn mixes_decimals(&self) -> bool {
        self.mixes_decimals
    }

    /// Whether a row can fail.
    pub fn can_fail(&self) -> bool {
        self.instructions.iter().any(|instruction| instruction.operation.can_fail())
    }

    /// Returns whether a row can fail for a reason other than a long string exceeding a limit.
    pub fn can_fail_with_short_texts(&self) -> bool {
        let is_constant =
            |register: Register| matches!(self.instructions[register as usize].operation, Operation::Constant(_));
        self.instructions.iter().any(|instruction| self.fails_with_short_texts(instruction.operation, &is_constant))
    }

    fn fails_with_short_texts(&self, operation: Operation, is_constant: &dyn Fn(Register) -> bool) -> bool {
        use TextKernel as K;
        match operation {
            Operation::Binary(BinaryOperation::Call(ExpensiveFunction::Text(kernel)), list, _) => match kernel {
                K::Compare(_) | K::IsOneOf | K::StartsWith | K::EndsWith | K::Find | K::Len | K::CharLen => false,
                K::Lowercase | K::Uppercase | K::Trim => false,
                K::Like => !call_arguments(&self.instructions, list).pop().is_some_and(is_constant),
                K::Concat | K::Left | K::Right | K::Substring | K::Part | K::Replace => true,
                K::RegexMatches | K::RegexExtract | K::RegexReplace => true,
            },
            other => other.can_fail(),
        }
    }
}

/// Returns the registers of a call's argument list, in order.
pub fn call_arguments(instructions: &[Instruction], mut list: Register) -> Vec<Register> {
    let mut arguments = Vec::new();
    while let Operation::Binary(_, before, last) = instructions[list as usize].operation {
        arguments.push(last);
        list = before;
    }
    arguments.reverse();
    arguments
}

impl Operation {
    /// Returns whether this operation is a factorial, another iterative int function, a date function or a call. The
    /// JIT does not compile these operations.
    pub fn is_int_function(self) -> bool {
        matches!(
            self,
            Self::Unary(UnaryOperation::Factorial | UnaryOperation::Date(..), _)
                | Self::Binary(BinaryOperation::Whole(_) | BinaryOperation::Date(..) | BinaryOperation::Call(_), ..)
        )
    }

    /// Returns this operation with each operand replaced by `to(operand)`.
    #[must_use]
    pub fn with_operands(self, to: impl Fn(Register) -> Register) -> Self {
        match self {
            Self::Input(_) | Self::Constant(_) => self,
            Self::Unary(operation, a) => Self::Unary(operation, to(a)),
            Self::Binary(operation, a, b) => Self::Binary(operation, to(a), to(b)),
            Self::Select(a, b, c) => Self::Select(to(a), to(b), to(c)),
        }
    }

    /// Returns whether this operation can fail for some operands.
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

    /// Returns the operand registers, and how many of the three are used.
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
    /// Returns the register type for a column type.
    pub fn from_column(ty: ColumnType) -> Self {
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

    /// Returns the column type for this register type.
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

    /// Returns the name that messages use.
    pub fn name(self) -> &'static str {
        self.column_type().name()
    }
}

/// Writes one instruction per line, such as `%3 = AddInt %0 %1: int`, and then the result.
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
                    write!(f, "Call({}) %{a} %{b}", quipu_formula::FUNCTIONS[usize::from(index)].name)?;
                }
                Operation::Binary(BinaryOperation::Whole(function), a, b) => write!(f, "{function:?} %{a} %{b}")?,
                Operation::Binary(BinaryOperation::Math(function), a, b) => write!(f, "{function:?} %{a} %{b}")?,
                Operation::Binary(
                    BinaryOperation::CompareInt(comparison)
                    | BinaryOperation::CompareFloat(comparison)
                    | BinaryOperation::CompareMixed(comparison)
                    | BinaryOperation::CompareDecimal(comparison)
                    | BinaryOperation::CompareDecimalFloat(comparison),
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
        let is_loop = |own: &Instruction| {
            matches!(own.operation, Operation::Binary(BinaryOperation::Call(ExpensiveFunction::Loop(_)), ..))
        };
        if self.instructions.iter().any(is_loop) {
            self.loops.iter().enumerate().try_for_each(|(index, own)| write!(f, "\nloop {index}: {own}"))?;
        }
        match &self.nulls {
            Some(nulls) => write!(f, "\nnull where\n{nulls}"),
            None => Ok(()),
        }
    }
}
