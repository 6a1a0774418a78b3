"""Tables whose layout or types are detected with the help of the job's names."""

import json
from random import Random

from .drift import run
from .running import Trial, require

# Each query has the word `year` in another meaning than that of a column.
OTHER_MEANINGS = [
    "--set=y=year(day)",
    "--set=y=extract(year/**/from/**/day)",
    '--where=note!="year"',
    '--where=note!="a-year-ago"',
    "--set=y=n/*year*/+1",
    "--set=y=year=2;year*n",
    "--set=y==YEAR([@day])",
]
PAGE_QUERIES = [
    "--reduce=count(*)",
    "--reduce=count=count(*),sum(n)",
    '--where=note!="count"',
    "--by=note --reduce=max(n)",
]


def case_number(seed: str) -> int:
    return int(seed.rsplit("/", 1)[1])


def random_rows(rng: Random, name: str) -> list[dict]:
    """Returns rows whose column `name` has numbers that are stored as text."""
    codes = ["1.10", "1.1", *rng.choices(["2", "2.50", "1.1"], k=rng.randrange(8))]
    return [{name: code, "n": n, "day": f"202{n}-01-31", "note": rng.choice("ab")} for n, code in enumerate(codes)]


def as_lines(rows: list[dict]) -> dict[str, bytes]:
    return {"t.ndjson": "".join(f"{json.dumps(row)}\n" for row in rows).encode()}


def as_csv(rows: list[dict]) -> dict[str, bytes]:
    lines = [",".join(rows[0]), *(",".join(map(json.dumps, row.values())) for row in rows)]
    return {"t.csv": "".join(f"{line}\n" for line in lines).encode()}


def other_meanings(trial: Trial, seed: str) -> None:
    """A column is read the same whether or not a function, keyword, string, comment or local variable has its name."""
    query = OTHER_MEANINGS[case_number(seed) % len(OTHER_MEANINGS)]
    for write in (as_lines, as_csv):
        results = []
        for name in ("other", "year"):
            lines, warnings = run(trial, write(random_rows(Random(seed), name)), f"{query} --by={name} --reduce=sum(n)")
            results.append((lines[1:], warnings))
        require(results[0] == results[1], f"{results[1]} in place of {results[0]}")


def json_pages(trial: Trial, seed: str) -> None:
    """Rows in JSON pages, among them empty pages of every form, give the output of one JSON lines file."""
    rng, query = Random(seed), PAGE_QUERIES[case_number(seed) % len(PAGE_QUERIES)]
    rows = random_rows(rng, "code")
    cut = rng.randrange(1, len(rows))
    pages = [{"count": len(part), "data": part} for part in (rows[:cut], rows[cut:])]
    option, omitting = [("", {"count": 0}), ("--json-key=data", {})][case_number(seed) // len(PAGE_QUERIES)]
    for empty in ({}, omitting, {"count": 0, "data": []}, {"count": 0, "data": None}):
        pages.insert(rng.randint(0, len(pages)), empty)
    files = {f"t/{n}.json": json.dumps(page, indent=rng.choice([None, 2])).encode() for n, page in enumerate(pages)}
    expected, _ = run(trial, as_lines(rows), query)
    lines, _ = run(trial, files, f"{query} {option}")
    require(lines == expected, f"{lines} in place of {expected}")


CHECKS = {other_meanings: len(OTHER_MEANINGS), json_pages: 2 * len(PAGE_QUERIES)}
