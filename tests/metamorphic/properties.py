"""Properties of a job: each relates its output to that of a job that differs in one respect."""

import csv
import io
import math
import re
import struct
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from itertools import groupby

from .commands import (
    ACROSS_ROWS,
    AGGREGATES,
    HAVING,
    NULL_VALUES,
    base_formula,
    chosen,
    codec_of,
    computed_of,
    has_table,
    key_of,
    null_values_of,
    partition_of,
    sort_keys_of,
    unique_keys_of,
)
from .options import OPTIONS, Job
from .outputs import decompressed, is_same
from .running import EXIT_DATA, EXIT_ROW_FAILED, Trial, Violation, require
from .tables import Row, table_of


def reference_of(job: Job) -> Job:
    """Returns the same job in one process, from Parquet to a typed output, without the options that keep values."""
    plain = job.without(*(name for name in job.options if OPTIONS[name].keeps_values))
    # Only text has unreadable cells, and `skip` drops their rows.
    source = "csv" if skips(job) and table_of(job).unreadable else "parquet"
    output = "json" if job.is_one_result else "arrow"
    return replace(plain, input=source, output=output, target="stdout").given("--format", output)


def skips(job: Job) -> bool:
    return "--on-error" in job and chosen(job, "--on-error") == "skip"


def has_rows(job: Job) -> bool:
    return "--reduce" not in job


def reads_other_rows(job: Job) -> bool:
    return "--unique" in job or (bool(computed_of(job)) and base_formula(job) in ACROSS_ROWS)


def require_same_rows(job: Job, expected: list[Row], rows: list[Row]) -> None:
    require(len(rows) == len(expected), f"{len(rows)} rows in place of {len(expected)}")
    if "--partition-by" in job:
        # Each partition has its rows in order.
        key = partition_of(job)
        partitions = [list(group) for _, group in groupby(rows, lambda row: row[key])]
        rows = []
        for wanted in expected:
            own = next((left for left in partitions if left and is_same(job, wanted[key], left[0][key])), None)
            require(own, f"no partition has the row {wanted}")
            rows.append((own or []).pop(0))
    for number, (wanted, row) in enumerate(zip(expected, rows, strict=True), 1):
        for name in differences(job, wanted, row):
            raise Violation(f"row {number}: {name} is {row[name]!r} in place of {wanted[name]!r}")


def differences(job: Job, expected: Row, row: Row) -> list[str]:
    return [name for name in row if name in expected and not is_same(job, expected[name], row[name])]


def cells(rows: list[Row]) -> list[str]:
    """Returns the rows in a form that tells `1.10` from `1.1`."""
    return list(map(repr, rows))


def formats(trial: Trial, job: Job) -> None:
    """Values and nulls depend neither on the formats nor on where the job runs."""
    require_same_rows(job, trial.rows(reference_of(job)), trial.rows(job))


def several_files(trial: Trial, job: Job) -> None:
    """A table in several Parquet files gives the rows that it gives in one."""
    if job.command != "map" or "--file-column" in job or (job := reference_of(job)).input != "parquet":
        return
    if job.random("several files").random() < 0.1:
        # Short files are decoded whole, and longer ones only for the rows that pass the filter.
        job = job.given("least rows", "1600")
    require_same_rows(job, trial.rows(job), trial.rows(job.given("several files", "")))


def long_text(trial: Trial, job: Job) -> None:
    """A text table whose blocks go to several slots gives the rows that it gives as Parquet."""
    is_scanned = job.command == "map" and job.input in ("csv", "ndjson") and "--cluster" not in job
    if is_scanned and job.random("long text").random() < (0.25 if has_rows(job) else 0.65):
        formats(trial, job.given("least rows", "13000").given("--slots", "3"))


def inputs(trial: Trial, job: Job) -> None:
    """The output has the table's cells; an unreadable one is null, and --null-as fills nulls."""
    if not (has_table(job) and has_rows(job)):
        return
    by_id = {row["id"]: row for row in table_of(job).rows}
    for row in trial.rows(job):
        expected = dict(by_id.get(int(str(row["id"])), {})) if "id" in row else {}
        expected |= {name: NULL_VALUES[name][1] for name in null_values_of(job) if expected.get(name, 0) is None}
        for name in differences(job, expected, row):
            raise Violation(f"id {row['id']}: {name} is {row[name]!r} in place of {expected[name]!r}")


