//! Compares groups with the exact reductions of each group alone, for any sharding and order of merging.

use super::keys::{PREFIX_BYTES, append_short, prefix, read_key, write_key};
use super::{GroupPlan, GroupReducers, KeyColumn, RunFile, RunStorage};
use crate::aggregators::AggregateResult;
use crate::extremes::input_cell;
use crate::json::{cell_json, row_json};
use crate::{JobReducers, NamedResult, ReduceError, ReducerSet, parse_reductions, reduction_name};
use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};
use quipu_kernel::budget::ByteBudget;
use quipu_kernel::memory::{BudgetGrowth, RunMemory};
use quipu_spec::block::{Block, Column, RowState, Texts, Values};
use quipu_spec::job::{ColumnType, Reduction, RowFormat, Scalar};

const REDUCTIONS: &str = "count,sum,mean,min,max,variance,stddev,median,distinct,product";

fn plan(ty: ColumnType, reductions: &[Reduction]) -> GroupPlan {
    let result = |reduction: &Reduction| NamedResult {
        name: reduction_name(reduction),
        column: 0,
        reduction: reduction.clone(),
    };
    GroupPlan {
        keys: vec![("k".into(), ColumnType::Int)],
        columns: vec![ty],
        results: reductions.iter().map(result).collect(),
        format: RowFormat::Ndjson,
        groups_max: 1_000,
        inputs: Vec::new(),
        exact: false,
    }
}

fn values(column: Column, nulls: &[bool]) -> Values {
    let states = nulls.iter().map(|null| if *null { RowState::Null } else { RowState::Valid }).collect();
    Values { first_row: 0, column, states, errors: Vec::new() }
}

fn push(groups: &mut GroupReducers, keys: &[i64], values: &Values) {
    let column = Column::Int(keys.to_vec());
    let states = vec![RowState::Valid; keys.len()];
    groups.push(&Block::default(), &[KeyColumn { column: &column, nulls: None }], &[values], &states, None).unwrap();
}

/// Returns the partial of blocks that are pushed as typed columns, or as mixed ones, which take the row-by-row path.
fn partial_of(ty: ColumnType, reductions: &[Reduction], blocks: &[Vec<(i64, Scalar)>], is_typed: bool) -> Vec<u8> {
    let plan = GroupPlan { columns: vec![ty; 2], ..plan(ty, reductions) };
    let mut groups = GroupReducers::new(plan).unwrap();
    for rows in blocks {
        let (keys, scalars): (Vec<i64>, Vec<Scalar>) = rows.iter().cloned().unzip();
        let nulls: Vec<bool> = (0..rows.len()).map(|row| row % 7 == 3).collect();
        let columns = [scalars.clone(), scalars.into_iter().rev().collect()].map(|all| {
            if is_typed {
                values(super::column_of_values(ty, &mut all.into_iter()).0, &nulls)
            } else {
                values(Column::Mixed(all), &nulls)
            }
        });
        let keys = [KeyColumn { column: &Column::Int(keys), nulls: None }];
        groups.push(&Block::default(), &keys, &columns.each_ref(), &vec![RowState::Valid; rows.len()], None).unwrap();
    }
    groups.to_bytes(Vec::new())
}

