//! Keeps a CSV or NDJSON dataset readable with one delimiter, and with one spelling for each column.
//!
//! Text output keeps the notation of its input, so runs may differ. A commit chooses a notation in which every cell
//! keeps its value, or is refused. A run without recorded spellings is either plain or of an earlier release, and only
//! its files show which.

use super::DatasetWriter;
use super::run_files::infer_written;
use crate::dir::{DatasetRun, Manifest};
use crate::error::DatasetError;
use quipu_calc::program::JobProgram;
use quipu_calc::render::{OutputCell, own_names};
use quipu_calc::table::dataset::{OPENED_AT_ONCE, WrittenColumn, in_parallel, written_delimiter};
use quipu_calc::table::{INFER_ROWS_MAX, InferOptions, decimal_separator};
use quipu_spec::job::{ColumnType, DateOrder, JobKind, NumberFormat, RowFormat, Spelling, TableFormat};
use std::collections::BTreeMap;

/// Returns the column with the widest type of its kind, because cells are copied even if they do not fit their type.
fn widened(column: WrittenColumn) -> WrittenColumn {
    match column.ty {
        ColumnType::Int | ColumnType::Decimal(_) => WrittenColumn { ty: ColumnType::Float, ..column },
        ColumnType::Date => WrittenColumn { ty: ColumnType::Timestamp, ..column },
        _ => column,
    }
}

fn example(column: WrittenColumn) -> String {
    match (column.spelling.numbers, column.spelling.dates) {
        (Some(format), _) => format!("1{}234{}5", char::from(format.thousands), char::from(format.decimal)),
        (_, Some(DateOrder::Dmy)) => "31/01/2025".into(),
        (_, Some(DateOrder::Mdy)) => "01/31/2025".into(),
        _ if matches!(column.ty, ColumnType::Date | ColumnType::Timestamp) => "2025-01-31".into(),
        _ => "1234.5".into(),
    }
}

impl DatasetWriter {
    /// Returns the value of [`DatasetRun::spellings`] for the job of `program`. The run's types must be set.
    pub(super) fn planned_spellings(&self, program: &JobProgram) -> BTreeMap<String, Spelling> {
        let mut spellings = BTreeMap::new();
        let JobKind::Map { schema, .. } = &self.spec.kind else { return spellings };
        let decimal = match (schema.format, self.splitter.format) {
            _ if self.spec.reduces() => return spellings,
            (TableFormat::Csv, RowFormat::Csv) => decimal_separator(schema),
            (TableFormat::Ndjson, RowFormat::Csv | RowFormat::Ndjson) => b'.',
            _ => return spellings,
        };
        let (layout, inputs) = (program.layout(), own_names(schema));
        let names = layout.headers(|input| inputs.get(input).copied().unwrap_or_default());
        for (cell, name) in layout.cells().iter().zip(names) {
            let Some(column) = self.run.column(name) else { continue };
            let spelling = match cell {
                OutputCell::Input(input) if let Some(own) = schema.columns.get(*input) => {
                    WrittenColumn::new(column.ty, own.spelling).spelling
                }
                _ if column.has_fractions() && decimal != b'.' => {
                    Spelling { numbers: Some(NumberFormat { decimal, thousands: b'.' }), ..Spelling::default() }
                }
                _ => Spelling::default(),
            };
            if column.has_fractions() || !spelling.is_plain() {
                spellings.insert(name.to_owned(), spelling);
            }
        }
        // With another delimiter, a reader would doubt that the point in 1.125 is a decimal point.
        if self.splitter.delimiter == b',' && spellings.values().all(Spelling::is_plain) {
            spellings.clear();
        }
        spellings
    }

    /// Records in `manifest`, whose last run is this one, how all its text files are read together.
    ///
    /// # Errors
    /// If their delimiters, types or spellings do not allow that.
    pub(super) fn unite_text(&self, manifest: &mut Manifest) -> Result<(), DatasetError> {
        let recorded = manifest.delimiter.take();
        let options = match self.splitter.format {
            RowFormat::Csv => {
                let delimiter = self.unite_delimiters(manifest, recorded)?;
                InferOptions { format: TableFormat::Csv, delimiter }
            }
            RowFormat::Ndjson => InferOptions { format: TableFormat::Ndjson, delimiter: b',' },
            _ => return Ok(()),
        };
        manifest.delimiter = (options.delimiter != b',').then_some(options.delimiter);
        self.check_text_types(manifest, options)?;
        self.unite_spellings(manifest, options)?;
        self.adopt_date_orders(manifest, options);
        Ok(())
    }