def sort(trial: Trial, job: Job) -> None:
    """--sort, or else --order-by, permutes the rows, stably and with nulls last. --sort changes no cell."""
    option = "--sort" if "--sort" in job else "--order-by"
    if option not in job:
        return
    if reads_other_rows(job) and option == "--order-by":
        # The order changes the values, so the job is compared with itself sorted by the same keys.
        rows = trial.rows(reference_of(job).without("--drop", "--limit"))
        require(cells(rows) == cells(in_order(rows, sort_keys_of(job, option))), "the rows are not in order")
        return
    job = job.without("--limit", "--partition-by", *(["--order-by"] if option == "--sort" else []))
    changed = Counter(cells(trial.rows(job))) - Counter(cells(trial.rows(job.without(option))))
    require(not changed, f"the unsorted output lacks {next(iter(changed), None)}")
    unsorted = trial.rows(reference_of(job).without(option, "--drop"))
    require_same_rows(job, in_order(unsorted, sort_keys_of(job, option)), trial.rows(job))


def in_order(rows: list[Row], keys: list[tuple[str, bool]]) -> list[Row]:
    for name, descends in reversed(keys):
        present = [row for row in rows if row[name] is not None]
        present.sort(key=lambda row, name=name: order_of(row[name]), reverse=descends)
        rows = present + [row for row in rows if row[name] is None]
    return rows


def order_of(value: object) -> tuple[bool, object]:
    is_nan = isinstance(value, float) and math.isnan(value)
    return (is_nan, 0 if is_nan else value)


def limit(trial: Trial, job: Job) -> None:
    """--limit gives a prefix."""
    if "--limit" in job:
        job = job.without("--partition-by")
        expected = cells(trial.rows(job.without("--limit")))[: int(chosen(job, "--limit"))]
        require(cells(trial.rows(job)) == expected, "the rows are not the first of all")


def where(trial: Trial, job: Job) -> None:
    """--where gives a subset, and its negation the other rows."""
    if "--where" not in job or not has_rows(job) or reads_other_rows(job):
        return
    job = job.without("--limit")
    condition = chosen(job, "--where")
    prefix, holds = "=" * condition.startswith("="), f"coalesce({condition.removeprefix('=')}, false)"
    negated = job.given("--where", f"{prefix}!{holds}")
    parts = Counter(cells(trial.rows(job))) + Counter(cells(trial.rows(negated)))
    # `skip` drops a row with an unreadable cell only if the job reads it, so all three jobs must read the same columns.
    always = f"{prefix}{holds} || true"
    whole = job.given("--where", always) if skips(job) else job.without("--where")
    require(parts == Counter(cells(trial.rows(whole))), "the two subsets are not all rows")


def unique(trial: Trial, job: Job) -> None:
    """--unique keeps the first row of each key."""
    if "--unique" not in job or not has_rows(job) or reads_other_rows(job.without("--unique")) or skips(job):
        return
    job = reference_of(job).without("--sort", "--limit", "--select", "--drop")
    if unique_keys_of(job) == ["*"] and ("--draw" in job or "--over" in job):
        # The draws and points of a sample are not among the columns that are compared.
        return
    first: dict[str, Row] = {}
    for row in trial.rows(job.without("--unique")):
        first.setdefault(repr([row.get(name, row) for name in unique_keys_of(job)]), row)
    require(cells(trial.rows(job)) == cells(list(first.values())), "the rows are not the first of their keys")


def having(trial: Trial, job: Job) -> None:
    """--having keeps the groups in which its aggregate passes the test."""
    if "--having" not in job:
        return
    job, condition = reference_of(job).without("--limit"), chosen(job, "--having")
    groups = trial.rows(job.without("--having").given("extra aggregate", HAVING[condition]).given("shows extra", ""))
    bound = int(condition.split()[-1])
    expected = [group for group in groups if (value := group.pop("extra")) is not None and int(str(value)) > bound]
    require(cells(trial.rows(job)) == cells(expected), "the groups are not those that pass")


def over(trial: Trial, job: Job) -> None:
    """`over` gives each row the aggregate that --by gives its group."""
    if "--by" not in job or skips(job):
        return
    job = reference_of(job).without("--sort", "--order-by", "--limit", "--having", "--drop", "--rename", "--select")
    aggregate, key = job.random("over").choice([text for text in AGGREGATES if "+" not in text]), key_of(job)
    groups = {repr(group[key]): group["n"] for group in trial.rows(job.given("--reduce", aggregate))}
    rows = job.without("--reduce").given("extra column", f"over({aggregate}, {{{key}}})").given("shows extra", "")
    for row in trial.rows(rows):
        expected = groups[repr(row[key])]
        require(is_same(job, expected, row["extra"]), f"{aggregate} is {row['extra']!r} in place of {expected!r}")


def edits(trial: Trial, job: Job) -> None:
    """--drop and --rename change no other cell."""
    if job.options & {"--drop", "--rename"} and not skips(job):
        rows = trial.rows(job.without("--drop", "--rename"))
        require_same_rows(job.without("--partition-by"), rows, trial.rows(job))


