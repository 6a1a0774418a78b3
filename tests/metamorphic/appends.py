"""Datasets whose batches differ in the type, the notation and the source format of one column."""

import csv
import io
import json
from dataclasses import dataclass
from datetime import UTC, date, datetime, time
from decimal import Decimal
from random import Random

import pyarrow as pa
import pyarrow.parquet as pq

from .commands import Command
from .running import EXIT_DATA, EXIT_ROW_FAILED, EXIT_USAGE, Trial, require

# The number of rows from which types are inferred.
SAMPLED_ROWS = 10_000
COMMA = ("--decimal=,", "--delimiter=,")
DAYS = [date(2025, 1, 31), date(2025, 2, 1), date(2025, 1, 2)]
TIMES = [datetime(2025, 1, 31, 10, 30, tzinfo=UTC), datetime(2025, 2, 1, tzinfo=UTC)]


@dataclass(frozen=True)
class Kind:
    """The values of a column by their CSV cells, and the options with which these are unambiguous."""

    type: str
    cells: dict[str, object]
    options: tuple[str, ...] = ()
    # The type in a Parquet source. Without one, the source is CSV.
    stored: pa.DataType | None = None
    is_inferred: bool = True


def decimals(*cells: str) -> dict[str, object]:
    return {cell: Decimal(cell) for cell in cells}


NUMBERS = [
    Kind("int", {"3": 3, "-12": -12, "1125": 1125}, stored=pa.int64()),
    Kind("int", {"1.125": 1125, "2.000.000": 2_000_000, "3": 3}, COMMA),
    Kind("float", {"1.125": 1.125, "0.5": 0.5, "3.0": 3.0}, stored=pa.float64()),
    Kind("float", {"1.000,5": 1000.5, "1,125": 1.125, "1000,5": 1000.5}, COMMA),
    Kind("float", {"1,000.5": 1000.5, "2,000.25": 2000.25}, ("--thousands=,", "--delimiter=,")),
    Kind("float", {"3": 3.0, "4": 4.0}, is_inferred=False),
    Kind("decimal(3)", decimals("1.125", "0.500", "3.000"), stored=pa.decimal128(9, 3), is_inferred=False),
    Kind("decimal", decimals("1.10", "12345678901234567.891", "3"), is_inferred=False),
    Kind("decimal", {"1.125": Decimal(1125), "0,25": Decimal("0.25")}, COMMA, is_inferred=False),
]
MOMENTS = [
    Kind("date", {day.isoformat(): day for day in DAYS}, stored=pa.date32()),
    Kind("date", {f"{day:%d/%m/%Y}": day for day in DAYS}, ("--date-order=dmy",)),
    Kind("date", {f"{day:%d.%m.%Y}": day for day in DAYS}, ("--date-order=dmy",)),
    Kind("date", {f"{day:%m/%d/%Y}": day for day in DAYS}, ("--date-order=mdy",)),
    Kind("timestamp", {at.isoformat(): at for at in TIMES}, stored=pa.timestamp("us", "UTC")),
    Kind("timestamp", {f"{at:%Y-%m-%d %H:%M:%S}": at for at in TIMES}),
]
OTHERS = [
    Kind("boolean", {"true": True, "False": False}, stored=pa.bool_()),
    Kind("string", {"north": "north", "a b": "a b"}, stored=pa.string()),
    Kind("string", {"007": "007", "010": "010"}, stored=pa.string()),
    Kind("string", {"3": "3", "1.10": "1.10", "true": "true"}, stored=pa.string(), is_inferred=False),
]
ALL = NUMBERS + MOMENTS + OTHERS
REFUSED = (EXIT_ROW_FAILED, EXIT_USAGE, EXIT_DATA)
# Parts of the warnings that announce another type.
DOUBTS = ["readers may get strings", "so it is read as float"]
LAYOUTS = [f"-O {name}{keys}" for name in ("csv", "ndjson", "parquet") for keys in ("", " --partition-by=v")]