proptest! {
    #[test]
    fn adding_values_in_blocks_equals_adding_them_one_by_one(
        keys in proptest::sample::select(vec![3, 40]),
        // Each block has a magnitude, and each value is up to 2^40 times smaller.
        blocks in proptest::collection::vec(
            (0..64_u32, proptest::collection::vec((0..40_i64, any::<i64>(), 0..40_u32), 1..50)),
            1..8,
        ),
    ) {
        use Reduction::{Corr, Count, Cov, Median, Sum, Top, Variance};
        type Value = fn(i64, u32, u32) -> Scalar;
        let decimal: Value = |x, magnitude, _| {
            Scalar::Decimal(quipu_spec::decimal::Decimal::new((x >> magnitude).into(), 2).unwrap())
        };
        let cases: [(ColumnType, Vec<Reduction>, Value); 3] = [
            (ColumnType::Int, vec![Count, Sum, Variance, Cov, Corr], |x, magnitude, _| Scalar::Int(x >> magnitude)),
            (ColumnType::Decimal(Some(2)), vec![Count, Sum], decimal),
            (ColumnType::Float, vec![Sum, Variance, Median, Top { rows: 2 }], |x, magnitude, less| {
                Scalar::Float(x as f64 / (1_u128 << (magnitude + less)) as f64)
            }),
        ];
        for (ty, reductions, value) in cases {
            let rows = |(magnitude, rows): &(u32, Vec<(i64, i64, u32)>)| {
                rows.iter().map(|(key, x, less)| (key % keys, value(*x, *magnitude, *less))).collect()
            };
            let blocks: Vec<Vec<(i64, Scalar)>> = blocks.iter().map(rows).collect();
            prop_assert!(partial_of(ty, &reductions, &blocks, true) == partial_of(ty, &reductions, &blocks, false));
        }
    }

    #[test]
    fn each_group_has_the_result_of_an_exact_ungrouped_reduction(
        rows in proptest::collection::vec((0..4_i64, any::<f64>(), any::<bool>()), 1..60),
        cut in 0..60_usize,
        ints in any::<bool>(),
    ) {
        let reductions = parse_reductions(REDUCTIONS).unwrap();
        let keys: Vec<i64> = rows.iter().map(|(key, ..)| *key).collect();
        let nulls: Vec<bool> = rows.iter().map(|(.., null)| *null).collect();
        let column = |range: std::ops::Range<usize>| {
            if ints {
                Column::Int(rows[range].iter().map(|(_, x, _)| (x.to_bits() >> 12) as i64).collect())
            } else {
                Column::Float(rows[range].iter().map(|(_, x, _)| *x).collect())
            }
        };
        let plan = plan(if ints { ColumnType::Int } else { ColumnType::Float }, &reductions);
        let mut whole = GroupReducers::new(plan.clone()).unwrap();
        push(&mut whole, &keys, &values(column(0..rows.len()), &nulls));
        // Reduce two parts in reverse order, and serialize each.
        let cut = cut.min(rows.len());
        let mut parts = [cut..rows.len(), 0..cut].map(|range| {
            let mut part = GroupReducers::new(plan.clone()).unwrap();
            push(&mut part, &keys[range.clone()], &values(column(range.clone()), &nulls[range]));
            GroupReducers::from_bytes(&part.to_bytes(Vec::new())).unwrap()
        }).into_iter();
        let mut merged = parts.next().unwrap();
        merged.append(&parts.next().unwrap()).unwrap();
        let text = whole.finish(u64::MAX).unwrap();
        prop_assert!(merged.finish(u64::MAX).unwrap() == text);
        let mut expected = String::new();
        let mut present = keys.clone();
        present.sort_unstable();
        present.dedup();
        for key in present {
            let mut alone = values(column(0..rows.len()), &nulls);
            for (state, _) in alone.states.iter_mut().zip(&keys).filter(|(_, other)| **other != key) {
                *state = RowState::Hole;
            }
            let mut set = ReducerSet::new(&reductions, &[], true).unwrap();
            set.push(&Block::default(), &alone).unwrap();
            let document = set.finish(0, 0).unwrap();
            expected.push_str(&format!("{{\"k\":{key},{}\n", &document["result"].to_string()[1..]));
        }
        // A float column has 0.0 where the document has 0.
        let read = |text: &str| -> Vec<Vec<String>> {
            let cell = |cell: &serde_json::Value| cell.as_f64().map_or(cell.to_string(), |x| x.to_string());
            let row = |line: &str| -> Vec<String> {
                serde_json::from_str::<serde_json::Map<_, _>>(line).unwrap().values().map(cell).collect()
            };
            text.lines().map(row).collect()
        };
        prop_assert_eq!(read(std::str::from_utf8(&text).unwrap()), read(&expected));
    }

    #[test]
    fn fast_encoding_of_short_keys_matches_the_general_encoding(
        text in "[\0a-z\u{e9}\u{10ffff}]{0,17}",
        int in any::<i64>(),
        shift in 0..64_u32,
        parts in proptest::collection::vec((0..2_usize, proptest::bool::weighted(0.2)), 1..4),
    ) {
        let columns = [Column::String([text].into_iter().collect()), Column::Int(vec![int >> shift])];
        let (mut bytes, mut short) = (Vec::new(), [(0, 0)]);
        for (column, is_null) in parts {
            let key = KeyColumn { column: &columns[column], nulls: Some(&[is_null]) };
            write_key(&mut bytes, &key, 0);
            append_short(&mut short, &key, &[0]);
        }
        prop_assert_eq!(short[0].1 > PREFIX_BYTES, bytes.len() > PREFIX_BYTES);
        prop_assert!(bytes.len() > PREFIX_BYTES || short[0] == (prefix(&bytes, bytes.len()), bytes.len()));
    }

    #[test]
    fn strings_are_encoded_and_decoded_as_if_byte_by_byte(text in "[\0a-z\u{e9}\u{10ffff}]{0,70}") {
        let mut bytes = vec![7];
        write_key(&mut bytes, &KeyColumn { column: &Column::String([&text].into_iter().collect()), nulls: None }, 0);
        prop_assert_eq!(&bytes, &Vec::from_iter([7].into_iter().chain(text.bytes().map(|byte| byte + 1)).chain([0])));
        prop_assert_eq!(read_key(&mut &bytes[1..], ColumnType::String), Some(Scalar::String(text)));
    }

    #[test]
    fn encoded_keys_sort_like_their_values(
        a in any::<f64>(),
        b in any::<f64>(),
        i in any::<i64>(),
        j in any::<i64>(),
        s in ".{0,4}",
        t in "[\0a]{0,3}",
    ) {
        let key = |column: Column| {
            let mut bytes = Vec::new();
            write_key(&mut bytes, &KeyColumn { column: &column, nulls: None }, 0);
            bytes
        };
        let (i, j) = (i >> (j & 63), j >> (i & 63));
        let floats = [a, b].map(|x| key(Column::Float(vec![x])));
        if !a.is_nan() && !b.is_nan() {
            prop_assert_eq!(Some(floats[0].cmp(&floats[1])), a.partial_cmp(&b));
        }
        prop_assert_eq!(key(Column::Int(vec![i])).cmp(&key(Column::Int(vec![j]))), i.cmp(&j));
        prop_assert_eq!(key(Column::String([&s].into_iter().collect())).cmp(&key(Column::String([&t].into_iter().collect()))), s.cmp(&t));
        let both = [key(Column::String([&t].into_iter().collect())), key(Column::Int(vec![i]))].concat();
        let types = [ColumnType::String, ColumnType::Int];
        let mut rest = &both[..];
        prop_assert_eq!(types.map(|ty| read_key(&mut rest, ty)), [Some(Scalar::String(t)), Some(Scalar::Int(i))]);
    }
}

