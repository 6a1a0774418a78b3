"""The checks of scripts/interop. Each virtual environment of readers runs this file again with `--read`."""

import base64
import json
import os
import re
import subprocess
import sys
import tempfile
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, date, datetime, time
from decimal import Decimal
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any

# The readers are not installed where the types are checked, and each environment has only some of them.
pa: Any = import_module("pyarrow")
Table = Any
ArrowType = Any

ENVIRONMENTS = {"readers": ["pyarrow", "duckdb", "polars"], "old-readers": ["polars", "datafusion"], "spark": ["spark"]}
MOMENT = datetime(2024, 2, 29, 13, 5, 7)
INSTANT = MOMENT.replace(tzinfo=UTC)
PRICES = [Decimal("1.50"), Decimal("-120.25")]

# Each column has these two values and a null. Spark has a type for each of the portable ones.
PORTABLE: dict[str, tuple[ArrowType, list[Any]]] = {
    "city": (pa.string(), ["Zürich", "東京 a/b=c%"]),
    "text": (pa.string(), ['a "b", c', "two\nlines"]),
    "large_text": (pa.large_string(), ["x", "é"]),
    "boolean": (pa.bool_(), [True, False]),
    "int8": (pa.int8(), [-128, 127]),
    "int16": (pa.int16(), [-32768, 32767]),
    "int32": (pa.int32(), [-(2**31), 2**31 - 1]),
    "int64": (pa.int64(), [-(2**53), 2**53]),
    "float32": (pa.float32(), [0.5, -19.75]),
    "float64": (pa.float64(), [0.1, 1e300]),
    "decimal": (pa.decimal128(5, 2), PRICES),
    "wide_decimal": (pa.decimal128(38, 2), PRICES),
    "date32": (pa.date32(), [date(2024, 2, 29), date(1969, 12, 31)]),
    "date64": (pa.date64(), [date(2024, 2, 29), date(1969, 12, 31)]),
    "seconds": (pa.timestamp("s", "UTC"), [INSTANT, INSTANT.replace(year=1968)]),
    "millis": (pa.timestamp("ms", "Europe/Berlin"), [INSTANT, INSTANT.replace(microsecond=123000)]),
    "micros": (pa.timestamp("us"), [MOMENT, MOMENT.replace(microsecond=123456)]),
    "binary": (pa.binary(), [b"\x00\xff", b"abc"]),
    "list": (pa.list_(pa.int64()), [[1, None], [3]]),
    "dates": (pa.list_(pa.date64()), [[date(2024, 2, 29)], [date(1969, 12, 31)]]),
    "struct": (pa.struct([("x", pa.float64()), ("s", pa.string())]), [{"x": 0.5, "s": "a"}, {"x": 1.5, "s": None}]),
    "map": (pa.map_(pa.string(), pa.int64()), [[("a", 1)], [("b", 2), ("c", 3)]]),
}
OTHERS: dict[str, tuple[ArrowType, list[Any]]] = {
    "uint8": (pa.uint8(), [0, 255]),
    "uint16": (pa.uint16(), [0, 65535]),
    "uint32": (pa.uint32(), [0, 2**32 - 1]),
    "uint64": (pa.uint64(), [0, 2**53]),
    "nanos": (pa.timestamp("ns"), [1_700_000_000_123_456_000, 0]),
    "time_seconds": (pa.time32("s"), [time(13, 5), time(0, 0, 1)]),
    "time_millis": (pa.time32("ms"), [time(13, 5), time(0, 0, 1, 5000)]),
    "time_micros": (pa.time64("us"), [time(13, 5), time(0, 0, 1, 5)]),
}
EXTENSIONS: dict[str, tuple[ArrowType, list[Any]]] = {"uuid": (pa.uuid(), [b"\xfe" * 16, bytes(range(16))])}
# A formula for each of Quipu's types, with its values for the ids 1 and 2.
COMPUTED: dict[str, tuple[str, ArrowType, list[Any]]] = {
    "new_boolean": ("int8 < 0", pa.bool_(), [True, False]),
    "new_date": ("date32", pa.date32(), PORTABLE["date32"][1]),
    "new_decimal": ("decimal + decimal", pa.decimal128(38, 2), [2 * price for price in PRICES]),
    "new_float": ("float32 * 2.0", pa.float64(), [1.0, -39.5]),
    "new_int": ("int8 + 1", pa.int64(), [-127, 128]),
    "new_string": ('large_text + "!"', pa.string(), ["x!", "é!"]),
    "new_timestamp": ("seconds", pa.timestamp("us", "UTC"), PORTABLE["seconds"][1]),
}


def table_of(columns: dict[str, tuple[ArrowType, list[Any]]]) -> Table:
    return pa.table({"id": [1, 2, 3]} | {name: pa.array([*values, None], ty) for name, (ty, values) in columns.items()})