def batch(rng: Random, kind: Kind, first_id: int) -> tuple[Command, dict[int, object]]:
    """Returns the source and the reading options of a batch, and its values by id."""
    nulls = rng.choice([0, 0, 1, SAMPLED_ROWS + 1])
    cells = [""] * nulls + rng.sample(list(kind.cells), rng.randint(0 if nulls else 1, len(kind.cells)))
    values = {first_id + n: kind.cells.get(cell) for n, cell in enumerate(cells)}
    source = rng.choice(["csv", "ndjson", "parquet"]) if kind.stored else "csv"
    if source == "parquet":
        out = io.BytesIO()
        pq.write_table(pa.table({"id": list(values), "v": pa.array(values.values(), kind.stored)}), out)
        return Command(["map", "in.parquet"], {"in.parquet": out.getvalue()}), values
    text = io.StringIO()
    if source == "csv":
        csv.writer(text, lineterminator="\n").writerows([("id", "v"), *zip(values, cells, strict=True)])
    else:
        text.writelines(json.dumps({"id": n, "v": value}, default=str) + "\n" for n, value in values.items())
    types = [f"--types=v={kind.type}"] * (not kind.is_inferred or rng.random() < 0.3)
    return Command(["map", f"in.{source}", *kind.options, *types], {f"in.{source}": text.getvalue().encode()}), values


def keeps_type(kind: Kind, layout: str, dataset: dict[int, object]) -> bool:
    """Returns false where the manual says that the new values are read as strings."""
    if kind.type == "decimal" and layout not in ("-O csv", "-O ndjson"):
        return False
    has_strings = any(isinstance(value, str) for value in dataset.values())
    return not (has_strings and kind.type in ("date", "timestamp", "decimal"))


def is_same(one: object, other: object) -> bool:
    """Compares numbers by value, and a date as its midnight."""
    one, other = (datetime.combine(own, time(), UTC) if type(own) is date else own for own in (one, other))
    return one == other and isinstance(one, bool) == isinstance(other, bool)


def read_values(trial: Trial, dataset: dict[str, bytes]) -> tuple[dict[int, object], list[str]]:
    """Returns a dataset's values by id, and the warnings of reading it."""
    read = trial.execute(Command(["map", "out/", "-o", "out.parquet"], dataset, "out.parquet"))
    require(read.exit == 0, f"the dataset is unreadable: {read.stderr.strip()}")
    table = pq.read_table(io.BytesIO(read.files["out.parquet"]))
    values = dict(zip(table["id"].to_pylist(), table["v"].to_pylist(), strict=True))
    require(len(values) == len(table), "rows are repeated")
    if any("its decimal places may vary" in text for text in read.warnings):
        values = {n: text and Decimal(text) for n, text in values.items()}
    return values, read.warnings


def appended_values(trial: Trial, seed: str) -> None:
    """A batch is refused and changes nothing, or the dataset then has its values and all that it does not replace."""
    rng, layout = Random(seed), LAYOUTS[int(seed.rsplit("/", 1)[1]) % len(LAYOUTS)]
    related = rng.choice([NUMBERS, NUMBERS, MOMENTS, OTHERS])
    dataset: dict[str, bytes] = {}
    expected: dict[int, object] = {}
    for number in range(3):
        kinds = [kind for kind in (related if rng.random() < 0.85 else ALL) if keeps_type(kind, layout, expected)]
        source, values = batch(rng, rng.choice(kinds or OTHERS), number * 2 * SAMPLED_ROWS)
        replaces = "--partition-by" in layout and rng.random() < 0.5
        mode = ["--overwrite-partitions" if replaces else "--append", *["--direct"] * (rng.random() < 0.25)]
        args = [*source.args, "-o", "out/", *layout.split(), *mode, *["--file-rows=1000"] * (rng.random() < 0.3)]
        written = trial.execute(Command(args, source.files | dataset, "out/"))
        if written.exit != 0:
            require(written.exit in REFUSED, f"exit code {written.exit}: {written.stderr.strip()}")
            require(written.files.items() <= dataset.items(), "a refused batch leaves files")
            continue
        replaced = set(values.values()) if replaces else set()
        kept = {n: old for n, old in expected.items() if not any(is_same(old, new) for new in replaced)}
        dataset, expected = written.files | written.hidden, kept | values
        found, warnings = read_values(trial, dataset)
        if any(doubt in text for text in written.warnings + warnings for doubt in DOUBTS):
            return
        require(found.keys() == expected.keys(), f"rows {sorted(found.keys() ^ expected.keys())[:5]} differ")
        for n, value in expected.items():
            require(is_same(found[n], value), f"row {n} has {found[n]!r} in place of {value!r}")


CHECKS = {appended_values: 4 * len(LAYOUTS)}
