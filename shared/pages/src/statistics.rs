//! Reads the statistics of one column chunk from the bytes of a footer.

use super::thrift::{BINARY, I64, ThriftInput};
use parquet::basic::Type;
use parquet::file::statistics::{Statistics, ValueStatistics};

/// The statistics of a chunk, with its bounds in the plain encoding.
pub(super) struct StoredStatistics<'a> {
    ty: Type,
    /// The minimum and the maximum.
    bounds: [Option<&'a [u8]>; 2],
    /// Whether the bounds come from the deprecated fields.
    is_deprecated: bool,
    nulls: Option<u64>,
}

impl<'a> StoredStatistics<'a> {
    /// Reads and validates the fields of the statistics of a column of type `ty`.
    // Inlined because the scan of a footer discards the values.
    #[inline(always)]
    pub(super) fn read(fields: &mut ThriftInput<'a>, ty: Type) -> Option<Self> {
        let width = match ty {
            Type::BOOLEAN => Some(1),
            Type::INT32 | Type::FLOAT => Some(4),
            Type::INT64 | Type::DOUBLE => Some(8),
            Type::INT96 => Some(12),
            Type::BYTE_ARRAY | Type::FIXED_LEN_BYTE_ARRAY => None,
        };
        let bound =
            |fields: &mut ThriftInput<'a>| fields.binary().ok().filter(|own| width.is_none_or(|len| len == own.len()));
        let deprecated_max = fields.field(1, BINARY, bound);
        let deprecated_min = fields.field(2, BINARY, bound);
        let nulls = fields.integer_field(3, I64).map(u64::try_from).transpose().ok()?;
        fields.integer_field(4, I64);
        let max = fields.field(5, BINARY, bound);
        let min = fields.field(6, BINARY, bound);
        fields.flag_field(7);
        fields.flag_field(8);
        let nans = fields.integer_field(9, I64).unwrap_or(0);
        let is_deprecated = min.is_none() && max.is_none();
        let bounds = if is_deprecated { [deprecated_min, deprecated_max] } else { [min, max] };
        (nans >= 0).then_some(Self { ty, bounds, is_deprecated, nulls })
    }

    /// Returns the bounds and the null count. The bounds of INT96 are left out, because no reader uses them.
    pub(super) fn decode(&self) -> Statistics {
        match self.ty {
            Type::BOOLEAN => Statistics::Boolean(self.typed(|bytes| Some(bytes != [0]))),
            Type::INT32 => Statistics::Int32(self.numbers(i32::from_le_bytes)),
            Type::INT64 => Statistics::Int64(self.numbers(i64::from_le_bytes)),
            Type::INT96 => Statistics::Int96(self.typed(|_| None)),
            Type::FLOAT => Statistics::Float(self.numbers(f32::from_le_bytes)),
            Type::DOUBLE => Statistics::Double(self.numbers(f64::from_le_bytes)),
            Type::BYTE_ARRAY => Statistics::ByteArray(self.typed(|bytes| Some(bytes.into()))),
            Type::FIXED_LEN_BYTE_ARRAY => {
                Statistics::FixedLenByteArray(self.typed(|bytes| Some(bytes.to_vec().into())))
            }
        }
    }

    fn numbers<T, const N: usize>(&self, number: impl Fn([u8; N]) -> T) -> ValueStatistics<T> {
        self.typed(|bytes| bytes.try_into().ok().map(&number))
    }

    fn typed<T>(&self, value: impl Fn(&[u8]) -> Option<T>) -> ValueStatistics<T> {
        let [min, max] = self.bounds.map(|bound| value(bound?));
        ValueStatistics::new(min, max, None, self.nulls, self.is_deprecated)
    }
}