def another_column(trial: Trial, job: Job) -> None:
    """Another column or aggregate changes no existing one, even if it fails or reads an unreadable cell."""
    if skips(job):
        return
    pool = ["{qty} + 1", "{price} * 2", *(["year({day})", "{amount} + 1"] if has_table(job) else [])]
    formula = job.random("extra").choice(["60 % ({qty} - 1)", *pool] if "--on-error" in job else pool)
    larger = job.given("extra column", formula) if has_rows(job) else job.given("extra aggregate", f"sum({formula})")
    rows = [{name: cell for name, cell in row.items() if name != "extra"} for row in trial.rows(larger)]
    for before, after in zip(cells(trial.rows(job)), cells(rows), strict=False):
        require(before == after, f"{before} became {after}")
    require(len(rows) == len(trial.rows(job)), "the number of rows changed")


def distinct(trial: Trial, job: Job) -> None:
    """`distinct` equals the number of groups whose key is not null."""
    if "--by" not in job:
        return
    job = job.without("--sort", "--order-by", "--having", "--drop", "--rename", "--limit")
    job = job.without("--output", "--compression", "--escape-formulas")
    job = replace(job, output="json", target="stdout").given("--format", "json").given("--reduce", "count(*)")
    key = key_of(job)
    count = trial.rows(job.without("--by").given("--reduce", f"distinct({{{key}}})"))[0]["n"]
    named = sum(group[key] is not None for group in trial.rows(job))
    require(count == named, f"{count} distinct values in {named} groups")


def slots(trial: Trial, job: Job) -> None:
    """The bytes of the output do not depend on the number of slots."""
    if job.output == "xlsx" or "--slots" not in job or "--cluster" in job:
        return
    other = job.given("--slots", "2" if chosen(job, "--slots") == "1" else "1")
    contents = [[data for _, data in sorted(trial.succeeded(one).files.items())] for one in (job, other)]
    require(contents[0] == contents[1], "the bytes differ")


def dropped_rows(trial: Trial, job: Job) -> None:
    """No output holds bytes of a row that it does not have."""
    if not (has_table(job) and has_rows(job) and job.options & {"--where", "--unique", "--limit", "--on-error"}):
        return
    if job.output in ("plain", "xlsx") or (job.output in ("parquet", "arrow") and codec_of(job) != "none"):
        return
    kept = {int(str(row["id"])) for row in trial.rows(job)}
    data = b"".join(decompressed(job, data) for data in trial.succeeded(job).files.values())
    for row in [row for row in table_of(job).rows if row["id"] not in kept][:100]:
        traces = [row["note"].split("\n")[0].encode()] if isinstance(row["note"], str) else []
        traces += [struct.pack("<d", row["weight"])] if row["weight"] is not None else []
        require(not any(trace in data for trace in traces), f"the output has bytes of the dropped id {row['id']}")


def failed_rows(trial: Trial, job: Job) -> None:
    """--rejects and --strict-exit agree with the warning about failed rows."""
    if not job.options & {"--rejects", "--strict-exit"}:
        return
    outcome = trial.succeeded(job.without("--quiet"))
    reported = re.search(r"([\d,]+) of [\d,]+ rows? failed", outcome.stderr)
    failed = int(reported[1].replace(",", "")) if reported else 0
    if "--strict-exit" in job:
        require(outcome.exit == (EXIT_ROW_FAILED if failed else 0), f"exit code {outcome.exit} for {failed} rows")
    if "--rejects" in job:
        rejected = len(list(csv.DictReader(io.StringIO((outcome.rejects or b"").decode(), newline=""))))
        require(rejected == failed, f"{rejected} rejects for {failed} failed rows")


def strict(trial: Trial, job: Job) -> None:
    """--strict refuses a job that has a warning, without an output file, and changes no other."""
    outcome, warnings = trial.run(job.given("--strict", "")), trial.succeeded(job.without("--quiet")).warnings
    if outcome.exit == EXIT_DATA:
        require(warnings, f"a job without a warning is refused: {outcome.stderr.strip()}")
        require(job.target == "stdout" or not outcome.files, "a refused job has left its output")
    else:
        # `--strict-exit` is the option for failed rows, and an unused `--select` leaves the result valid.
        others = [text for text in warnings if not re.search(r"rows? failed|--select does not choose", text)]
        require(not others, f"--strict passes in spite of: {others}")
        require(cells(trial.rows(job.given("--strict", ""))) == cells(trial.rows(job)), "the rows differ")


Property = Callable[[Trial, Job], None]
PROPERTIES: list[Property] = [
    formats, inputs, sort, limit, where, unique, having, over, edits, another_column, distinct, slots, dropped_rows,
    failed_rows, several_files, long_text,
]  # fmt: skip
