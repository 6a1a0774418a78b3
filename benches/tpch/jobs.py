"""The jobs of the benchmark, each stated for Quipu, DuckDB and polars."""

import re
from dataclasses import dataclass, field, replace
from datetime import date
from decimal import Decimal
from pathlib import Path
from typing import Any, TypeAlias

# The polars module, a frame or an expression. The type checker runs without polars.
Polars: TypeAlias = Any


@dataclass
class Job:
    name: str
    table: Path
    # The arguments of `quipu map` after the table.
    arguments: list[str]
    sql: str
    frame: Polars
    # The columns that the job needs from `table`, and from other files. No columns means all.
    columns: str = ""
    others: dict[Path, str] = field(default_factory=dict)
    output: str = "csv"
    # Queries that bring the results of Quipu and of the peers into one shape. `{}` stands for the file.
    own_shape: str = "from {}"
    peer_shape: str = "from {}"
    # If `table` is a directory, the files that the job needs.
    files: str = "**/*.parquet"

    def to_parquet(self, shape: str) -> "Job":
        return replace(self, output="parquet", own_shape=shape, peer_shape=shape)


class Source:
    """A file, or a directory of Parquet files, as each program names it."""

    def __init__(self, path: Path, pl: Polars) -> None:
        self.path = path
        self.sql = f"'{path}'" if path.suffix else f"'{path}/**/*.parquet'"
        self.frame = {".csv": pl.scan_csv, ".ndjson": pl.scan_ndjson}.get(path.suffix, pl.scan_parquet)(path)

    def groups(self, name: str, key: str, aggregates: str, results: list[Polars], in_sql: str = "") -> Job:
        sql = f"select {key}, {in_sql or aggregates} from {self.sql} group by 1 order by 1"
        frame = self.frame.group_by(key).agg(results).sort(key, nulls_last=True)
        columns = ",".join([key, *re.findall(r"\((\w+)\)", aggregates)])
        return Job(name, self.path, ["--by", key, "--reduce", aggregates], sql, frame, columns)


def sorted_shape(key: str, row_hash: str) -> str:
    """Returns a query for checksums of a Parquet file's rows and of their order, in which ties may differ."""
    sums = f"sum(hash(file_row_number, {key}))::varchar, sum(hash({key}, {row_hash}))::varchar"
    return f"select {sums} from read_parquet({{}}, file_row_number = true)"


# Quipu writes one row for each aggregate of a job without groups.
ONE_ROW = "select first(value) from {}"
REVENUE = "l_extendedprice * (1 - l_discount)"