    /// Records the order that this run's ambiguous dates take from the other runs, so that they keep it without them.
    fn adopt_date_orders(&self, manifest: &mut Manifest, options: InferOptions) {
        let known = manifest.spellings();
        let Some(own) = manifest.runs.last_mut().filter(|run| run.id == self.run.id) else { return };
        let as_dates = |name: &String| {
            let spelling = known.get(&name.trim().to_lowercase()).filter(|spelling| spelling.dates.is_some())?;
            if own.column(name)?.ty != ColumnType::String || !self.lacks_date_order(own, name, options) {
                return None;
            }
            let mut columns =
                [ColumnType::Date, ColumnType::Timestamp].into_iter().map(|ty| WrittenColumn::new(ty, *spelling));
            let column =
                columns.find(|column| self.find_value(own, name, options, &|cell, _| !column.holds(cell)).is_none())?;
            Some((name.clone(), column))
        };
        for (name, column) in Vec::from_iter(own.columns.keys().filter_map(as_dates)) {
            // A run that records any spelling must record those of all its fractions.
            let has_fractions = |name: &&String| own.column(name).is_some_and(WrittenColumn::has_fractions);
            for name in Vec::from_iter(own.columns.keys().filter(has_fractions).cloned()) {
                own.spellings.entry(name).or_default();
            }
            own.columns.insert(name.clone(), column.ty.name().into());
            own.spellings.insert(name, column.spelling);
        }
    }

    fn unite_delimiters(&self, manifest: &mut Manifest, recorded: Option<u8>) -> Result<u8, DatasetError> {
        let new = self.splitter.delimiter;
        let Some((own, earlier)) = manifest.runs.split_last_mut() else { return Ok(new) };
        let old = match earlier.iter().rfind(|run| !run.files.is_empty()) {
            Some(run) => recorded.unwrap_or_else(|| {
                let detect =
                    |(head, is_whole): (Vec<u8>, _)| written_delimiter(&head, is_whole, &run.columns, Some(new));
                self.sample(run).map_or(new, detect)
            }),
            None if recorded == Some(new) => new,
            None => b',',
        };
        // A file of one column can be read with any delimiter that its cells lack.
        let fits = |run: &DatasetRun, written: u8, read: u8| {
            run.files.iter().all(|file| {
                self.first_record(file, written, &mut |record| Some(record.len())) == Some(Some(1))
                    && self.first_record(file, read, &mut |record| (record.len() > 1).then_some(())) == Some(None)
            })
        };
        if old == new || fits(own, new, old) {
            return Ok(old);
        }
        if earlier.iter().all(|run| fits(run, old, new)) {
            return Ok(new);
        }
        if !own.has_rows() {
            own.files.clear();
            return Ok(old);
        }
        if !earlier.iter().any(DatasetRun::has_rows) {
            manifest.remove_files(|file| file.rows == 0);
            return Ok(new);
        }
        Err(self.refusal(
            &format!("whose columns are separated by {:?}, and not by {:?}", char::from(old), char::from(new)),
            "nothing was committed; rows keep the delimiter of their input, and groups have commas, so convert the input \
             or the dataset, or keep the dataset as Parquet",
        ))
    }

    fn unite_spellings(&self, manifest: &mut Manifest, options: InferOptions) -> Result<(), DatasetError> {
        let mut runs = Vec::from_iter(manifest.runs.iter_mut().filter(|run| run.has_rows()));
        if runs.len() < 2 || !self.run.has_rows() || runs.iter().all(|run| !self.has_file_column(&run.columns)) {
            return Ok(());
        }
        // An ordinary append reads only one file, however many runs there are.
        if runs.iter().all(|run| run.spellings.is_empty()) {
            runs.drain(..runs.len() - 2);
        }
        let columns = in_parallel(&runs, OPENED_AT_ONCE, |run| self.file_columns(run, options));
        for (key, (name, new)) in columns.last().into_iter().flatten() {
            let all = columns.iter().enumerate().filter_map(|(index, own)| Some((index, own.get(key)?)));
            let all = Vec::from_iter(all.filter(|(_, (_, column))| column.is_comparable(*new)));
            let others = all.iter().map(|(_, (_, column))| *column).filter(|old| old.spelling != new.spelling);
            let Some(old) = others.min_by_key(|old| old.is_read_by(new.spelling)) else { continue };
            let written = Vec::from_iter(all.iter().map(|(index, (_, column))| (&*runs[*index], *column)));
            let Some(common) = self.common_spelling(name, &written, options) else {
                return Err(self.refusal(
                    &format!("whose column {name:?} is written like {}, and not like {}", example(old), example(*new)),
                    "nothing was committed; text keeps the spelling of its input, so convert the input, or keep the dataset as Parquet",
                ));
            };
            for (index, (name, _)) in all {
                if let Some(recorded) = runs[index].spellings.get_mut(name) {
                    *recorded = common;
                }
            }
        }
        Ok(())
    }