#[test]
fn null_keys_form_a_group_but_dropped_rows_do_not() {
    let mut groups = GroupReducers::new(plan(ColumnType::Boolean, &[Reduction::Count, Reduction::Mean])).unwrap();
    let column = Column::Int(vec![7, 0, 7, 1]);
    let nulls = [false, true, false, false];
    let states = [RowState::Valid, RowState::Valid, RowState::Valid, RowState::Hole];
    let values = values(Column::Boolean(vec![true, true, false, true]), &[false; 4]);
    groups
        .push(&Block::default(), &[KeyColumn { column: &column, nulls: Some(&nulls) }], &[&values], &states, None)
        .unwrap();
    let text = String::from_utf8(groups.finish(u64::MAX).unwrap()).unwrap();
    assert_eq!(text, "{\"k\":7,\"count\":2,\"mean\":0.5}\n{\"k\":null,\"count\":1,\"mean\":1.0}\n");
}

#[test]
fn damaged_partials_are_refused() {
    let mut groups = GroupReducers::new(plan(
        ColumnType::Int,
        &parse_reductions(&format!("{REDUCTIONS},geomean,first,top(2)")).unwrap(),
    ))
    .unwrap();
    push(&mut groups, &[1, 2, 2], &values(Column::Int(vec![5, 6, -7]), &[false; 3]));
    let bytes = groups.to_bytes(Vec::new());
    for end in 0..bytes.len() {
        assert!(GroupReducers::from_bytes(&bytes[..end]).is_err(), "{end}");
    }
    for offset in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[offset] ^= 0xff;
        // Whatever is decoded must finish without a panic.
        if let Ok(groups) = GroupReducers::from_bytes(&damaged) {
            let _ = groups.finish(u64::MAX);
        }
    }
}

#[test]
fn stale_compaction_does_not_count_rows_twice() {
    let plan = plan(ColumnType::Int, &[Reduction::Count]);
    let mut part = GroupReducers::new(plan.clone()).unwrap();
    push(&mut part, &[1], &values(Column::Int(vec![1]), &[false]));
    let mut all = GroupReducers::new(plan).unwrap();
    (0..2).for_each(|_| all.append(&part).unwrap());
    let [first, stale] = [(); 2].map(|()| all.compacted(None).unwrap());
    (0..2).for_each(|_| all.append(&part).unwrap());
    for compacted in [first, stale] {
        all.adopt(compacted);
        assert_eq!((all.runs.len(), all.finish(u64::MAX).unwrap()), (3, b"{\"k\":1,\"count\":4}\n".to_vec()));
    }
}

#[test]
fn compacted_partials_hold_each_group_once() {
    let mut groups = GroupReducers::new(plan(ColumnType::Int, &[Reduction::Sum])).unwrap();
    let keys: Vec<i64> = (0..500).collect();
    push(&mut groups, &keys, &values(Column::Int(keys.clone()), &[false; 500]));
    let first = JobReducers::Groups(Box::new(groups)).to_bytes();
    for bytes in [[&[0xf3, 1, 0][..], &first].concat(), first] {
        let mut job = JobReducers::from_bytes(&bytes).unwrap();
        let compacted = job.groups().unwrap().compacted(None).unwrap();
        for (bytes_min, count) in [(1, 500), (usize::MAX, 1)] {
            let partials =
                compacted.partials(&job, bytes_min).map(|bytes| JobReducers::from_bytes(&bytes.unwrap()).unwrap());
            let mut partials: Vec<_> = partials.collect();
            assert_eq!(partials.len(), count);
            let mut merged = partials.remove(0);
            partials.into_iter().for_each(|partial| merged.append(partial).unwrap());
            assert_eq!(merged.to_bytes(), bytes);
        }
    }
}

#[test]
fn keys_are_found_after_the_hash_table_grows() {
    let mut plan = plan(ColumnType::Int, &[Reduction::Count]);
    plan.keys[0].1 = ColumnType::String;
    let mut groups = GroupReducers::new(plan).unwrap();
    let mut texts: Vec<String> = (0..600).map(|n| format!("{}{n}", "k".repeat(n % 24))).collect();
    let (column, values) = (Column::String(texts.iter().collect()), values(Column::Int(vec![1; 600]), &[false; 600]));
    for _ in 0..2 {
        let keys = [KeyColumn { column: &column, nulls: None }];
        groups.push(&Block::default(), &keys, &[&values], &values.states, None).unwrap();
    }
    texts.sort();
    let expected: String = texts.iter().map(|text| format!("{{\"k\":\"{text}\",\"count\":2}}\n")).collect();
    assert_eq!(String::from_utf8(groups.finish(u64::MAX).unwrap()).unwrap(), expected);
}

#[test]
fn blocks_of_short_and_long_keys_match_a_sorted_map() {
    let mut table = super::KeyTable::default();
    let mut model = std::collections::BTreeMap::new();
    for lengths in [1, 40, 40, 3, 9, 40, 1] {
        let column = Column::String((0..2_000).map(|n| format!("{n:04}{}", "é".repeat(n % lengths))).collect());
        let nulls = Vec::from_iter((0..2_000).map(|n| n > 1_990));
        let key = KeyColumn { column: &column, nulls: Some(&nulls) };
        for (row, group) in table.groups_of(&[key], &[RowState::Valid; 2_000]).into_iter().enumerate() {
            let mut bytes = Vec::new();
            write_key(&mut bytes, &key, row);
            assert_eq!(*model.entry(bytes).or_insert(group), group);
        }
    }
    assert!(table.sorted().map(|group| (table.key(group).to_vec(), group as u32)).eq(model));
}

/// Storage that keeps no run in memory. Its files are byte vectors, and a damaged one flips a bit on each read.
#[derive(Clone, Debug, Default)]
struct Files {
    bytes: Vec<u8>,
    is_damaged: bool,
}

impl RunStorage for Files {
    fn memory_bytes_max(&self) -> usize {
        0
    }