def tpch(data: Path, pl: Polars) -> list[Job]:
    lineitem, orders, part = (data / f"{name}.parquet" for name in ["lineitem", "orders", "part"])
    text = data / "lineitem.csv"
    c, rows, csv_rows = pl.col, pl.scan_parquet(lineitem), pl.scan_csv(text, try_parse_dates=True)
    # Decimal products in polars round to the larger scale of their operands.
    revenue = c.l_extendedprice.cast(pl.Decimal(38, 4)) * (1 - c.l_discount)
    float_revenue = c.l_extendedprice * (1 - c.l_discount)

    def between(column: str, first: str, end: str) -> tuple[str, str, Polars]:
        own = f'{column} >= "{first}" && {column} < "{end}"'
        holds = (c(column) >= date.fromisoformat(first)) & (c(column) < date.fromisoformat(end))
        return own, own.replace('"', "'").replace("&&", "and"), holds

    def q1(name: str, table: Path, frame: Polars, net: Polars, wide_net: Polars) -> Job:
        keys = "l_returnflag,l_linestatus"
        sums = f"sum(l_quantity),sum(l_extendedprice),sum({REVENUE}),sum({REVENUE} * (1 + l_tax))"
        aggregates = f"{sums},mean(l_quantity),mean(l_extendedprice),mean(l_discount),count(*)"
        plain = [c.l_quantity, c.l_extendedprice]
        results = [value.sum() for value in [*plain, net, wide_net * (1 + c.l_tax)]]
        results += [*(value.mean() for value in [*plain, c.l_discount]), pl.len()]
        frame = frame.filter(c.l_shipdate <= date(1998, 9, 2)).group_by(keys.split(","))
        return Job(
            name,
            table,
            ["--where", 'l_shipdate <= "1998-09-02"', "--by", keys, "--reduce", aggregates],
            f"select {keys}, {aggregates} from '{table}' where l_shipdate <= '1998-09-02' group by all order by {keys}",
            frame.agg(result.alias(f"a{n}") for n, result in enumerate(results)).sort(keys.split(",")),
            f"{keys},l_quantity,l_extendedprice,l_discount,l_tax,l_shipdate",
        )

    def grouped(name: str, key: tuple[str, str, Polars], value: tuple[str, str, Polars], columns: str) -> Job:
        sql = f"select {key[1]}, {value[1]} from '{lineitem}' group by 1 order by 1"
        frame = rows.group_by(key[2].alias("key")).agg(value[2]).sort("key")
        return Job(name, lineitem, ["--by", key[0], "--reduce", value[0]], sql, frame, columns)

    def one_more(name: str, table: Path, frame: Polars, net: Polars) -> Job:
        shape = "select count(*), sum(net), sum(l_orderkey), sum(length(l_comment)) from {}"
        sql, frame = f"select *, {REVENUE} as net from '{table}'", frame.with_columns(net=net)
        arguments = ["--set", f"net={REVENUE}"]
        return Job(name, table, arguments, sql, frame, output=table.suffix[1:], own_shape=shape, peer_shape=shape)

    year = between("l_shipdate", "1994-01-01", "1995-01-01")
    small = "l_discount >= 0.05 && l_discount <= 0.07 && l_quantity < 24"
    q6 = Job(
        "Q6",
        lineitem,
        ["--where", f"{year[0]} && {small}", "--reduce", "sum(l_extendedprice * l_discount)"],
        f"select sum(l_extendedprice * l_discount) from '{lineitem}' where {year[1]} and {small.replace('&&', 'and')}",
        rows.filter(year[2], c.l_discount.is_between(Decimal("0.05"), Decimal("0.07")), c.l_quantity < 24).select(
            (c.l_extendedprice.cast(pl.Decimal(38, 4)) * c.l_discount).sum()
        ),
        "l_shipdate,l_discount,l_quantity,l_extendedprice",
        own_shape=ONE_ROW,
    )

    month = between("l_shipdate", "1995-09-01", "1995-10-01")
    share = f'share=100 * float(sum(if(like(p.p_type, "PROMO%"), {REVENUE}, 0))) / float(sum({REVENUE}))'
    promoted = pl.when(c.p_type.str.starts_with("PROMO")).then(revenue).otherwise(0)
    q14 = Job(
        "Q14",
        lineitem,
        ["--where", month[0], "--lookup", f"p={part}:p_partkey=l_partkey", "--reduce", share],
        f"select 100 * sum(if(p_type like 'PROMO%', {REVENUE}, 0)) / sum({REVENUE}) "
        f"from '{lineitem}' join '{part}' on p_partkey = l_partkey where {month[1]}",
        rows.filter(month[2])
        .join(pl.scan_parquet(part), left_on="l_partkey", right_on="p_partkey")
        .select(100 * promoted.sum().cast(pl.Float64) / revenue.sum().cast(pl.Float64)),
        "l_shipdate,l_partkey,l_extendedprice,l_discount",
        {part: "p_partkey,p_type"},
        own_shape=ONE_ROW,
    )

    received = between("l_receiptdate", "1994-01-01", "1995-01-01")
    late = "l_commitdate < l_receiptdate && l_shipdate < l_commitdate"
    urgent = c.o_orderpriority.is_in(["1-URGENT", "2-HIGH"])
    q12 = Job(
        "Q12",
        lineitem,
        [
            *["--where", f'contains(("MAIL", "SHIP"), l_shipmode) && {late} && {received[0]}'],
            *["--lookup", f"o={orders}:o_orderkey=l_orderkey"],
            *["--let", 'urgent=o.o_orderpriority == "1-URGENT" || o.o_orderpriority == "2-HIGH"'],
            *["--by", "l_shipmode", "--reduce", "sum(urgent),sum(!urgent)"],
        ],
        "select l_shipmode, count_if(o_orderpriority in ('1-URGENT', '2-HIGH')), "
        "count_if(o_orderpriority not in ('1-URGENT', '2-HIGH')) "
        f"from '{lineitem}' join '{orders}' on o_orderkey = l_orderkey "
        f"where l_shipmode in ('MAIL', 'SHIP') and {late.replace('&&', 'and')} and {received[1]} group by 1 order by 1",
        rows.filter(c.l_shipmode.is_in(["MAIL", "SHIP"]), received[2])
        .filter(c.l_commitdate < c.l_receiptdate, c.l_shipdate < c.l_commitdate)
        .join(pl.scan_parquet(orders), left_on="l_orderkey", right_on="o_orderkey")
        .group_by("l_shipmode")
        .agg(high=urgent.sum(), low=(~urgent).sum())
        .sort("l_shipmode"),
        "l_shipmode,l_commitdate,l_receiptdate,l_shipdate,l_orderkey",
        {orders: "o_orderkey,o_orderpriority"},
    )

    quarter = between("l_shipdate", "1996-01-01", "1996-04-01")
    q15 = Job(
        "Q15",
        lineitem,
        ["--where", quarter[0], "--by", "l_suppkey", "--reduce", f"sum({REVENUE})"],
        f"select l_suppkey, sum({REVENUE}) from '{lineitem}' where {quarter[1]} group by 1 order by 1",
        rows.filter(quarter[2]).group_by("l_suppkey").agg(revenue.sum()).sort("l_suppkey"),
        "l_shipdate,l_suppkey,l_extendedprice,l_discount",
    )

    count, quantity = ("count", "count(*)", pl.len()), ("sum(l_quantity)", "sum(l_quantity)", c.l_quantity.sum())
    special = (
        'like(l_comment, "%special%requests%")',
        "l_comment like '%special%requests%'",
        c.l_comment.str.contains("special.*requests"),
    )
    label = (
        'to_lowercase(l_shipmode) + "/" + left(l_shipinstruct, 4)',
        "lower(l_shipmode) || '/' || left(l_shipinstruct, 4)",
        c.l_shipmode.str.to_lowercase() + "/" + c.l_shipinstruct.str.slice(0, 4),
    )
    score = "sum(exp(-float(l_discount)) * sqrt(float(l_extendedprice)) + ln(float(l_quantity)))"
    discount, price, units = (c(name).cast(pl.Float64) for name in ["l_discount", "l_extendedprice", "l_quantity"])
    score_sql = "sum(exp(-l_discount::double) * sqrt(l_extendedprice::double) + ln(l_quantity::double))"
    return [
        q1("Q1", lineitem, rows, revenue, revenue.cast(pl.Decimal(38, 6))),
        q1("Q1 from CSV", text, csv_rows, float_revenue, float_revenue),
        q6,
        q14,
        q12,
        q15,
        grouped("Q18", ("l_orderkey", "l_orderkey", c.l_orderkey), quantity, "l_orderkey,l_quantity"),
        grouped("like", special, count, "l_comment"),
        grouped("text key", label, count, "l_shipmode,l_shipinstruct"),
        grouped(
            "math",
            ("year(l_shipdate)", "year(l_shipdate)", c.l_shipdate.dt.year()),
            (score, score_sql, ((-discount).exp() * price.sqrt() + units.log()).sum()),
            "l_shipdate,l_discount,l_extendedprice,l_quantity",
        ),
        one_more("Parquet to Parquet", lineitem, rows, revenue),
        one_more("CSV to CSV", text, csv_rows, float_revenue),
    ]


