"""Generates tables, and writes them in each input format and dialect."""

import csv
import io
import json
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import lru_cache
from itertools import pairwise
from random import Random

import openpyxl
import pyarrow as pa
import pyarrow.parquet as pq

from .options import INPUTS, OPTIONS, Job

Row = dict[str, object]

TYPES = {
    "id": pa.int32(),
    "g": pa.string(),
    "qty": pa.int16(),
    "price": pa.float64(),
    "amount": pa.float64(),
    "code": pa.string(),
    "day": pa.date32(),
    "at": pa.timestamp("us", "UTC"),
    "paid": pa.bool_(),
    "geo": pa.struct([("lat", pa.int64()), ("tags", pa.list_(pa.string()))]),
    "note": pa.string(),
    "weight": pa.float64(),
}
INT_ENCODINGS = ["PLAIN", "DELTA_BINARY_PACKED", "BYTE_STREAM_SPLIT"]
ENCODINGS = {
    **dict.fromkeys([TYPES[name] for name in ("id", "qty", "day", "at")], INT_ENCODINGS),
    pa.float64(): ["PLAIN", "BYTE_STREAM_SPLIT"],
    pa.string(): ["PLAIN", "DELTA_LENGTH_BYTE_ARRAY", "DELTA_BYTE_ARRAY"],
}
ODD_HEADERS = {"price": "Unit Price", "qty": "qty (pcs)", "note": 'the "note"', "weight": "größe", "code": "2024"}
KEYS = ["a", "b", "A", "c d", "x,y", 'q"r', "é", "=1+1", "a key of more than 16 bytes"]
# The first is no number, so that the column is text in every format.
CODES = ["007", "1.10", "1.1", "01.01.01", "10:00:00+02:00", "1e3", "true"]
DECLARED = {"qty": "int", "price": "float", "amount": "decimal(2)", "day": "date", "paid": "boolean"}
UNREADABLE = ["about 9", "n.a.", "12 kg", "?"]
TITLES = [["Quarterly report"], ["by region", 2024]]


@dataclass(frozen=True)
class Table:
    """Rows whose first has no null, so that every column's type can be inferred."""

    rows: list[Row]
    # The header of each column.
    headers: dict[str, str]
    # Text for cells, by row and column, that a job with --types and --on-error gets in place of their values.
    unreadable: dict[tuple[int, str], str]


def random_row(rng: Random, number: int) -> Row:
    return {
        "id": number,
        "g": rng.choice(KEYS[: rng.choice([2, len(KEYS)])]),
        "qty": rng.randint(-2, 12),
        "price": rng.randint(-8, 400) / 4,
        "amount": Decimal(rng.randint(-500, 99_999)).scaleb(-2),
        "code": rng.choice(CODES),
        "day": date(2024, 1, 1) + timedelta(days=rng.randrange(500)),
        "at": datetime(2024, 1, 1, tzinfo=UTC) + timedelta(seconds=rng.randrange(10**7)),
        "paid": rng.random() < 0.5,
        "geo": {"lat": rng.randint(-90, 90), "tags": rng.sample(KEYS, rng.randrange(3))},
        # These two are unique, so that a dropped row can be looked for in the output's bytes.
        "note": f"note-{number}-{rng.getrandbits(32):08x}" + rng.choice(["", "", ", more", "\nline 2", "; it's"]),
        "weight": 1000 + number * 7 + rng.randrange(1, 9999, 2) / 10_000,
    }


def generate(seed: str, rows_min: int) -> Table:
    rng = Random(f"{seed}/table")
    count = max(rows_min, rng.choices([0, 1, rng.randint(2, 40), rng.randint(4097, 4400)], [1, 1, 17, 0.3])[0])
    rows = [random_row(rng, number) for number in rng.sample(range(count), count)]
    for row in rows[:1]:
        row.update(code=CODES[0], price=10.25, amount=Decimal("8.50"), day=date(2024, 1, 31))
    null_share = rng.choice([0, 0.1, 0.4])
    for row in rows[1:]:
        row.update({name: None for name in TYPES if name != "id" and rng.random() < null_share})
    headers = {name: ODD_HEADERS.get(name, name) if rng.random() < 0.3 else name for name in TYPES}
    cells = [(rng.randrange(1, count), rng.choice(list(DECLARED))) for _ in range(4 if count > 1 else 0)]
    return Table(rows, headers, {cell: rng.choice(UNREADABLE) for cell in cells})


