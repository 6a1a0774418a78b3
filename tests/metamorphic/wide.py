"""Tables of more than 128 columns, whose scans keep no buffers."""

from random import Random

import pyarrow as pa

from .ordered import LAYOUTS, files_of, rows_of
from .running import Trial, require

ROWS = 9_000
QUERIES = ["--where=id%97==3", "--where=id>4000&&id<4400", "--sort=c1:desc,c4 --limit=30", "--set=x=c0+1 --limit=4200"]


def wide_table(trial: Trial, seed: str) -> None:
    """A wide Parquet table gives the rows that it gives as Arrow."""
    rng, number = Random(seed), int(seed.rsplit("/", 1)[1])

    def drawn(count: int) -> list[int | None]:
        return [rng.randrange(count) if rng.random() < 0.9 else None for _ in range(ROWS)]

    kinds = [
        pa.array(drawn(100), pa.int8()),
        pa.array(drawn(5000), pa.float32()),
        pa.array(drawn(9000), pa.int32()).cast(pa.date32()),
        pa.array(drawn(5)).cast(pa.string()),
        pa.array(drawn(10**9)).cast(pa.string()),
        pa.array(drawn(2)).cast(pa.bool_()),
    ]
    columns = {f"c{n}": pa.concat_arrays([kinds[n % 6][n:], kinds[n % 6][:n]]) for n in range(140)}
    table = pa.table(columns | {"id": range(ROWS)})
    query, (count, on_cluster) = QUERIES[number % len(QUERIES)], LAYOUTS[number % len(LAYOUTS)]
    found = rows_of(trial, files_of(rng, table, count, "parquet"), query, on_cluster)
    expected = rows_of(trial, files_of(rng, table, 1, "arrow"), query)
    require(bool(expected) and found == expected, f"Parquet gives other rows than Arrow for {query}")


CHECKS = {wide_table: len(QUERIES)}