    fn create(&self) -> Result<Box<dyn RunFile>, ReduceError> {
        Ok(Box::new(self.clone()))
    }
}

impl RunFile for Files {
    fn append(&mut self, bytes: &[u8]) -> Result<(), ReduceError> {
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn read(&self, bytes: std::ops::Range<usize>) -> Result<Vec<u8>, ReduceError> {
        let mut bytes = self.bytes[bytes].to_vec();
        bytes.last_mut().into_iter().for_each(|last| *last ^= u8::from(self.is_damaged));
        Ok(bytes)
    }
}

/// Merges twelve partials with 50,000 groups in all, some with long keys. Each key is in several partials.
fn many_groups(format: RowFormat, mut after_each: impl FnMut(usize, &mut GroupReducers)) -> GroupReducers {
    let keys = vec![("k".into(), ColumnType::String)];
    let plan = GroupPlan { keys, format, groups_max: 50_000, ..plan(ColumnType::Float, &[Reduction::Sum]) };
    let mut all = GroupReducers::new(plan.clone()).unwrap();
    for number in 0..12 {
        let rows = || number * 12_000..(number + 1) * 12_000;
        let key = |key: usize| format!("{key}{}", "k".repeat(if key.is_multiple_of(999) { 9_000 } else { 0 }));
        let column = Column::String(rows().map(|row| key(row * 7_919 % 50_000)).collect());
        let values = values(Column::Float(rows().map(|row| (row as f64).sqrt()).collect()), &[false; 12_000]);
        let mut part = GroupReducers::new(plan.clone()).unwrap();
        part.push(&Block::default(), &[KeyColumn { column: &column, nulls: None }], &[&values], &values.states, None)
            .unwrap();
        all.append(&part).unwrap();
        after_each(number, &mut all);
    }
    all
}

#[test]
fn spilled_runs_match_runs_in_memory() {
    for format in [RowFormat::Csv, RowFormat::Parquet, RowFormat::Arrow] {
        let in_memory = many_groups(format, |_, _| {});
        let spilled = many_groups(format, |number, all| match number {
            2 | 7 | 8 => all.adopt(all.spilled(&Files::default()).unwrap()),
            5 => all.adopt(all.compacted(Some(&Files::default())).unwrap()),
            _ => {}
        });
        assert_eq!((spilled.files(), spilled.runs.len()), (3, 6));
        assert!(spilled.memory_bytes() < in_memory.memory_bytes() / 2);
        assert!(spilled.finish(u64::MAX).unwrap() == in_memory.finish(u64::MAX).unwrap(), "{format:?}");

        let compacted = spilled.compacted(Some(&Files::default())).unwrap();
        let mut again = JobReducers::Groups(Box::new(GroupReducers::new(spilled.plan().clone()).unwrap()));
        for partial in compacted.partials(&again, 100_000) {
            again.append(JobReducers::from_bytes(&partial.unwrap()).unwrap()).unwrap();
        }
        assert!(again.to_bytes() == JobReducers::Groups(Box::new(in_memory)).to_bytes());
    }
}

#[test]
fn damaged_spill_file_is_an_error() {
    let mut all = many_groups(RowFormat::Csv, |_, _| {});
    all.adopt(all.spilled(&Files { is_damaged: true, ..Files::default() }).unwrap());
    assert_eq!(all.finish(u64::MAX), Err(ReduceError::DAMAGED));
}

/// Returns the partial of `blocks` of keys and values, which are pushed in the given `order`. Mixed columns reach no
/// kernel, neither as keys nor as values.
fn partial_in_order(plan: &GroupPlan, blocks: &[Vec<[Scalar; 2]>], order: &[usize], is_typed: bool) -> GroupReducers {
    let mut groups = GroupReducers::new(plan.clone()).unwrap();
    for number in order.iter().copied().filter(|number| *number < blocks.len()) {
        let (rows, first_row) = (&blocks[number], number as u64 * quipu_spec::BLOCK_ROWS);
        let cells = |at: usize| rows.iter().map(move |row| row[at].clone());
        let typed = |at: usize| super::column_of_values([plan.keys[0].1, plan.columns[0]][at], &mut cells(at));
        let (columns, nulls) = (0..2).map(typed).unzip();
        let block = Block { first_row, len: rows.len(), columns, nulls, ..Block::default() };
        let column = |at: usize| if is_typed { block.columns[at].clone() } else { Column::Mixed(cells(at).collect()) };
        let nulls = Vec::from_iter(cells(1).map(|cell| cell == Scalar::Empty));
        let values = Values { first_row, ..values(column(1), &nulls) };
        let keys = [KeyColumn { column: &column(0), nulls: block.nulls[0].as_deref() }];
        groups.push(&block, &keys, &[&values], &vec![RowState::Valid; rows.len()], None).unwrap();
    }
    groups
}

fn assert_kernels_match_rows(ty: ColumnType, reductions: &str, blocks: &[Vec<[Scalar; 2]>], order: &[usize]) {
    let inputs = vec!["k".into(), "x".into()];
    let plan = GroupPlan { inputs, groups_max: u64::MAX, ..plan(ty, &parse_reductions(reductions).unwrap()) };
    let [typed, mixed] = [true, false].map(|is_typed| partial_in_order(&plan, blocks, order, is_typed));
    let expected = mixed.to_bytes(Vec::new());
    assert!(typed.to_bytes(Vec::new()) == expected, "{ty:?}");
    let mut merged = GroupReducers::new(plan.clone()).unwrap();
    order.chunks(2).for_each(|shard| merged.append(&partial_in_order(&plan, blocks, shard, true)).unwrap());
    assert!(merged.to_bytes(Vec::new()) == expected, "{ty:?}, merged");
}

proptest! {
    #[test]
    fn kernels_match_row_by_row_aggregation_with_nulls_and_ties(
        keys in proptest::sample::select(vec![2, 40]),
        blocks in proptest::collection::vec(
            proptest::collection::vec((proptest::option::of(0..40_i64), proptest::option::of(0..8_usize)), 1..80),
            1..5,
        ),
        order in proptest::sample::select(vec![[0, 1, 2, 3], [1, 2, 0, 3]]),
    ) {
        const INTS: [i64; 8] = [i64::MIN, i64::MAX, 0, -1, 1, 300, 1 << 40, 7];
        const FLOATS: [f64; 8] = [f64::NAN, f64::NEG_INFINITY, 0.0, -0.0, 0.1, -2.5, 1e-30, 7.0];
        for ty in [ColumnType::Int, ColumnType::Float, ColumnType::Decimal(Some(2))] {
            let value = |at: usize| match ty {
                ColumnType::Int => Scalar::Int(INTS[at]),
                ColumnType::Float => Scalar::Float(FLOATS[at]),
                _ => Scalar::Decimal(quipu_spec::decimal::Decimal::new(INTS[at].into(), 2).unwrap()),
            };
            let row = |(key, at): &(Option<i64>, Option<usize>)| {
                [key.map(|key| Scalar::Int(1_000_000_000 + key % keys)), at.map(value)].map(|x| x.unwrap_or(Scalar::Empty))
            };
            let blocks = Vec::from_iter(blocks.iter().map(|rows| rows.iter().map(row).collect()));
            assert_kernels_match_rows(ty, "count,sum,min,max,stddev,median,distinct,top(3),bottom(2)", &blocks, &order);
            assert_kernels_match_rows(ty, "top(3),bottom(2)", &blocks, &order);
        }
    }
}

/// Returns `count` full blocks of the int keys and values that `row` gives for each row number.
fn int_blocks(count: i64, row: impl Fn(i64) -> [i64; 2]) -> Vec<Vec<[Scalar; 2]>> {
    (0..count).map(|block| (0..4096).map(|at| row(block * 4096 + at).map(Scalar::Int)).collect()).collect()
}

#[test]
fn kernels_match_row_by_row_aggregation_beyond_the_exact_limits() {
    // Ascending values displace a row of `top` each, and group 0 needs both sketches.
    let blocks = int_blocks(26, |row| [(row % 50 == 0).into(), row]);
    assert_kernels_match_rows(ColumnType::Int, "median,distinct,top(2)", &blocks, &Vec::from_iter(0..26));
}

#[test]
fn kernels_match_row_by_row_aggregation_across_float_batches() {
    // Later batches have more groups, and some values are too small for the running totals.
    let mut blocks = int_blocks(18, |row| [row * 7_919 % (20 + row / 1_000), 0]);
    for (row, [_, value]) in blocks.iter_mut().flatten().enumerate() {
        *value = Scalar::Float((row as f64).sin() * if row.is_multiple_of(1_500) { 1e-20 } else { 1.0 });
    }
    assert_kernels_match_rows(ColumnType::Float, "sum,median", &blocks, &Vec::from_iter(0..18));
}

#[test]
fn shuffled_keys_are_found_after_their_range_grows() {
    let blocks = int_blocks(6, |row| [row * 7_919 % if row < 8_192 { 5_000 } else { 500_000 }, row]);
    assert_kernels_match_rows(ColumnType::Int, "sum", &blocks, &Vec::from_iter(0..6));
}

#[test]
fn distinct_counts_repeated_values_once() {
    let blocks = int_blocks(4, |row| [row % 2, row / 2 % if row % 2 == 0 { 11 } else { 3_001 }]);
    let groups = partial_in_order(&plan(ColumnType::Int, &[Reduction::Distinct]), &blocks, &[0, 1, 2, 3], true);
    assert_eq!(groups.finish(u64::MAX).unwrap(), b"{\"k\":0,\"distinct\":11}\n{\"k\":1,\"distinct\":3001}\n");
}

#[test]
fn runs_are_merged_early_only_if_they_shrink() {
    for (keys, reduction, is_due) in
        [(100, Reduction::Sum, true), (100, Reduction::Median, false), (1 << 20, Reduction::Sum, false)]
    {
        let plan = GroupPlan { groups_max: u64::MAX, ..plan(ColumnType::Int, &[reduction]) };
        let blocks = int_blocks(4, |row| [row * 7_919 % keys, row]);
        let mut all = GroupReducers::new(plan.clone()).unwrap();
        for number in 0..4 {
            all.merge_at_bytes = all.run_bytes();
            all.append(&partial_in_order(&plan, &blocks, &[number], true)).unwrap();
        }
        assert_eq!(all.is_compaction_due(), is_due, "{keys} keys");
    }
}

proptest! {
    #[test]
    fn totals_of_float_products_match_row_by_row_sums(
        top in proptest::sample::select(vec![26, 1_030, 2_044_u64]),
        blocks in proptest::collection::vec(proptest::collection::vec((any::<u64>(), 0..150_usize), 1..90), 1..4),
    ) {
        use Reduction::{Corr, Cov, Variance};
        let row = |&(bits, kind): &(u64, usize)| {
            let float = |field: u64| f64::from_bits(bits & !(0x7ff << 52) | field << 52);
            let rare = [0.0, -0.0, float(0), float(top + 2), float(top + 3), float(top - 21), f64::INFINITY];
            ((bits % 5) as i64, Scalar::Float(rare.get(kind).copied().unwrap_or(float(top - bits % 21))))
        };
        let blocks = Vec::from_iter(blocks.iter().map(|rows| rows.iter().map(row).collect()));
        let partial = |is_typed| partial_of(ColumnType::Float, &[Variance, Cov, Corr], &blocks, is_typed);
        prop_assert!(partial(true) == partial(false));
    }
}

#[test]
fn totals_of_float_products_do_not_overflow() {
    // The first row sets the window. The others are at its top, and the low halves of their squares are nearly 2^62.
    let mut groups = GroupReducers::new(plan(ColumnType::Float, &[Reduction::Variance])).unwrap();
    push(&mut groups, &[0], &values(Column::Float(vec![1.0]), &[false]));
    let block = values(Column::Float(vec![8.0_f64.next_down(); 4_096]), &[false; 4_096]);
    (0..520).for_each(|_| push(&mut groups, &[1; 4_096], &block));
    assert!(groups.finish(u64::MAX).unwrap().ends_with(b"{\"k\":1,\"variance\":0.0}\n"));
}

#[test]
fn outliers_among_many_groups_match_row_by_row_sums() {
    use Reduction::{Corr, Sum, Variance};
    // With the shorter period, the outliers become too many in a later block.
    for period in [401, 61] {
        let row = |n: i64| (n % 499, Scalar::Float((n % 13 + 1) as f64 / if n % period == 5 { 3e40 } else { 3.0 }));
        let blocks = Vec::from_iter((0..6).map(|block| (500 * block..500 * (block + 1)).map(row).collect()));
        let partial = |is_typed| partial_of(ColumnType::Float, &[Sum, Variance, Corr], &blocks, is_typed);
        assert!(partial(true) == partial(false), "{period}");
    }
}

#[test]
fn totals_of_floats_do_not_overflow() {
    for count in [1, 4_096] {
        let plan = GroupPlan { groups_max: 5_000, ..plan(ColumnType::Float, &[Reduction::Mean]) };
        let mut groups = GroupReducers::new(plan).unwrap();
        // The first row sets the unit, and the others are the largest that it can represent.
        push(&mut groups, &[-1], &values(Column::Float(vec![1.0]), &[false]));
        let keys = Vec::from_iter((0..4_096).map(|row| row % count));
        let block = values(Column::Float(vec![-511.5; 4_096]), &[false; 4_096]);
        (0..1_100).for_each(|_| push(&mut groups, &keys, &block));
        let rows = String::from_utf8(groups.finish(u64::MAX).unwrap()).unwrap();
        assert_eq!(rows.matches(":-511.5}").count(), count as usize);
    }
}

#[test]
fn keys_with_colliding_hashes_stay_apart() {
    // About 19 pairs of these keys have the same 32-bit hash.
    let keys = Vec::from_iter((0..400_000_i64).map(|key| key.wrapping_mul(0x5851_f42d_4c95_7f2d)));
    let mut table = super::KeyTable::default();
    for _ in 0..2 {
        let groups = keys.chunks(4_000).flat_map(|keys| {
            let column = Column::Int(keys.to_vec());
            table.groups_of(&[KeyColumn { column: &column, nulls: None }], &[RowState::Valid; 4_000])
        });
        assert!(groups.eq(0..400_000));
    }
}

#[test]
fn dictionary_encoded_keys_have_one_group_for_each_encoding() {
    const FLOATS: [f64; 5] = [0.0, -0.0, f64::NAN, -f64::NAN, 5e-324];
    // The values in each block. They grow, shrink to a small range of ints, and finally exceed the dictionary.
    let counts = [3, 3, 9, 700, 1, 700, 2_000, 9].into_iter().chain([1 << 30; 6]).chain([9]);
    for (is_float, others) in [(true, 1), (false, 1), (true, 3), (false, 3), (false, 2_000)] {
        let (mut table, mut known) = (super::KeyTable::default(), std::collections::HashMap::new());
        for (block, count) in (0_i64..).zip(counts.clone()) {
            let rows = 4_000 * block..4_000 * (block + 1);
            let numbers = rows.clone().map(|row| row * 7_919 % count);
            let float = |number: i64| FLOATS.get(number as usize).copied().unwrap_or(number as f64 / 3.0);
            let first = if is_float {
                Column::Float(numbers.map(float).collect())
            } else {
                Column::Int(numbers.map(|number| number << 30).collect())
            };
            let second = Column::Int(rows.clone().map(|row| row / 7 % others).collect());
            let nulls = Vec::from_iter(rows.clone().map(|row| row % 11 == 0));
            let states = Vec::from_iter(rows.map(|row| if row % 13 == 0 { RowState::Hole } else { RowState::Valid }));
            let keys = [KeyColumn { column: &first, nulls: Some(&nulls) }, KeyColumn { column: &second, nulls: None }];
            let groups = table.groups_of(&keys, &states);
            for row in (0..states.len()).filter(|row| states[*row] == RowState::Valid) {
                let mut key = Vec::new();
                keys.iter().for_each(|column| write_key(&mut key, column, row));
                assert_eq!(table.key(groups[row] as usize), key);
                assert_eq!(*known.entry(key).or_insert(groups[row]), groups[row]);
            }
            assert_eq!(table.len(), known.len());
        }
    }
}

#[test]
fn error_is_that_of_the_first_group_that_fails() {
    let mut plan =
        GroupPlan { columns: vec![ColumnType::Int; 2], ..plan(ColumnType::Int, &[const { Reduction::Sum }; 2]) };
    plan.results[1].column = 1;
    let mut groups = GroupReducers::new(plan).unwrap();
    let columns = [[0, 0, i64::MAX, 1], [i64::MAX, 2, 0, 0]].map(|ints| values(Column::Int(ints.into()), &[false; 4]));
    let keys = [KeyColumn { column: &Column::Int(vec![0, 0, 1, 1]), nulls: None }];
    groups.push(&Block::default(), &keys, &columns.each_ref(), &[RowState::Valid; 4], None).unwrap();
    let message = groups.finish(u64::MAX).unwrap_err().to_string();
    assert!(message.starts_with("sum of the group 0: the sum is 9223372036854775809,"), "{message}");
}

#[test]
fn wide_groups_continue_only_if_the_budget_can_grow() {
    let columns = vec![ColumnType::Float; 2];
    let plan = GroupPlan { columns, groups_max: 1 << 20, ..plan(ColumnType::Float, &[Reduction::Corr]) };
    let (mut groups, block) =
        (GroupReducers::new(plan).unwrap(), values(Column::Float(vec![1.0; 4_096]), &[false; 4_096]));
    let mut keys = 0..;
    while !groups.is_full() {
        let key = KeyColumn { column: &Column::Int(keys.by_ref().take(4_096).collect()), nulls: None };
        groups.push(&Block::default(), &[key], &[&block; 2], &block.states, None).unwrap();
    }
    for (bytes_max, continues) in [(0, false), (1 << 30, true)] {
        let memory = RunMemory::growing(ByteBudget::new("memory", 256 << 20), BudgetGrowth { slots: 2, bytes_max });
        assert_eq!(groups.may_continue(&memory), continues);
    }
}

#[test]
fn runs_and_changing_dictionaries_match_a_sorted_map() {
    const ROWS: usize = 1_500;
    let words = ["", "é", "cash", "a string beyond the prefix", "cash", "app"];
    for chosen in [&[0][..], &[1], &[0, 1], &[1, 2], &[2, 0]] {
        let mut table = super::KeyTable::default();
        let mut model = std::collections::BTreeMap::new();
        let shapes = [(100, 40), (1, 0), (1, 0), (700, 0), (ROWS, 40), (50, 62), (1, 40), (1, 1), (1, 0)];
        for (block, (run, shift)) in shapes.into_iter().enumerate() {
            let coded = |len: usize| {
                let dictionary = std::sync::Arc::new(words.iter().cycle().skip(block * len).take(len).collect());
                Column::String(Texts::Coded { dictionary, codes: (0..ROWS).map(|n| (n % 23 % len) as u32).collect() })
            };
            let ints = Column::Int((0..ROWS).map(|n| ((n / run % 3) as i64 - 1) << shift).collect());
            let columns = [ints, coded(5), coded(2 + block % 3)];
            let nulls = [7, 11, 13].map(|step| Vec::from_iter((0..ROWS).map(|n| n % step == block)));
            let key = |at: &usize| KeyColumn { column: &columns[*at], nulls: (block % 4 > 0).then_some(&nulls[*at]) };
            let keys = Vec::from_iter(chosen.iter().map(key));
            let states = Vec::from_iter((0..ROWS).map(|n| if n % 17 == 0 { RowState::Hole } else { RowState::Valid }));
            for (row, group) in table.groups_of(&keys, &states).into_iter().enumerate() {
                let mut bytes = Vec::new();
                keys.iter().for_each(|key| write_key(&mut bytes, key, row));
                let is_hole = states[row] == RowState::Hole;
                assert_eq!(group, if is_hole { u32::MAX } else { *model.entry(bytes).or_insert(group) });
            }
        }
        assert!(table.sorted().map(|group| (table.key(group).to_vec(), group as u32)).eq(model));
    }
}

#[test]
fn keys_with_large_changing_dictionaries_match_a_map() {
    const ROWS: usize = 2_000;
    // With `shift`, each dictionary has new strings, until they exceed the limit on their number or on their size.
    for (len, shift, width, gap) in [(300, 0, 1, 1), (300, 0, 1, 5_000), (3_000, 1_500, 1, 1), (300, 100, 2_000, 7)] {
        let (mut table, mut model) = (super::KeyTable::default(), std::collections::HashMap::new());
        for file in 0..16 {
            // The last entry repeats the first.
            let word = |entry: usize| format!("{:width$}", (entry * 7 + file) % (len - 1) + file * shift);
            let dictionary = std::sync::Arc::new((0..len).map(word).collect());
            for block in 0..2 {
                let codes = (0..ROWS).map(|row| ((row * 31 + block) % len) as u32).collect();
                let mut texts = Texts::Coded { dictionary: std::sync::Arc::clone(&dictionary), codes };
                if file == 5 {
                    texts.plain();
                }
                let ints = Column::Int((0..ROWS as i64).map(|row| row % 3 * gap).collect());
                let nulls = Vec::from_iter((0..ROWS).map(|row| row % 11 == file));
                let columns = [Column::String(texts), ints];
                let keys = columns.each_ref().map(|column| KeyColumn { column, nulls: Some(&nulls) });
                for (row, group) in table.groups_of(&keys, &[RowState::Valid; ROWS]).into_iter().enumerate() {
                    let mut key = Vec::new();
                    keys.iter().for_each(|column| write_key(&mut key, column, row));
                    assert_eq!(table.key(group as usize), key);
                    assert_eq!(*model.entry(key).or_insert(group), group);
                }
            }
        }
        assert_eq!(table.len(), model.len());
    }
}

#[test]
fn merged_long_keys_match_a_sorted_map() {
    let mut plan = GroupPlan { groups_max: u64::MAX, ..plan(ColumnType::Int, &[Reduction::Count]) };
    plan.keys[0].1 = ColumnType::String;
    let mut all = GroupReducers::new(plan.clone()).unwrap();
    let mut model = std::collections::BTreeMap::new();
    let values = values(Column::Int(vec![1; 7_000]), &[false; 7_000]);
    for step in 1..4 {
        let text = |n: usize| format!("{}{n}{}", "é".repeat(n % 11), "/index.html".repeat(n % 2));
        let texts: Texts = (0..7_000).map(|n| text(n * step)).collect();
        texts.iter().for_each(|text| *model.entry(text.to_owned()).or_insert(0) += 1);
        let mut part = GroupReducers::new(plan.clone()).unwrap();
        let keys = [KeyColumn { column: &Column::String(texts), nulls: None }];
        part.push(&Block::default(), &keys, &[&values], &values.states, None).unwrap();
        all.append(&part).unwrap();
    }
    let expected: String =
        model.iter().map(|(text, count)| format!("{{\"k\":\"{text}\",\"count\":{count}}}\n")).collect();
    assert!(all.finish(u64::MAX).unwrap() == expected.as_bytes());
}

/// Returns the groups of 3,000 rows of nullable strings, some of which have lengths of two or three varint bytes.
fn text_groups(reductions: &str) -> GroupReducers {
    let mut plan = plan(ColumnType::String, &parse_reductions(reductions).unwrap());
    plan.keys[0].1 = ColumnType::String;
    let text = |n: usize| match n {
        _ if n % 400 == 9 => Scalar::Empty,
        7 => Scalar::String("x".repeat(20_000)),
        _ => Scalar::String(["a", "é", "\"", "\0", "z", "b", "c"][n % 7].repeat(n % 131)),
    };
    let rows = Vec::from_iter((0..3_000).map(|row| [row * 7_919 % 800, row].map(text)));
    partial_in_order(&plan, &[rows], &[0], true)
}

#[test]
fn scattered_entries_match_entries_written_in_key_order() {
    for reductions in ["count", "min", "last", "first,max", "count,max"] {
        let groups = text_groups(reductions);
        let (mut run, mut expected) = (vec![7], vec![7]);
        groups.write_table(&mut run);
        for group in groups.table.sorted() {
            let mut states = Vec::new();
            groups.states.write(group, &mut states);
            super::write_entry(&mut expected, groups.table.key(group), &states);
        }
        assert!(run == expected, "{reductions}");
    }
}

#[test]
fn result_columns_match_the_scalar_results() {
    let times = |ty: ColumnType, time: fn(i64) -> Scalar| {
        let plan = GroupPlan { keys: vec![("k".into(), ty)], ..plan(ty, &parse_reductions("min,max,last").unwrap()) };
        let value = |n: i64| if n % 10 == 3 { Scalar::Empty } else { time(n * 99 - 2_000) };
        partial_in_order(&plan, &[(0..200).map(|row| [row % 50, row + 1].map(value)).collect()], &[0], true)
    };
    let (dates, timestamps) = (times(ColumnType::Date, Scalar::Date), times(ColumnType::Timestamp, Scalar::Timestamp));
    for groups in [text_groups("min,max,last"), dates, timestamps] {
        let mut order = groups.table.sorted();
        let mut compare = |block: Block| {
            for (row, group) in (0..block.len).zip(&mut order) {
                let cell = |column| Scalar::from(input_cell(&block, column, row));
                assert_eq!(Some(cell(0)), read_key(&mut groups.table.key(group), groups.plan.keys[0].1));
                for at in 0..3 {
                    assert!(
                        matches!(groups.states.result(group, at), Ok(AggregateResult::Scalar(x)) if x == cell(at + 1))
                    );
                }
            }
            Ok(())
        };
        groups.for_each_block(u64::MAX, &mut compare).unwrap();
        assert_eq!(order.next(), None);
    }
}

#[test]
fn character_split_between_two_keys_is_refused() {
    let (mut run, plan) = (Vec::new(), text_groups("count").plan);
    super::write_entry(&mut run, &[b'a', 0xc4, 0], &[1]);
    super::write_entry(&mut run, &[0xaa, 0], &[1]);
    let groups = GroupReducers::from_runs(plan, vec![super::SortedRun::new(run.into()).unwrap()]);
    assert_eq!(groups.finish(u64::MAX), Err(ReduceError::DAMAGED));
}

proptest! {
    #[test]
    fn ranked_rows_match_serde_json(text in proptest::option::of("(?s).{0,9}"), name in ".{0,4}", int in any::<i64>()) {
        for (ty, value) in [
            (ColumnType::Int, Scalar::Int(int)),
            (ColumnType::Float, Scalar::Float(int as f64 / (int % 4) as f64)),
            (ColumnType::Date, Scalar::Date(int % 50_000)),
            (ColumnType::Decimal(Some(2)), Scalar::Decimal(quipu_spec::decimal::Decimal::new(int.into(), 2).unwrap())),
        ] {
            let (keys, inputs) = (vec![("k".into(), ColumnType::String)], vec![name.clone(), "price".into()]);
            let plan = GroupPlan { keys, inputs, ..plan(ty, &[Reduction::Top { rows: 2 }]) };
            let row = [text.clone().map_or(Scalar::Empty, Scalar::String), value];
            let line = partial_in_order(&plan, &[vec![row.clone(); 3]], &[0], true).finish(u64::MAX).unwrap();
            let cells = row.map(Into::into);
            let rows = [0, 1].map(|at| row_json(cell_json(&cells[1]), at, &plan.inputs, &cells));
            let line: serde_json::Value = serde_json::from_slice(&line).unwrap();
            prop_assert_eq!(&line[&plan.results[0].name], &serde_json::to_string(&rows).unwrap());
        }
    }
}