@dataclass(frozen=True)
class Output:
    """A file, or with a trailing slash a dataset, and the arguments that write it."""

    name: str
    format: str
    arguments: list[str]
    expected: Table
    is_portable: bool


def outputs() -> Iterator[Output]:
    results = {name: (ty, values) for name, (_, ty, values) in COMPUTED.items()}
    formulas = [f"--set={name}={formula}" for name, (formula, _, _) in COMPUTED.items()]
    variants: list[tuple[str, str, list[str]]]
    variants = [(form, form, []) for form in ["csv", "tsv", "ndjson", "json", "xlsx", "parquet", "arrow"]]
    for form, codecs in [("parquet", "none gzip brotli lz4 zstd"), ("arrow", "lz4 zstd")]:
        variants += [(f"{codec}.{form}", form, ["--compression", codec]) for codec in codecs.split()]
    variants.append(("dataset/", "parquet", []))
    variants += [(f"by-{form}/", form, ["-O", form, "--partition-by", "city"]) for form in ["parquet", "csv"]]
    key = {"city": PORTABLE["city"]}
    for prefix, columns in [("portable", PORTABLE | results), ("other", key | OTHERS), ("uuid", key | EXTENSIONS)]:
        expected = table_of(columns)
        arguments = ["map", "source.arrow", *formulas, "--select", ",".join(expected.column_names)]
        for suffix, form, more in variants:
            if prefix == "uuid" and "--compression" in more:
                continue
            # Spark has no Brotli.
            is_portable = prefix == "portable" and "brotli" not in more
            yield Output(f"{prefix}.{suffix}", form, arguments + more, expected, is_portable)
    halves = pa.table({"id": [1, 2], "half": [0.5, 1.0]})
    sweep = ["sweep", "id * 0.5", "--as", "half", "--over", "id=1,2"]
    groups = ["map", "source.arrow", "--where", "id < 3", "--by", "id", "--reduce", "half=sum(id * 0.5)"]
    empty = ["map", "source.arrow", "--where", "id < 0", "--set", "half=id * 0.5", "--select", "id,half"]
    for name, arguments, expected in [
        ("sweep", sweep, halves),
        ("groups", groups, halves),
        ("empty", empty, halves[:0]),
    ]:
        for suffix in ["parquet", "dataset/"]:
            yield Output(f"{name}.{suffix}", "parquet", arguments, expected, True)


def pattern(path: str, form: str) -> str:
    return f"{path}**/*.{form}" if path.endswith("/") else path


def delimiter(form: str) -> str:
    return "\t" if form == "tsv" else ","


def sheet_value(cell: object) -> object:
    """Gives a column one type: long ints and exact times are text in a sheet, and openpyxl makes whole floats ints."""
    if isinstance(cell, datetime):
        return cell.isoformat()
    if isinstance(cell, str) and re.fullmatch(r"-?\d{16,}", cell):
        return int(cell)
    return float(cell) if isinstance(cell, int) and abs(cell) >= 10**15 else cell


def read_pyarrow(path: str, form: str) -> Table:
    if form == "xlsx":
        header, *rows = import_module("openpyxl").load_workbook(path).active.values
        return pa.Table.from_pylist([dict(zip(header, map(sheet_value, row), strict=True)) for row in rows])
    if form == "ndjson":
        return import_module("pyarrow.json").read_json(path)
    if form == "parquet":
        return import_module("pyarrow.parquet").read_table(path)
    if form == "arrow":
        return pa.ipc.open_file(path).read_all()
    csv, dataset = import_module("pyarrow.csv"), import_module("pyarrow.dataset")

    def opened(types: dict[str, ArrowType]) -> Any:  # noqa: ANN401
        convert = csv.ConvertOptions(strings_can_be_null=True, column_types=types)
        text = dataset.CsvFileFormat(csv.ParseOptions(delimiter=delimiter(form)), convert_options=convert)
        return dataset.dataset(path, format=text, partitioning="hive")

    # pyarrow infers the types from the first file alone. Where the files disagree, the column is read as text.
    types: dict[str, ArrowType] = {}
    for field in (field for file in opened({}).get_fragments() for field in file.physical_schema):
        if field.type != pa.null() and types.setdefault(field.name, field.type) != field.type:
            types[field.name] = pa.string()
    return opened(types).to_table()


@cache
def duckdb() -> Any:  # noqa: ANN401
    config = {"autoinstall_known_extensions": False, "autoload_known_extensions": False, "threads": 1}
    return import_module("duckdb").connect(config=config)