def table_of(job: Job) -> Table:
    """Returns the table as the job should see it: unreadable cells are null, and undeclared amounts are floats."""
    has_unreadable = {"--types", "--on-error"} <= job.options
    table = typed(job.seed, int(job.value("least rows") or 0), "--types" in job, has_unreadable)
    headers = {name: f"c{n}" for n, name in enumerate(TYPES, 1)} if "--no-header" in job else table.headers
    return Table(table.rows, headers, {} if job.input in ("parquet", "arrow") else table.unreadable)


@lru_cache(maxsize=16)
def typed(seed: str, rows_min: int, has_decimals: bool, has_unreadable: bool) -> Table:
    table = generate(seed, rows_min)
    unreadable = table.unreadable if has_unreadable else {}
    rows = [dict(row) for row in table.rows]
    for number, name in unreadable:
        rows[number][name] = None
    for row in rows:
        if not has_decimals and isinstance(row["amount"], Decimal):
            row["amount"] = float(row["amount"])
    return Table(rows, table.headers, unreadable)


def delimiter_of(job: Job) -> str:
    if job.input != "csv":
        return ","
    return job.random("--delimiter").choice(";|\t") if "--delimiter" in job else ";" if "--decimal" in job else ","


def separators_of(job: Job) -> tuple[str, str]:
    """Returns the decimal and the thousands separator."""
    return (",", ".") if "--decimal" in job else (".", ",")


def file_bytes(job: Job) -> bytes:
    # The jobs of one case share a few files.
    options = frozenset(
        name for name in job.options if name in ("--types", "--on-error") or OPTIONS[name].inputs != INPUTS
    )
    return written(Job("map", job.seed, options, job.input, "", "").given("least rows", job.value("least rows") or "0"))


@lru_cache(maxsize=16)
def written(job: Job) -> bytes:
    table = table_of(job)
    if job.input in ("parquet", "arrow"):
        return columnar_bytes(job, table)
    rows = [{name: table.unreadable.get((n, name), row[name]) for name in row} for n, row in enumerate(table.rows)]
    writers = {"csv": csv_bytes, "xlsx": xlsx_bytes, "ndjson": json_bytes, "json": json_bytes}
    return writers[job.input](job, table.headers, rows)


