"""Values and types that pyarrow alone would change or refuse."""

from datetime import date, datetime, time, timedelta, timezone

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
import quipu

pytestmark = pytest.mark.filterwarnings("ignore::quipu.QuipuWarning")

VIEW = pa.string_view()
TEXTS = ["a", None, "x" * 20, "", "b", "c"]
LISTS = [["a", "b"], ["c", None], None, ["x" * 20, ""], ["d", "e"], ["f", "g"]]


def sliced(array):
    return pa.chunked_array([array[1:]])


def dictionaries(*chunks):
    return pa.chunked_array([pa.DictionaryArray.from_arrays(np.arange(len(own), dtype="i1"), own) for own in chunks])


def converted(values):
    return quipu.map({"v": values}, set={"z": "1"})["v"]


COPIED = {
    "view": sliced(pa.array(TEXTS, VIEW)),
    "list": sliced(pa.array(LISTS, pa.list_(VIEW))),
    "empty lists": sliced(pa.array([[]] * 6, pa.list_(VIEW))),
    "fixed list": sliced(pa.array(LISTS, pa.list_(VIEW, 2))),
    "polars": pa.chunked_array(pl.Series([own and [{"a": own, "b": 1}] for own in LISTS])),
    "struct": sliced(pa.array([own and {"a": own[1]} for own in LISTS], pa.struct({"a": pa.binary_view()}))),
    "map": sliced(pa.array([own and [tuple(own)] for own in LISTS], pa.map_(VIEW, VIEW))),
    "union": pa.chunked_array(
        [pa.UnionArray.from_sparse(pa.array([0, 1] * 3, "int8"), [pa.array(TEXTS, VIEW), pa.array(range(6))])]
    ),
    "extension": sliced(pa.opaque(pa.list_(VIEW), "a", "b").wrap_array(pa.array(LISTS, pa.list_(VIEW)))),
    "period": sliced(pa.array(pd.period_range("2020", periods=6, freq="D"))),
    "runs": sliced(pa.RunEndEncodedArray.from_arrays([2, 3, 6], ["b", None, "a"])),
    "long runs": sliced(pa.RunEndEncodedArray.from_arrays(pa.array([9, 17_000], "int16"), ["b", "a"])),
    "null in dictionaries": dictionaries(["a", None], ["b", None, "c"]),
    "full dictionaries": dictionaries(*([f"{letter}{i}" for i in range(100)] for letter in "ab")),
}


@pytest.mark.parametrize("name", COPIED)
@pytest.mark.parametrize("copies", [1, 2])
@pytest.mark.parametrize("job", [{"where": "i > 1"}, {"where": "i < 0"}, {"sort": "i"}], ids=str)
@pytest.mark.parametrize("is_pandas", [False, True])
def test_rows_of_any_type_are_taken(name, copies, job, is_pandas):
    column = pa.chunked_array(COPIED[name].chunks * copies)
    keys = np.random.default_rng(0).permutation(len(column))
    if is_pandas:
        result = quipu.map(pd.DataFrame({"v": pd.arrays.ArrowExtensionArray(column), "i": keys}), **job)
        taken = result["v"].array.__arrow_array__()
    else:
        result = quipu.map(pa.table({"v": column, "i": keys}), **job)
        taken = pa.table(quipu.Table(result))["v"]
    taken.validate(full=True)
    values = dict(zip(keys, column.to_pylist(), strict=True))
    assert len(taken) == {"i > 1": len(column) - 2, "i < 0": 0, None: len(column)}[job.get("where")]
    assert taken.type == column.type
    assert taken.to_pylist() == [values[key] for key in np.asarray(result["i"])]