def read_duckdb(path: str, form: str) -> Table:
    function = {"parquet": "read_parquet", "csv": "read_csv", "tsv": "read_csv"}.get(form, "read_json")
    relation = duckdb().sql(f"from {function}('{pattern(path, form)}')")
    table = relation.to_arrow_table()
    # DuckDB exports UUIDs as text, and the HUGEINT that it infers for signed integers in JSON as a decimal.
    for index, (name, ty) in enumerate(zip(relation.columns, relation.types, strict=True)):
        if str(ty) == "UUID":
            values = [text and uuid.UUID(text).bytes for text in table[name].to_pylist()]
            table = table.set_column(index, name, pa.array(values, pa.uuid()))
        elif str(ty) == "HUGEINT":
            table = table.set_column(index, name, table[name].cast(pa.int64()))
    return table


def read_polars(path: str, form: str) -> Table:
    polars = import_module("polars")
    if form == "parquet":
        # Given the directory, polars would take the manifest for a part of the table.
        frame = polars.read_parquet(pattern(path, form), hive_partitioning=path.endswith("/"))
    elif form in ("csv", "tsv"):
        frame = polars.read_csv(path, separator=delimiter(form))
    else:
        frame = getattr(polars, "read_ipc" if form == "arrow" else f"read_{form}")(Path(path).read_bytes())
    # polars 1.31 fails to export a struct that it has read in several chunks.
    return frame.rechunk().to_arrow()


def read_datafusion(path: str, _form: str) -> Table:
    frame = import_module("datafusion").SessionContext().read_parquet(path)
    batches = frame.collect()
    return pa.Table.from_batches(batches, None if batches else frame.schema())


@cache
def spark() -> Any:  # noqa: ANN401
    os.environ.update(SPARK_LOCAL_IP="127.0.0.1", SPARK_LOCAL_HOSTNAME="localhost", PYSPARK_PYTHON=sys.executable)
    builder = import_module("pyspark.sql").SparkSession.builder.master("local[1]")
    settings = {"driver.host": "127.0.0.1", "ui.enabled": "false", "sql.session.timeZone": "America/New_York"}
    return builder.config(map={f"spark.{key}": value for key, value in settings.items()}).getOrCreate()


def read_spark(path: str, form: str) -> Table:
    if form in ("csv", "tsv"):
        options = {"header": True, "inferSchema": True, "multiLine": True, "escape": '"', "sep": delimiter(form)}
        # Spark would take a time without an offset in the session's zone.
        return spark().read.option("timeZone", "UTC").csv(path, **options).toArrow()
    reader = spark().read
    return (reader.parquet(path) if form == "parquet" else reader.json(path, multiLine=form == "json")).toArrow()


# Each reader with the formats of its files and of its partitioned datasets.
READERS: dict[str, tuple[Callable[[str, str], Table], str, str]] = {
    "pyarrow": (read_pyarrow, "csv tsv ndjson xlsx parquet arrow", "csv parquet"),
    "duckdb": (read_duckdb, "csv tsv ndjson json parquet", "csv parquet"),
    "polars": (read_polars, "csv tsv ndjson json parquet arrow", "parquet"),
    "datafusion": (read_datafusion, "parquet", ""),
    "spark": (read_spark, "csv tsv ndjson json parquet", "csv parquet"),
}


def type_name(ty: ArrowType) -> str:
    """Names a type without what readers choose for themselves: offsets, units of time, and the name of a zone."""
    is_a = pa.types
    if is_a.is_dictionary(ty):
        return type_name(ty.value_type)
    if is_a.is_map(ty):
        return f"list<{{key: {type_name(ty.key_type)}, value: {type_name(ty.item_type)}}}>"
    if is_a.is_list(ty) or is_a.is_large_list(ty):
        return f"list<{type_name(ty.value_type)}>"
    if is_a.is_struct(ty):
        return "{" + ", ".join(f"{field.name}: {type_name(field.type)}" for field in ty) + "}"
    if is_a.is_timestamp(ty):
        return "instant" if ty.tz else "timestamp"
    if is_a.is_date(ty) or is_a.is_time(ty):
        return str(ty)[:4]
    return str(ty).removeprefix("large_").removesuffix("_view").replace("extension<arrow.uuid>", "uuid")


def type_fits(found: ArrowType, expected: ArrowType, reader: str, form: str) -> bool:
    if form in ("parquet", "arrow"):
        has_uuids = reader in ("pyarrow", "duckdb")
        if expected == pa.uuid() and not has_uuids:
            return type_name(found) in ("uuid", "binary", "fixed_size_binary[16]")
        if (reader, form) == ("polars", "arrow") and "date64" in str(expected):
            # polars takes Arrow's `date64` for a timestamp.
            return type_name(found) == type_name(expected).replace("date", "timestamp")
        return type_name(found) == type_name(expected)
    # Text has numbers and booleans. Readers differ in which other types they infer, so only the values are compared.
    kinds = [pa.types.is_boolean, pa.types.is_integer, pa.types.is_floating]
    if form == "xlsx":
        kinds[1:] = [lambda ty: pa.types.is_integer(ty) or pa.types.is_floating(ty)]
    return all(is_kind(found) for is_kind in kinds if is_kind(expected))


