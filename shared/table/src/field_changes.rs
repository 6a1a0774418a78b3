//! Finds where the files of a dataset store a field of a struct or list differently.

use arrow_schema::{DataType, Field};
use quipu_columnar::caveat;
use quipu_spec::job::TableColumn;
use quipu_table_base::same_name;

/// The part of a path that stands for every element of a list.
const ANY_ELEMENT: &str = "*";
/// The most changes that are recorded, which bounds the search among them.
const CHANGES_MAX: usize = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldChangeKind {
    Missing,
    Widened,
    /// The conversion to the common type may change values.
    Converted,
}

/// A field that is not read as some file stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FieldChange {
    pub(crate) column: usize,
    /// The names that lead from the column to the field.
    path: Vec<String>,
    pub(crate) change: FieldChangeKind,
    /// The warning, without its subject.
    predicate: String,
}

/// Compares the type of a column in one file with its common type.
pub(crate) struct FieldComparison<'a> {
    pub(crate) column: usize,
    pub(crate) file: &'a str,
    /// The changes so far. Each is reported for its first file only.
    pub(crate) found: &'a mut Vec<FieldChange>,
}

impl FieldComparison<'_> {
    pub(crate) fn compare(&mut self, own: &DataType, common: &DataType, path: &[&str]) {
        use DataType as T;
        let file = self.file;
        match (own, common) {
            _ if own == common => {}
            (T::Struct(own), T::Struct(common)) => {
                for field in common {
                    let path = [path, &[field.name()]].concat();
                    match own.find(field.name()) {
                        Some((_, own)) => self.compare(own.data_type(), field.data_type(), &path),
                        None => self.add(
                            &path,
                            FieldChangeKind::Missing,
                            format!("is missing in {file}, and is null there"),
                        ),
                    }
                }
            }
            _ if let Some((own, common)) = element_of(own).zip(element_of(common)) => {
                self.compare(own.data_type(), common.data_type(), &[path, &[ANY_ELEMENT]].concat());
            }
            _ if path.is_empty() => {}
            (T::Float32, T::Float64) => {
                let predicate = format!(
                    "is Float32 in {file} and is widened for other files, so its 0.1 is 0.10000000149; write all files \
                     with one type"
                );
                self.add(path, FieldChangeKind::Widened, predicate);
            }
            _ if let Some((effect, _)) = caveat(own, common) => {
                let predicate = format!(
                    "is {own} in {file} and has another type elsewhere, so {effect}; write all files with one type"
                );
                self.add(path, FieldChangeKind::Converted, predicate);
            }
            _ => {}
        }
    }

    fn add(&mut self, path: &[&str], change: FieldChangeKind, predicate: String) {
        let is_same = |known: &FieldChange| (known.column, known.change) == (self.column, change) && known.path == path;
        if self.found.len() < CHANGES_MAX && !self.found.iter().any(is_same) {
            let path = path.iter().map(|part| (*part).to_owned()).collect();
            self.found.push(FieldChange { column: self.column, path, change, predicate });
        }
    }
}

fn element_of(ty: &DataType) -> Option<&Field> {
    match ty {
        DataType::List(field)
        | DataType::LargeList(field)
        | DataType::FixedSizeList(field, _)
        | DataType::Map(field, _) => Some(field),
        _ => None,
    }
}

impl FieldChange {
    pub(crate) fn warning(&self, column: &TableColumn) -> String {
        format!("field \"{}.{}\" {}", column.variable, self.path.join("."), self.predicate)
    }

    /// Returns whether a word such as `stops.0.lat` names this field of `column`, or a value inside it.
    pub(crate) fn is_named_by(&self, word: &str, column: &TableColumn) -> bool {
        let mut parts = word.split('.');
        parts.next().is_some_and(|first| same_name(first, &column.variable))
            && self.path.iter().all(|own| parts.next().is_some_and(|part| own == part || own == ANY_ELEMENT))
    }
}
