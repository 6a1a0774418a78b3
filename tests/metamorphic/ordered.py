"""Tables that are stored in the order of a column, so that cutoffs and statistics let jobs skip rows."""

import io
import json
from collections.abc import Callable
from itertools import pairwise
from random import Random

import pyarrow as pa
import pyarrow.parquet as pq

from .commands import Command
from .running import Trial, require

# Enough blocks for the search for a cutoff to take several steps.
ROWS = 40_000
# Options that drop rows, each with the test of the ids that it keeps.
SELECTIONS: list[tuple[str, Callable[[int], bool]]] = [
    ("", lambda _: True),
    ("--where=id%37==1", lambda n: n % 37 == 1),
    ("--where=id>=9000&&id<25000", lambda n: 9000 <= n < 25_000),
    ("--set=x=1%(id%3) --on-error=skip", lambda n: n % 3 > 0),
    ("--let=pair=id-id%2 --unique=pair", lambda n: n % 2 == 0),
]
# The number of files, and whether they are uploaded to the cluster.
LAYOUTS = [(1, False), (5, False), (2, True)]
# The sort key, the option that it needs, and the type of the column `k`.
SORT_KEYS = [
    *[("k", "", stored) for stored in (pa.int64(), pa.date32(), pa.timestamp("ms"), pa.timestamp("ns"))],
    *[("twice", "--set=twice=2*k", stored) for stored in (pa.int64(), pa.int32())],
    ("k", "--null-as=k=BEST", pa.int64()),
]
# Types of sort keys with many equal ranks, each with an increasing function from a small number to its value.
TIED_KEYS: list[tuple[pa.DataType, Callable[[int], object]]] = [
    (pa.string(), "https://example.org/{:03}".format),
    (pa.int8(), lambda n: n - 100),
    (pa.dictionary(pa.int32(), pa.string()), "category {:03}".format),
    (pa.bool_(), lambda n: n > 0),
    (pa.large_string(), lambda n: "a" * n),
    (pa.int64(), lambda n: 2**60 + n),
    (pa.uint32(), lambda n: 2**31 + n - 1),
    (pa.float64(), lambda n: n / 4),
]
# Conditions that read computed columns. `LOW` and `HIGH` stand for ids.
COMPUTED_CONDITIONS = [
    "--set=twice=2*id --let=more=twice+1 --where=more>2*HIGH",
    "--set=id=-id --where=id<-HIGH",
    "--let=near=id>LOW&&k<HIGH --where=near",
    "--let=odd=id%2 --where=(k<LOW&&odd==1)||(odd==0&&k%3==0&&id>HIGH)",
    "--set=filled=coalesce(k,0) --where=filled<LOW",
    "--null-as=k=0 --set=next=k+1 --where=next<LOW",
    "--set=x=7%(id-LOW) --where=id>HIGH&&x>0 --on-error=null",
    "--lookup=l=l.csv:k --where=id>HIGH&&is_null(l.v)",
    "--lookup=l=l.csv:k --where=id>HIGH||l.v>0",
    "--set=before=lag(id) --where=id>HIGH&&before%2==0",
    "--set=number=row_number() --where=id>HIGH&&number%2==0",
]
# Formulas for a condition to read. The last two can fail, and the last one does.
TESTED_FORMULAS = ["x*100", "id%97*k", "100%(id%7001)+k"]
# Options that act on the rows that a condition has kept.
AFTER_CONDITION = ["", "--select=id,text --limit=50", "--sort=x:desc --limit=30", "--set=y=len(text)", "--unique=k"]
FIELD_QUERIES = [
    "--let=k=a.b.k --by=k --reduce=x=sum(a.b.x),n=count(a.n)",
    "--where=a.n<30 --set=k=a.b.k --set=x=a.b.x --select=id,k,x",
    "--set=x=a.b.x --set=n=a.n --select=id,x,n --sort=x:desc --limit=20",
    "--where=id>9000&&id<9500 --set=s=cumsum(a.n,a.b.k) --select=id,s",
]
# Conditions on values inside nested columns. `LOW` and `HIGH` stand for ids.
FIELD_CONDITIONS = [
    "a.up>HIGH",
    "a.b.down>-LOW&&id>9",
    'a.b.text<"000LOW"||a.up>HIGH',
    "is_null(a.up)||a.up<LOW",
    "a.tags.0<LOW",
    "coalesce(a.b.down,0)>-LOW",
    "a.late>HIGH",
    "is_null(a.late)&&a.up<LOW",
]
# Window functions that depend on the order.
ORDERED_CALLS = ["cumsum(x)", "lag(x,5000)", "lead(text,2)", "moving_mean(x,9,id%3)", "lead(x,1,id%2)", "over(last(x))"]
NESTED_TYPES = {
    "geo": pa.struct([("lat", pa.int64()), ("tags", pa.list_(pa.string()))]),
    "items": pa.list_(pa.struct([("n", pa.int64())])),
}