def canonical(value: Any, ty: ArrowType) -> object:  # noqa: ANN401
    """Returns a value of the expected type `ty` in one form, whether the reader gave it as such or as text."""
    is_a, is_text = pa.types, isinstance(value, str)
    if value is None:
        return None
    if is_a.is_nested(ty) and is_text:
        value = json.loads(value)
    if is_a.is_map(ty):
        entries = value.items() if isinstance(value, dict) else value
        return [tuple(entry.values()) if isinstance(entry, dict) else entry for entry in entries]
    if is_a.is_list(ty):
        return [canonical(item, ty.value_type) for item in value]
    if is_a.is_struct(ty):
        return {field.name: canonical(value[field.name], field.type) for field in ty}
    if is_a.is_decimal(ty):
        return Decimal(str(value))
    if is_a.is_time(ty):
        return time.fromisoformat(value) if is_text else value
    if is_a.is_temporal(ty):
        moment = datetime.fromisoformat(str(value))
        return moment if moment.tzinfo else moment.replace(tzinfo=UTC)
    if is_a.is_binary(ty) or ty == pa.uuid():
        return base64.b64decode(value) if is_text else getattr(value, "bytes", value)
    return value


def differences(output: Output, found: Table, reader: str) -> Iterator[str]:
    if sorted(found.column_names) != sorted(output.expected.column_names):
        yield f"the columns are {found.column_names}"
        return
    ids = found["id"].to_pylist()
    for name, ty in zip(output.expected.column_names, output.expected.schema.types, strict=True):
        if not type_fits(found[name].type, ty, reader, output.format):
            yield f"{name} is {found[name].type}, not {ty}"
        rows = sorted(zip(ids, found[name].to_pylist(), strict=True), key=lambda row: row[0])
        values = [canonical(value, ty) for _, value in rows]
        if values != [canonical(value, ty) for value in output.expected[name].to_pylist()]:
            yield f"{name} has {values}, not {output.expected[name].to_pylist()}"


def read_all(readers: list[str]) -> int:
    """Checks the outputs in the current directory, and returns the exit code."""
    written = [output for output in outputs() if Path(output.name).exists()]
    failures = 0
    for reader in readers:
        read, of_files, of_partitions = READERS[reader]
        label = f"{reader} {import_module('pyspark' if reader == 'spark' else reader).__version__}"
        count = 0
        for output in written:
            formats = of_partitions if "--partition-by" in output.arguments else of_files
            if output.format not in formats.split() or (reader == "spark" and not output.is_portable):
                continue
            # It lacks two parts of the Arrow format: extension types, and uncompressed buffers in a compressed batch.
            if label.startswith("polars 1.") and output.name.endswith(("uuid.arrow", "lz4.arrow", "zstd.arrow")):
                continue
            try:
                problems = list(differences(output, read(output.name, output.format), reader))
            except KeyboardInterrupt:
                raise
            # A panic of polars is no `Exception`.
            except BaseException as error:
                problems = [f"{type(error).__name__}: {error}"]
            count += 1
            failures += len(problems)
            for problem in problems:
                print(f"{label}: {output.name}: {problem}", flush=True)
        print(f"{label}: read {count} outputs", flush=True)
    return int(failures > 0)


def main(arguments: list[str]) -> int:
    if arguments[:1] == ["--read"]:
        return read_all(arguments[1:])
    wanted = [word for word in arguments if word != "--spark"]
    chosen = [output for output in outputs() if not wanted or any(word in output.name for word in wanted)]
    with tempfile.TemporaryDirectory(prefix="quipu-interop-") as directory:
        source = table_of(PORTABLE | OTHERS | EXTENSIONS)
        with pa.ipc.new_file(f"{directory}/source.arrow", source.schema) as file:
            file.write_table(source)
        codes = []
        for output in chosen:
            command = [os.environ["QUIPU_BIN"], *output.arguments, "-q", "-o", output.name]
            codes.append(subprocess.run(command, cwd=directory, env={"HOME": directory}, check=False).returncode)
        processes = []
        for environment, readers in ENVIRONMENTS.items():
            if environment != "spark" or "--spark" in arguments:
                python = f"{os.environ['QUIPU_TOOLS']}/{environment}/bin/python"
                processes.append(
                    subprocess.Popen([python, Path(__file__).resolve(), "--read", *readers], cwd=directory)
                )
        codes += [process.wait() for process in processes]
    return int(any(codes) or not chosen)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