    /// Returns a spelling that keeps the values of the column `name` in all `written` runs, the last of which is this
    /// one. It prefers the spelling for which the fewest runs must be read.
    fn common_spelling(
        &self,
        name: &str,
        written: &[(&DatasetRun, WrittenColumn)],
        options: InferOptions,
    ) -> Option<Spelling> {
        let mut candidates: Vec<(Spelling, Vec<_>)> = Vec::new();
        for (first, common) in written.iter().map(|(_, column)| column.spelling).enumerate() {
            if candidates.iter().any(|(known, _)| *known == common) {
                continue;
            }
            let is_new = first + 1 == written.len();
            let must_be_read = |(run, column): &&(&DatasetRun, WrittenColumn)| {
                // Plain ints may be followed by fractions that inference did not see. They are checked once, when
                // they first meet `common`. Between other delimiters, their points may separate thousands.
                let is_unchecked = options.delimiter == b','
                    && run.files.iter().map(|file| file.rows).sum::<u64>() > INFER_ROWS_MAX
                    && (is_new || run.id == self.run.id);
                let column = if is_unchecked { widened(*column) } else { *column };
                !column.is_read_by(common)
            };
            candidates.push((common, written.iter().filter(must_be_read).collect()));
        }
        candidates.sort_by_key(|(_, doubtful)| doubtful.len());
        candidates.into_iter().find_map(|(common, doubtful)| {
            let fits = doubtful.iter().all(|(run, own)| self.keeps_values(run, name, widened(*own), common, options));
            fits.then_some(common)
        })
    }

    fn knows_spellings(&self, run: &DatasetRun) -> bool {
        self.has_file_column(&run.spellings) || (run.id == self.run.id && self.has_file_column(&run.columns))
    }

    /// Returns the names, types and spellings of a run's columns other than partitions, by their folded names.
    fn file_columns(&self, run: &DatasetRun, options: InferOptions) -> BTreeMap<String, (String, WrittenColumn)> {
        // Strings beside this run's decimals may be decimals too, because earlier releases record them so.
        let type_of = |name: &str| match (run.column(name)?.ty, self.run.column(name).map(|own| own.ty)) {
            (ColumnType::String, Some(own @ ColumnType::Decimal(None))) => Some(own),
            (recorded, _) => Some(recorded),
        };
        let recorded = |name: &String| {
            let spelling = run.spellings.get(name).copied().unwrap_or_default();
            Some((name.clone(), WrittenColumn::new(type_of(name)?, spelling)))
        };
        let mut columns = Vec::from_iter(run.columns.keys().filter_map(recorded));
        if !self.knows_spellings(run)
            && let Some((head, is_whole)) = self.sample(run)
            && let Some(inferred) = infer_written(&head, is_whole, options)
        {
            columns.extend(inferred.schema.columns.into_iter().map(|column| {
                let ty = type_of(&column.name).unwrap_or(column.ty);
                (column.name, WrittenColumn::new(ty, column.spelling))
            }));
        }
        columns.retain(|(name, _)| !self.is_partition(name));
        columns.into_iter().map(|column| (column.0.trim().to_lowercase(), column)).collect()
    }

    /// Returns whether the run's cells in the column `name` keep their values if they are read with `spelling`.
    fn keeps_values(
        &self,
        run: &DatasetRun,
        name: &str,
        own: WrittenColumn,
        spelling: Spelling,
        options: InferOptions,
    ) -> bool {
        let (other, is_known, mut has_changes) =
            (WrittenColumn::new(own.ty, spelling), self.knows_spellings(run), false);
        let mut decide = |cell: &str, is_text: bool| match (own.key(cell), other.key(cell)) {
            _ if !is_text => None,
            (Some(_), None) => Some(false),
            // The sample was ambiguous, and this cell shows that an earlier release wrote the run with `spelling`.
            (None, Some(_)) if !is_known => Some(true),
            (Some(written), Some(read)) if written != read => {
                has_changes = true;
                is_known.then_some(false)
            }
            _ => None,
        };
        let verdict =
            run.files.iter().find_map(|file| self.first_cell(file, name, options, &mut decide).unwrap_or(Some(false)));
        verdict.unwrap_or(!has_changes)
    }
}