def columnar_bytes(job: Job, table: Table) -> bytes:
    types = TYPES | ({"amount": pa.decimal128(9, 2)} if "--types" in job else {})
    rng, out = job.random("writer"), io.BytesIO()
    arrays = {table.headers[name]: pa.array([row[name] for row in table.rows], ty) for name, ty in types.items()}
    if rng.random() < 0.3:
        arrays[table.headers["g"]] = arrays[table.headers["g"]].dictionary_encode()
    arrow = pa.table(arrays)
    if job.input == "parquet":
        pq.write_table(arrow, out, row_group_size=rng.choice([7, 1000, 10**6]) * (1 + len(table.rows) // 100),
                       use_dictionary=rng.random() < 0.5)  # fmt: skip
    else:
        with pa.ipc.new_file(out, arrow.schema) as writer:
            writer.write_table(arrow, max_chunksize=rng.choice([11, 10**6]) * (1 + len(table.rows) // 100))
    return out.getvalue()


def parquet_parts(job: Job) -> list[bytes]:
    """Returns the rows of a Parquet table as three files, each with its own codec, encodings and page layout."""
    rng, table, parts = job.random("parts"), pq.read_table(io.BytesIO(file_bytes(job))), []
    for start, end in pairwise([0, *sorted(rng.choices(range(len(table) + 1), k=2)), len(table)]):
        out, has_dictionary = io.BytesIO(), rng.random() < 0.5
        encodings = {field.name: rng.choice(ENCODINGS.get(field.type, ["PLAIN"])) for field in table.schema}
        pq.write_table(
            table[start:end], out, row_group_size=rng.choice([5, 300]) * (1 + len(table) // 100),
            use_dictionary=has_dictionary, column_encoding=None if has_dictionary else encodings,
            compression=rng.choice(["snappy", "zstd"]),
            data_page_version=rng.choice(["1.0", "2.0"]), write_page_index=True, data_page_size=64, write_batch_size=16,
        )  # fmt: skip
        parts.append(out.getvalue())
    return parts


def encoded(job: Job, text: str) -> bytes:
    return text.encode("cp1252" if "--encoding" in job else "utf-8")


def csv_cell(job: Job, name: str, value: object) -> str:
    if value is None:
        return "NA" if "--null" in job else ""
    if isinstance(value, bool | dict):
        return json.dumps(value, separators=(",", ":"), ensure_ascii=False)
    if isinstance(value, float | Decimal):
        # With trailing zeros, which an output of text must keep.
        text = format(value, ("," if "--thousands" in job else "") + (".4f" if name == "weight" else ".2f"))
        return text.translate(str.maketrans(".,", "".join(separators_of(job))))
    if isinstance(value, datetime):
        return (value + timedelta(hours=2)).strftime("%Y-%m-%dT%H:%M:%S+02:00")
    if isinstance(value, date):
        return value.strftime("%d/%m/%Y" if "--date-order" in job else "%Y-%m-%d")
    return f" {value} " if "--trim" in job and name == "g" else str(value)


def csv_bytes(job: Job, headers: dict[str, str], rows: list[Row]) -> bytes:
    out, line_end = io.StringIO(), job.random("writer").choice(["\n", "\r\n"])
    quote = "'" if "--quote" in job else '"'
    writer = csv.writer(out, delimiter=delimiter_of(job), quotechar=quote, lineterminator=line_end)
    if "--skip-lines" in job:
        writer.writerows(TITLES)
    if not job.options & {"--no-header", "--names"}:
        writer.writerow(headers.values())
    for number, row in enumerate(rows):
        cells = [csv_cell(job, name, value) for name, value in row.items()]
        while "--pad" in job and not cells[-1]:
            cells.pop()
        writer.writerow(cells)
        if "--comment" in job and number % 5 == 1:
            out.write(f"# checked, row {number}{line_end}")
    if "--skip-footer" in job:
        writer.writerow(["Total", *[""] * (len(headers) - 2), len(rows)])
    return encoded(job, out.getvalue())


def json_bytes(job: Job, headers: dict[str, str], rows: list[Row]) -> bytes:
    omits_nulls = job.random("writer").random() < 0.5

    def member(name: str, value: object) -> str:
        is_text = isinstance(value, str | date) or value is None
        text = value.isoformat() if isinstance(value, date) else value
        return f"{json.dumps(headers[name])}:{json.dumps(text) if is_text else csv_cell(plain, name, value)}"

    plain = replace(job, options=frozenset())
    members = ((member(*cell) for cell in row.items() if cell[1] is not None or not omits_nulls) for row in rows)
    objects = ["{" + ",".join(row) + "}" for row in members]
    if job.input == "ndjson":
        return encoded(job, "".join(f"{line}\n" for line in objects))
    array = "[" + ",\n".join(objects) + "]"
    if "--json-key" not in job:
        return encoded(job, array)
    if json_key_of(job):
        return encoded(job, f'{{"other":[{{"a":1}}],"rows":{array}}}')
    titles = "title\n" * len(TITLES) if "--skip-lines" in job else ""
    return encoded(job, titles + "".join(f"{{\n{line[1:]}\n" for line in objects))


def json_key_of(job: Job) -> str:
    return job.random("--json-key").choice(["rows", ""])


def xlsx_bytes(job: Job, headers: dict[str, str], rows: list[Row]) -> bytes:
    book, out = openpyxl.Workbook(), io.BytesIO()
    sheet = book.active
    if "--sheet" in job:
        sheet.append(["other", "table"])
        sheet = book.create_sheet("Data")
    above = TITLES if "--skip-lines" in job else []
    above = above + ([] if job.options & {"--no-header", "--names"} else [list(headers.values())])
    for cells in above:
        sheet.append(cells)
    for number, row in enumerate(rows, 1 + len(above)):
        for column, (name, value) in enumerate(row.items(), 1):
            if isinstance(value, datetime):
                value = value.replace(tzinfo=None)
            cell = sheet.cell(number, column, csv_cell(job, name, value) if isinstance(value, dict) else value)
            if isinstance(value, str):
                # Otherwise `=1+1` would be a formula.
                cell.data_type = "s"
    if "--skip-footer" in job:
        sheet.append(["Total", len(rows)])
    book.save(out)
    return out.getvalue()