def filters(data: Path, pl: Polars) -> list[Job]:
    table = data / "lineitem.parquet"
    c, rows, few = pl.col, pl.scan_parquet(table), "l_orderkey,l_extendedprice,l_shipdate"
    own, sql = 'l_quantity < 3 && l_shipmode == "AIR"', f"from '{table}' where l_quantity < 3 and l_shipmode = 'AIR'"
    kept, one_part = rows.filter((c.l_quantity < 3) & (c.l_shipmode == "AIR")), "l_partkey == 777"
    total = "sum(if(l_quantity > 25, l_extendedprice, 0))"
    return [
        Job("0.6 % of the rows", table, ["--where", own], sql, kept),
        Job(
            "three columns of them",
            table,
            ["--where", own, "--select", few],
            f"select {few} {sql}",
            kept.select(few.split(",")),
            f"{few},l_quantity,l_shipmode",
        ),
        Job(
            "the rows of one part",
            table,
            ["--where", one_part],
            f"from '{table}' where {one_part}",
            rows.filter(c.l_partkey == 777),
            "l_partkey",
        ),
        Job(
            "conditional sum",
            table,
            ["--reduce", total],
            f"select {total} from '{table}'",
            rows.select(pl.when(c.l_quantity > 25).then(c.l_extendedprice).otherwise(0).sum()),
            "l_quantity,l_extendedprice",
            own_shape=ONE_ROW,
        ),
    ]