#[cfg(test)]
mod tests {
    use crate::dir::layout::MANIFEST;
    use crate::write::{OutputTarget, WriteOptions};
    use crate::{Cancel, Config, DatasetError, OpenDataset, ReadOptions, open};
    use quipu_spec::dataset::{DatasetRead, directory_of};
    use quipu_spec::job::{ColumnType, DateOrder, JobSpec, NumberFormat};
    use serde_json::{Value, json};
    use std::fs;

    /// A CSV dataset that is partitioned by `k`.
    struct Scene {
        directory: tempfile::TempDir,
        options: ReadOptions,
        replaces: bool,
    }

    impl Scene {
        fn new() -> Self {
            Self { directory: tempfile::tempdir().unwrap(), options: ReadOptions::default(), replaces: false }
        }

        fn root(&self) -> String {
            format!("{}/d/", self.directory.path().display())
        }

        fn write(&self, text: &str) -> Result<(), DatasetError> {
            let path = self.directory.path().join("input.csv");
            fs::write(&path, text).unwrap();
            let table = open(&[path], &self.options, &Cancel::default())?;
            let names = Vec::from_iter(table.schema.columns.iter().map(|column| &column.variable));
            let kind = json!({ "map": { "name": "result", "input": table.input(), "schema": table.schema } });
            let spec: JobSpec =
                serde_json::from_value(json!({ "kind": kind, "format": "csv", "select": names })).unwrap();
            let options =
                WriteOptions { partition_by: vec!["k".into()], append: !self.replaces, ..WriteOptions::default() };
            let target = OutputTarget::new(&self.root(), options, &self.options.limits)?;
            let target = if self.replaces { target.overwrite_partitions()? } else { target };
            target.begin_run(spec, None)?.stage(&mut text.as_bytes())?.commit()
        }

        fn manifest(&self) -> crate::dir::Manifest {
            serde_json::from_slice(&fs::read(self.root() + MANIFEST).unwrap()).unwrap()
        }

        /// Leaves the manifest as an earlier release writes it.
        fn forget_notation(&self) {
            let mut manifest = self.manifest();
            manifest.delimiter = None;
            manifest.runs.iter_mut().for_each(|run| run.spellings.clear());
            fs::write(self.root() + MANIFEST, json!(manifest).to_string()).unwrap();
        }

        fn read(&self) -> OpenDataset {
            open(&[self.root().into()], &ReadOptions::default(), &Cancel::default()).unwrap()
        }

        fn rows(&self) -> u64 {
            self.read().local(&Config::default()).count_rows().unwrap()
        }
    }

    #[test]
    fn partitions_are_replaced_by_value() {
        for (types, old, new, rows) in [
            ("", "True", "true", 1),
            ("", "1.50", "1.5", 1),
            ("", "1", "1.0", 1),
            ("", "0.0", "-0.0", 1),
            ("", "\"1,5\"", "1.5", 1),
            ("", "31/01/2024", "2024-01-31", 1),
            ("", "2024-01-31 10:00:00", "2024-01-31T11:00:00+01:00", 1),
            ("", "", "", 1),
            ("", "03", "10", 2),
            ("", "9007199254740993", "9007199254740992", 2),
            ("k=int", "03", "3", 1),
            ("k=decimal(2)", "10.00", "10", 1),
            ("k=decimal(2)", "10", "1", 2),
            ("k=string", "1.50", "1.5", 2),
        ] {
            for is_old_release in [false, true] {
                let mut scene = Scene { replaces: true, ..Scene::new() };
                scene.options.types = vec![types.into()];
                scene.write(&format!("k,v\n{old},1\n")).unwrap();
                if is_old_release {
                    scene.forget_notation();
                }
                scene.write(&format!("k,v\n{new},2\n")).unwrap();
                assert_eq!(scene.rows(), rows, "{old} and {new}");
            }
        }
    }

