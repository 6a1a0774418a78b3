//! Warns if appended Parquet has another scale, unit or float width than the dataset. Quipu reads such files together,
//! but programs that take the types of the first file silently round or misread the others.

use super::enums::keeps_rows;
use super::split::schema_of;
use super::{DatasetWriter, empty_results};
use crate::dir::{DatasetDir, Manifest};
use arrow_schema::{DataType, Fields};
use quipu_calc::run_ids::identity_of;
use quipu_calc::table::columnar::same_name;
use quipu_spec::job::RowFormat;

/// A warning that applies only if a run writes rows, and keeps rows of another precision. Its commit decides both.
pub struct PrecisionCheck {
    dir: DatasetDir,
    run: String,
    fields: Fields,
}

impl PrecisionCheck {
    /// Returns the warning, if any. Call it after the commit. This method blocks.
    pub fn warning(&self) -> Option<String> {
        let manifest = self.dir.manifest().ok()?.manifest;
        if manifest.run_like(&self.run)?.has_rows() { self.difference(&manifest) } else { None }
    }

    fn difference(&self, manifest: &Manifest) -> Option<String> {
        let latest =
            manifest.runs.iter().rfind(|run| run.has_rows() && identity_of(&run.id) != identity_of(&self.run))?;
        self.fields.iter().find_map(|field| {
            let (name, new, root) = (field.name(), field.data_type(), &self.dir.root);
            let (_, old) = latest.types.iter().find(|(own, _)| same_name(own, name))?;
            differ_in_precision(&old.parse().ok()?, new).then(|| {
                format!(
                    "the column {name:?} is {old} in {root}, and {new} in the new rows; readers that take the types of \
                     the first file may round or misread values; give both the same type"
                )
            })
        })
    }
}

impl DatasetWriter {
    pub(super) fn precision_check(&self, manifest: &Manifest) -> Option<PrecisionCheck> {
        if !keeps_rows(self.mode) || self.is_on_worker || self.splitter.format != RowFormat::Parquet {
            return None;
        }
        let fields = schema_of(&empty_results(&self.typed_program()?).ok()?).ok()?.fields().clone();
        let check = PrecisionCheck { dir: self.dir.clone(), run: self.run.id.clone(), fields };
        check.difference(manifest).map(|_| check)
    }

    /// Takes the check to make after the commit, if the run has another precision than the dataset.
    pub fn take_precision_check(&mut self) -> Option<PrecisionCheck> {
        self.warnings.precision.take()
    }
}

fn differ_in_precision(one: &DataType, other: &DataType) -> bool {
    use DataType as T;
    match (one, other) {
        (
            T::Decimal32(_, one) | T::Decimal64(_, one) | T::Decimal128(_, one) | T::Decimal256(_, one),
            T::Decimal32(_, other) | T::Decimal64(_, other) | T::Decimal128(_, other) | T::Decimal256(_, other),
        ) => one != other,
        (T::Timestamp(one, _), T::Timestamp(other, _))
        | (T::Duration(one), T::Duration(other))
        | (T::Time32(one) | T::Time64(one), T::Time32(other) | T::Time64(other)) => one != other,
        (
            T::List(one) | T::LargeList(one) | T::FixedSizeList(one, _) | T::Map(one, _),
            T::List(other) | T::LargeList(other) | T::FixedSizeList(other, _) | T::Map(other, _),
        ) => differ_in_precision(one.data_type(), other.data_type()),
        (T::Struct(one), T::Struct(other)) => one.iter().any(|field| {
            other.find(field.name()).is_some_and(|(_, other)| differ_in_precision(field.data_type(), other.data_type()))
        }),
        _ => one.is_floating() && other.is_floating() && one != other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_scales_units_and_float_widths_count() {
        for (one, other, differ) in [
            ("Decimal128(9, 1)", "Decimal128(9, 3)", true),
            ("Decimal128(9, 1)", "Decimal128(20, 1)", false),
            ("Duration(s)", "Duration(ms)", true),
            ("Timestamp(ms)", "Timestamp(ns)", true),
            ("List(Float32)", "LargeList(Float64)", true),
            (r#"Struct("a": Float32)"#, r#"Struct("a": Float64)"#, true),
            (r#"Struct("a": Float32)"#, r#"Struct("b": Float64)"#, false),
            ("Int32", "Int64", false),
        ] {
            assert_eq!(differ_in_precision(&one.parse().unwrap(), &other.parse().unwrap()), differ, "{one}, {other}");
        }
    }
}