def files_of(rng: Random, table: pa.Table, count: int, extension: str) -> dict[str, bytes]:
    files = {}
    for start, end in pairwise([0, *sorted(rng.sample(range(1, len(table)), count - 1)), len(table)]):
        out, group_rows = io.BytesIO(), len(table) // rng.choice([7, 23])
        if extension == "parquet":
            pq.write_table(
                table[start:end], out, row_group_size=group_rows, use_dictionary=rng.random() < 0.5,
                write_page_index=True, data_page_size=64, write_batch_size=group_rows // 4,
            )  # fmt: skip
        else:
            with pa.ipc.new_file(out, table.schema) as writer:
                writer.write_table(table[start:end], max_chunksize=group_rows)
        files[f"t/{start:06}.{extension}"] = out.getvalue()
    return files


def rows_of(trial: Trial, files: dict[str, bytes], query: str, on_cluster: bool = False) -> list[dict[str, object]]:
    command = Command(["map", "t" if len(files) > 1 else min(files), "-O", "ndjson", *query.split()], files)
    outcome = trial.execute(command, on_cluster)
    require(outcome.exit == 0, f"exit code {outcome.exit}: {outcome.stderr.strip()}")
    return [json.loads(line) for line in outcome.stdout.splitlines()]


def latest_rows(trial: Trial, seed: str) -> None:
    """A limited sort of a roughly ordered table gives the first rows of a stable sort."""
    rng, number = Random(seed), int(seed.rsplit("/", 1)[1])
    (options, keeps), (count, on_cluster) = SELECTIONS[number % len(SELECTIONS)], LAYOUTS[number % len(LAYOUTS)]
    sign, ties, jitter = rng.choice([1, -1]), rng.choice([1, 1, 5]), rng.choice([0, 300])
    keys = {n: sign * (int(n + jitter * rng.random()) // ties) for n in range(ROWS) if rng.random() < 0.95}
    # An outlier is within the limit, but far from the rows that give the cutoff.
    keys |= {rng.randrange(ROWS // 3, ROWS // 2): far for far in (-2 * ROWS, 2 * ROWS)}
    # Only a single file has a cutoff if it is stored in the order of the sort.
    descends, limit = (sign > 0) == (count > 1 or rng.random() < 0.7), rng.choice([20, 200])
    key, computed, stored = SORT_KEYS[number % len(SORT_KEYS)]
    table = pa.table({"id": range(ROWS), "k": pa.array(list(map(keys.get, range(ROWS))), stored)})
    if "BEST" in computed:
        # The statistics do not include this value, which is within the limit far from the first row.
        best, limit = ROWS * (3 if descends else -3), 2500
        keys, computed = dict.fromkeys(range(ROWS), best) | keys, computed.replace("BEST", str(best))
    files = files_of(rng, table, count, rng.choice(["parquet", "parquet", "arrow"]))
    rows = rows_of(trial, files, f"{options} {computed} --sort={key}{':desc' * descends} --limit={limit}", on_cluster)
    expected = sorted(filter(keeps, sorted(keys)), key=keys.__getitem__, reverse=descends)[:limit]
    ids = [row["id"] for row in rows]
    require(ids == expected, f"the ids are {ids} in place of {expected}")


def tied_rows(trial: Trial, seed: str) -> None:
    """A limited sort by several keys with repeated values and nulls gives the first rows of a stable sort."""
    rng, number = Random(seed), int(seed.rsplit("/", 1)[1])
    columns, keys, expected = {"id": pa.array(range(ROWS))}, [], list(range(ROWS))
    last_to_first = [*rng.sample(TIED_KEYS, 2), TIED_KEYS[number % len(TIED_KEYS)]]
    for name, (stored, value) in zip("cba", last_to_first, strict=True):
        distinct, nulls, descends = rng.choice([3, 20, 200]), rng.choice([0, 0.1, 0.999]), rng.random() < 0.5
        cells = {n: value(rng.randrange(distinct)) for n in range(ROWS) if rng.random() >= nulls}
        columns[name], keys = pa.array(list(map(cells.get, range(ROWS))), stored), [name + ":desc" * descends, *keys]
        present = sorted((n for n in expected if n in cells), key=cells.__getitem__, reverse=descends)
        expected = present + [n for n in expected if n not in cells]
    (count, on_cluster), limit = rng.choice(LAYOUTS), rng.choice([5, 300])
    files = files_of(rng, pa.table(columns), count, rng.choice(["parquet", "parquet", "arrow"]))
    ids = [row["id"] for row in rows_of(trial, files, f"--sort={','.join(keys)} --limit={limit}", on_cluster)]
    require(ids == expected[:limit], f"the ids are {ids} in place of {expected[:limit]}")


def large_limit(trial: Trial, seed: str) -> None:
    """A limit too large for the shards' thresholds gives the first rows of a stable sort."""
    rng, number = Random(seed), int(seed.rsplit("/", 1)[1])
    # Long keys fill many runs of the sort, which tightens its threshold between runs.
    rows, limit, descends = 500_000, 100_001 + rng.randrange(1000), rng.random() < 0.5
    words = [f"{n:0300}" for n in range(rng.choice([7, 5000]))]
    codes = rng.choices([None, *range(len(words))], k=rows)
    table = pa.table({"id": range(rows), "k": pa.DictionaryArray.from_arrays(pa.array(codes, pa.int32()), words)})
    out = io.BytesIO()
    pq.write_table(table, out)
    query = f"--sort=k{':desc' * descends} --limit={limit} --select=id"
    ids = [row["id"] for row in rows_of(trial, {"t.parquet": out.getvalue()}, query, on_cluster=number % 2 == 1)]
    present = {n: code for n, code in enumerate(codes) if code is not None}
    require(ids == sorted(present, key=present.__getitem__, reverse=descends)[:limit], "the ids differ from Python's")


def nested_pruning(trial: Trial, seed: str) -> None:
    """A filter that rules out row groups leaves the nested cells of the other rows unchanged."""
    rng, number = Random(seed), int(seed.rsplit("/", 1)[1])

    def row_of(n: int) -> dict[str, object]:
        cells = {"geo": {"lat": -n, "tags": [f"t{n}"] * (n % 3)}, "items": [{"n": n}] * (n % 4)}
        return {name: cell if rng.random() < 0.9 else None for name, cell in cells.items()} | {"id": n}

    rows = list(map(row_of, range(5000)))
    # The nested columns come first, so that the index of `id` differs from that of its Parquet column.
    table = pa.Table.from_pylist(rows, pa.schema(NESTED_TYPES | {"id": pa.int64()}))
    low, high = rng.randrange(800, 1600), rng.randrange(3800, 4700)
    condition = f"(id>={low}&&id<{low + 300}||id>={high}&&id<{high + 300})"
    expected = rows[low : low + 300] + rows[high : high + 300]
    if number // 2 % 2:
        condition, expected = f"{condition}&&geo.lat<0", [row for row in expected if row["geo"]]
    found = rows_of(trial, files_of(rng, table, 1 + 2 * (number % 2), "parquet"), f"--where={condition}")
    require(len(found) == len(expected), f"{len(found)} rows in place of {len(expected)}")
    for wanted, row in zip(expected, found, strict=True):
        require(row == wanted, f"{row} in place of {wanted}")


def computed_pruning(trial: Trial, seed: str) -> None:
    """A condition on computed columns gives the same result for Parquet as for Arrow, which has no statistics."""
    rng, number = Random(seed), int(seed.rsplit("/", 1)[1])
    table = pa.table({"id": range(ROWS), "k": [n if rng.random() < 0.95 else None for n in range(ROWS)]})
    low, high = rng.randrange(100, ROWS // 4), rng.randrange(ROWS // 2, ROWS - 100)
    query = COMPUTED_CONDITIONS[number % len(COMPUTED_CONDITIONS)].replace("LOW", str(low)).replace("HIGH", str(high))
    query += rng.choice(["", " --reduce=sum(id*0.1),count(k)", " --by=id%3 --reduce=count"])
    outputs = []
    for extension in ["parquet", "arrow"]:
        files = files_of(rng, table, 1, extension)
        lookup = {"l.csv": f"k,v\n{low},1\n{high + 1},2\n".encode()}
        outcome = trial.execute(Command(["map", *files, "-O", "csv", *query.split()], files | lookup), False)
        require(outcome.exit == 0, f"exit code {outcome.exit}: {outcome.stderr.strip()}")
        outputs.append((outcome.stdout, outcome.stderr.count("warning")))
    require(outputs[0] == outputs[1], "statistics change the result")


def struct_fields(trial: Trial, seed: str) -> None:
    """The fields of Parquet structs give the result that they give as flat columns."""
    rng, number = Random(seed), int(seed.rsplit("/", 1)[1])

    def sometimes(value: object) -> object:
        return value if rng.random() < 0.9 else None

    def struct_of(n: int) -> object:
        inner = {"k": sometimes(f"key {n % 40}"), "x": sometimes(rng.random())}
        return sometimes({"tags": [n] * (n % 3), "n": sometimes(n % 1000), "b": sometimes(inner)})

    nested = pa.table({"id": range(ROWS), "a": list(map(struct_of, range(ROWS)))})
    flat = nested.flatten().flatten()
    flat = flat.rename_columns([name.replace(".", "_") for name in flat.column_names])
    query, (count, on_cluster) = FIELD_QUERIES[number % len(FIELD_QUERIES)], LAYOUTS[number % len(LAYOUTS)]
    found = rows_of(trial, files_of(rng, nested, count, "parquet"), query, on_cluster)
    expected = rows_of(trial, files_of(rng, flat, 1, "parquet"), query.replace(".", "_"))
    require(found == expected, f"the fields give other rows than flat columns for {query}")


def field_pruning(trial: Trial, seed: str) -> None:
    """A condition on nested values gives the same result for Parquet as for Arrow, which has no statistics."""
    rng, number = Random(seed), int(seed.rsplit("/", 1)[1])

    def sometimes(value: object) -> object:
        return value if rng.random() < 0.9 else None

    def struct_of(n: int) -> object:
        inner = {"text": sometimes(f"{n:07}"), "down": sometimes(-n)}
        late = n if n > ROWS // 2 else None
        return sometimes({"tags": [n, ROWS][: n % 3], "b": sometimes(inner), "up": sometimes(n), "late": late})

    table = pa.table({"a": list(map(struct_of, range(ROWS))), "id": range(ROWS)})
    low, high = rng.randrange(1000, 9000), rng.randrange(ROWS // 2, ROWS - 100)
    condition = FIELD_CONDITIONS[number % len(FIELD_CONDITIONS)].replace("LOW", str(low)).replace("HIGH", str(high))
    query = f"--where={condition} " + rng.choice(["", "--select=id", "--by=id%3 --reduce=n=count(*),s=sum(a.up*0.1)"])
    found = rows_of(trial, files_of(rng, table, rng.choice([1, 3]), "parquet"), query)
    expected = rows_of(trial, files_of(rng, table, 1, "arrow"), query)
    require(bool(expected) and found == expected, f"statistics change the result of {query}")


def named_condition(trial: Trial, seed: str) -> None:
    """A condition that reads a named formula keeps the rows that it keeps if the formula is written out."""
    rng, number = Random(seed), int(seed.rsplit("/", 1)[1])
    xs = [rng.random() if rng.random() < 0.9 else None for _ in range(ROWS)]
    table = pa.table(
        {"id": range(ROWS), "k": [n % 90 for n in range(ROWS)], "x": xs, "text": [x and str(x) for x in xs]}
    )
    formula, after = TESTED_FORMULAS[number % len(TESTED_FORMULAS)], AFTER_CONDITION[number % len(AFTER_CONDITION)]
    (count, on_cluster), test = rng.choice(LAYOUTS), rng.choice([">99", "<1", ">=0"])
    files = files_of(rng, table, count, rng.choice(["parquet", "parquet", "arrow"]))
    query = f"{after} --on-error=skip"
    found = rows_of(trial, files, f"--let=f={formula} --where=f{test} {query}", on_cluster)
    expected = rows_of(trial, files, f"--where={formula}{test} {query}")
    require(found == expected, f"naming {formula} changes the result of {test} {query}")


def ordered_input(trial: Trial, seed: str) -> None:
    """A table that is stored in the order of its key, or in the opposite one, gives the rows of a shuffled table."""
    rng, number = Random(seed), int(seed.rsplit("/", 1)[1])
    ties, descends = rng.choice([1, 7]), number % 4 == 3
    xs = [rng.random() if rng.random() < 0.9 else None for _ in range(ROWS)]
    table = pa.table(
        {"id": range(ROWS), "k": [n // ties for n in range(ROWS)], "x": xs, "text": [x and str(x) for x in xs]}
    )
    # Rows that tie stay in their order.
    starts = rng.sample(range(0, ROWS, ties), len(range(0, ROWS, ties)))
    shuffled = table.take([n for start in starts for n in range(start, min(start + ties, ROWS))])
    calls = " ".join(f"--set=w{index}={call}" for index, call in enumerate([*ORDERED_CALLS, "rank()"]))
    query, (count, on_cluster) = f"{calls} --order-by=k{':desc' * descends}", LAYOUTS[number % len(LAYOUTS)]
    found = rows_of(trial, files_of(rng, table, count, "parquet"), query, on_cluster)
    require(
        found == rows_of(trial, files_of(rng, shuffled, 1, "parquet"), query), "the stored order changes the result"
    )
    lagged = [None] * 5000 + [row["x"] for row in found[:-5000]]
    require([row["w1"] for row in found] == lagged, "lag differs from its definition")


CHECKS = {
    field_pruning: len(FIELD_CONDITIONS),
    named_condition: len(TESTED_FORMULAS) * len(AFTER_CONDITION),
    ordered_input: 4,
    latest_rows: len(SELECTIONS) * len(LAYOUTS),
    tied_rows: len(TIED_KEYS),
    large_limit: 2,
    nested_pruning: 4,
    struct_fields: len(FIELD_QUERIES) * len(LAYOUTS),
    computed_pruning: len(COMPUTED_CONDITIONS),
}