def h2o_table(rows: int) -> str:
    """Returns a query for the table G1 of h2o.ai's db-benchmark, with 100 values in the small keys."""

    def drawn(salt: int, count: int) -> str:
        return f"(1 + hash(hash(i + {salt * rows})) % {count})::bigint"

    columns = [f"printf('id%03d', {drawn(n, 100)}) as id{n}" for n in [1, 2]]
    columns.append(f"printf('id%010d', {drawn(3, rows // 100)}) as id3")
    counts = {"id4": 100, "id5": 100, "id6": rows // 100, "v1": 5, "v2": 15}
    columns += [f"{drawn(salt, count)} as {name}" for salt, (name, count) in enumerate(counts.items(), 4)]
    return f"select {', '.join(columns)}, {drawn(9, 10**8)} / 1e6 as v3 from range({rows}) rows(i)"


def h2o(table: Path, pl: Polars) -> list[Job]:
    c = pl.col

    def question(name: str, keys: str, aggregates: str, *results: Polars) -> Job:
        sql = f"select {keys}, {aggregates} from '{table}' group by {keys} order by {keys}"
        frame = pl.scan_parquet(table).group_by(keys.split(",")).agg(results).sort(keys.split(","))
        columns = ",".join([keys, *(value for value in ["v1", "v2", "v3"] if value in aggregates)])
        return Job(name, table, ["--by", keys, "--reduce", aggregates], sql, frame, columns)

    median = question("q6", "id4,id5", "median(v3),stddev(v3)", c.v3.median(), c.v3.std().alias("sd"))
    median.arguments.append("--exact")
    top = question("q8", "id6", "top(2,v3)", c.v3.top_k(2))
    top.sql = f"select id6, unnest(max(v3, 2)) as v3 from '{table}' group by id6 order by id6"
    top.frame = top.frame.explode("v3")
    top.own_shape = "select #1, unnest((#2->>'$[*].value')::double[]) from {} order by all"
    top.peer_shape = "from {} order by all"
    square = question("q9", "id2,id4", "corr(v1,v2) * corr(v1,v2)", pl.corr("v1", "v2") ** 2)
    return [
        question("q1", "id1", "sum(v1)", c.v1.sum()),
        question("q2", "id1,id2", "sum(v1)", c.v1.sum()),
        question("q3", "id3", "sum(v1),mean(v3)", c.v1.sum(), c.v3.mean()),
        question("q4", "id4", "mean(v1),mean(v2),mean(v3)", c("v1", "v2", "v3").mean()),
        question("q5", "id6", "sum(v1),sum(v2),sum(v3)", c("v1", "v2", "v3").sum()),
        median,
        question("q7", "id3", "max(v1) - min(v2)", c.v1.max() - c.v2.min()),
        top,
        square,
        question("q10", "id1,id2,id3,id4,id5,id6", "sum(v3),count(*)", c.v3.sum(), pl.len()),
    ]


def floats_table(rows: int) -> str:
    columns = [f"hash(i + {n * rows}) / 2^64 as {name}" for n, name in enumerate("xyz")]
    return f"select i, {', '.join(columns)} from range({rows}) rows(i)"


def floats(table: Path, pl: Polars) -> list[Job]:
    rows, product, shape = pl.scan_parquet(table), pl.col.x * pl.col.y, "select count(*), sum(p), sum(z) from {}"
    total, more = f"select sum(x * y) from '{table}'", f"select *, x * y as p from '{table}'"
    return [
        Job("sum", table, ["--reduce", "sum(x * y)"], total, rows.select(product.sum()), "x,y", own_shape=ONE_ROW),
        Job("one more column", table, ["--set", "p=x * y"], more, rows.with_columns(p=product)).to_parquet(shape),
    ]