@pytest.mark.parametrize(("preserve", "labels"), [(None, [0, 1, 2]), (True, [2021, 2022, 2020])])
def test_sorted_rows_get_no_labels_of_other_rows(preserve, labels):
    frame = pd.DataFrame({"v": [3, 1, 2]}, pd.RangeIndex(2020, 2023, name="year"), dtype="Int8")
    result = quipu.map(pa.Table.from_pandas(frame, preserve_index=preserve), sort="v").to_pandas()
    assert result.index.tolist() == labels
    assert result["v"].dtype == "Int8"


@pytest.mark.parametrize("scalar", [pd.Timestamp, pd.Timedelta, lambda own: pd.Timestamp(own, tz="Asia/Tokyo")])
@pytest.mark.parametrize("column", [list, lambda own: pd.Series(own, dtype=object)])
def test_nanoseconds_of_objects_distinguish_rows(scalar, column):
    result = quipu.map({"v": column([scalar(1), None, scalar(0)]), "i": range(3)}, sort="v", unique="v")
    assert result["i"].to_pylist() == [2, 0, 1]


@pytest.mark.parametrize(
    "values",
    [
        [pd.Timestamp(1), datetime(2020, 1, 1), pd.Timestamp("2020").as_unit("s")],
        [pd.Timestamp(0), datetime.max],
        [np.float16(1.5), None, 2],
        [time(1), None],
        [pd.Timedelta(np.timedelta64(5, "s")), timedelta(1)],
        [None, {"a": [None, pd.Timestamp(1)], "b": 1}, {"a": None, "b": 2}],
    ],
)
def test_objects_keep_their_values(values):
    assert converted(values).to_pylist() == values


@pytest.mark.parametrize("dtype", ["S", "U", ">U"])
@pytest.mark.parametrize("mask", [False, [0, 0, 0, 1]])
def test_numpy_strings_keep_nul(dtype, mask):
    values = np.array(["a\0b", "a", "\0c", "d"], dtype)
    values = (np.ma.array(values, mask=mask) if mask else values)[::-1]
    assert converted(values).to_pylist() == values.tolist()


def test_wide_characters_do_not_hide_nul():
    assert converted(np.array(["é", "a\0b"])).to_pylist() == ["é", "a\0b"]


@pytest.mark.parametrize(
    "values", [np.ma.array(np.array(["NaT", 1], "M8[s]")), pd.Series([np.float32("nan"), 1.5], dtype=object)]
)
def test_missing_values_are_null(values):
    assert converted(values).is_null().to_pylist() == [True, False]


def test_categorical_keeps_its_zone():
    assert converted(pd.Categorical([pd.Timestamp(0, tz="Asia/Tokyo")])).type.value_type.tz == "Asia/Tokyo"


@pytest.mark.parametrize(
    "values",
    [
        [timedelta(1), 5],
        [time(1), 5],
        [time(1, tzinfo=timezone(timedelta(hours=9)))],
        [[date(2020, 1, 1), datetime(2020, 1, 1, 5)]],
        pd.Categorical.from_codes([0, 1], pd.Index([date(2020, 1, 1), datetime(2020, 1, 1, 5)], dtype=object)),
        [pd.Timestamp(1), datetime.max],
        [pd.Timedelta(1), timedelta(200_000)],
        [pd.Timestamp(np.datetime64("12000-01-01", "s"))],
        pl.Series([object()]),
    ],
)
def test_lossy_conversion_is_refused(values):
    with pytest.raises(quipu.InputError, match="v cannot be read"):
        converted(values)


def test_keys_with_one_name_are_refused():
    with pytest.raises(quipu.InputError, match="2 columns named '1'"):
        quipu.map({1: [1], "1": [2]}, set={"z": "0"})


def test_large_ints_beside_nulls_reach_pandas():
    large = 2**62 + 1
    table = {"u": pa.array([large, None], "uint64"), "l": [[large], [None]], "s": [{"a": large}, {"a": None}]}
    frame = quipu.map(table, set={"z": "1"}).to_pandas()
    assert [int(own) for own in (frame["u"][0], frame["l"][0][0], frame["s"][0]["a"])] == [large] * 3