    #[test]
    fn append_to_another_spelling_of_a_read_partition_conflicts() {
        for (added, conflicts) in [("1.5", true), ("2.5", false)] {
            let scene = Scene::new();
            scene.write("k,v\n1.50,1\n").unwrap();
            let run = scene.manifest().runs.remove(0);
            let read = DatasetRead {
                runs: [run.id].into(),
                partitions: [directory_of(&run.files[0].path).into()].into(),
                ..DatasetRead::default()
            };
            scene.write(&format!("k,v\n{added},2\n")).unwrap();
            assert_eq!(scene.manifest().has_changed(&read, |_| false), conflicts);
        }
    }

    #[test]
    fn append_is_refused_only_if_a_value_would_change() {
        for (one, other, fits) in [
            ("k,v\na,1.125\n", "k,v\na,\"1.000,5\"\n", false),
            ("k,v\na,1.125\n", "k,v\na,\"1,000.5\"\n", true),
            ("k,v\na,1e3\n", "k,v\na,\"1.000,5\"\n", true),
            ("k,v\na,31/01/2025\n", "k,v\na,01/31/2025\n", false),
            ("k,v\na,31/01/2025\n", "k,v\na,2025/01/31\n", true),
            ("k,v\na,10\n", "k;v\na;1,5\n", true),
            ("k,v\na,x;y\n", "k;v\na;x,y\n", true),
            ("k,v,w\na,1,2\n", "k;v;w\na;1;2\n", false),
        ] {
            for (old, new, is_old_release) in [(one, other, false), (other, one, false), (other, one, true)] {
                let scene = Scene::new();
                scene.write(old).unwrap();
                if is_old_release {
                    scene.forget_notation();
                }
                assert_eq!(scene.write(new).is_ok(), fits, "{old} and {new}");
                assert_eq!(scene.rows(), 1 + u64::from(fits));
            }
        }
    }

    #[test]
    fn ambiguous_dates_keep_the_order_that_they_took_from_a_replaced_run() {
        for (time, ty) in [("", ColumnType::Date), (" 10:00", ColumnType::Timestamp)] {
            let scene = Scene { replaces: true, ..Scene::new() };
            scene.write("k,d,v\na,31/01/2025,1.5\n").unwrap();
            scene.write(&format!("k,d,v\nb,01/02/2025{time},1.125\n")).unwrap();
            assert!(scene.write("k,d,v\na,01/31/2025,1.5\n").is_err());
            scene.write("k,d,v\na,05/01/2025,1.5\n").unwrap();
            let table = scene.read();
            assert_eq!(table.schema.columns[0].ty, ty);
            assert_eq!(table.schema.columns[0].spelling.dates, Some(DateOrder::Dmy));
        }
    }

    #[test]
    fn ambiguous_file_of_an_earlier_release_allows_an_append() {
        let (scene, text) = (Scene::new(), "k;v;w\na;1.200;x\na;3;x\nb;1,5;x\n");
        scene.write(text).unwrap();
        scene.forget_notation();
        scene.write(text).unwrap();
    }

    #[test]
    fn reader_uses_the_recorded_spellings() {
        let mut scene = Scene::new();
        (scene.options.dialect.decimal, scene.options.dialect.date_order) = (Some(b','), Some(DateOrder::Dmy));
        scene.write("k;n;d\n01/02/2025;1.200;01/02/2025\n").unwrap();
        let table = scene.read();
        assert_eq!(table.schema.columns[0].spelling.numbers, Some(NumberFormat::COMMA));
        assert_eq!(table.schema.columns[1].ty, ColumnType::Date);
        assert_eq!(table.parts()[0].values, [Some("2025-02-01".into())]);
    }

    #[test]
    fn layout_of_a_listed_file_is_not_guessed() {
        for text in
            ["k;v\na;x,y\nb;z,w\n", "k,2023,2024\na,1,2\n", "k,Note\na,x;y;z\na,p;q;r\na,s;t;u\n", "k,BZh\na,1\n"]
        {
            let scene = Scene::new();
            scene.write(text).unwrap();
            assert_eq!(scene.rows(), text.lines().count() as u64 - 1, "{text}");
        }
    }

    #[test]
    fn ordinary_manifest_records_no_notation() {
        let scene = Scene::new();
        scene.write("k,v,d\na,1.5,2025-01-31\n").unwrap();
        let manifest = json!(scene.manifest());
        assert_eq!([&manifest["delimiter"], &manifest["runs"][0]["spellings"]], [&Value::Null; 2]);
    }
}
