"""Turns a job into a command line and its files. Formulas name a column as `{price}`."""

import re
import uuid
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal

from .options import Job
from .tables import DECLARED, TYPES, delimiter_of, file_bytes, json_key_of, parquet_parts, separators_of, table_of

FORMULAS = ["{price} * {qty}", "{price} + 1.5", "coalesce({price}, 0.5) * 2", 'if({g} == "a", {price}, 0.0)']
FORMULAS += ["{price} * for(step, 4, (), step < {qty})", "integrate(node, 0, {qty}, node + {price})"]
FORMULAS += ["solve(root, -1e9, 1e9, 2.0 * root - {price})", "{price} * element((1.5, 2.5), abs({qty}) % 2)"]
FORMULAS += [
    "roundup({price}, 1) + mround({qty}, 3) - floor({price}, 0.25) + trunc({price} / 3, 2)",
    "pmt(0.05, 12, {price}) + pv(0.01, {qty}, 5) + fv(0.01, 3, {qty}) + npv(0.1, {qty}, 2) + irr(-9, 20 + abs({qty}))",
    "if(any(bound, (2, 5), bound == {qty}), {price}, float(sum(map(part, (1, 2), part * {qty}))))",
    "cell::finite(cell::key(cell::number({price})) / cell::divisor(abs(cell::value({qty})) + 1))",
    "if(cell::matched(LEN(cell::text({qty})) < 30), 0.5 * len(cell::list(1, 2, {price})), 0.0)",
    "{price} + sum(map(index, indexes((4, 5, 6)), index * {qty}))",
    # A leading `=` also applies to the `TERMS` that follow.
    '=IF(AND({qty}>1,{g}<>"A"),{price}/2,{qty}*15%)',
    "=IFERROR({price}/{qty},0.5)+ROUND(MAX({price},{qty}/4),1)",
]
# These read other rows, so a condition changes their values.
ACROSS_ROWS = [
    "{price} - max({price})", "1.0 * cumsum({qty})", "coalesce(lag({price}, 1, {g}), 0.0)",
    "{price} - over(median({price}), {g})", "1.0 * over(count(*), {g}, {qty})", "1.0 * rank({price}:desc, {g})",
    "0.5 * dense_rank({qty})", "1.0 * row_number({g})", "fill_forward({price}, {g})",
    '1.0 * len(coalesce(lag({g}, 1, {qty}), ""))',
]  # fmt: skip
TERMS = {
    "--var": "k",
    "--draw": "z",
    "--lookup": "coalesce(rate.factor, 1)",
    "--let": "half",
    "--define": "twice({qty})",
    "--functions-from": "thrice({qty})",
    "--division": "{qty} / 2",
    "--end-user": "try(3 / {qty}, 0.25)",
    # It fails where the quantity is 0.
    "--on-error": "12 % {qty}",
}
MIXED_COLUMN = "if({qty} > 5, 1, 2.5)"
COLUMNS = ["{qty} > 3", 'if({qty} > 5, "many", "few")', MIXED_COLUMN, '{g} + "!"', "-{qty}", '={g}&"-"&{qty}/2']
TABLE_COLUMNS = ["{day} + {qty}", "{amount} * 2", "if({paid}, {amount}, -{amount})", "{at}", "is_null({weight})"]
TABLE_COLUMNS += [
    "eomonth({day}, {qty})", "from_unix_time(unix_time({at}) + 1)", "ceiling({amount}, 0.25) - rounddown({amount}, 1)",
    'date_format({day}, "week %V of %G")', 'trunc({at}, "year")', 'part(str({day}), "-", -2)',
    'date_format({at}, "%Y-%m")', "eomonth({at})",
]  # fmt: skip
AGGREGATES = [
    "sum({qty})", "mean({price})", "count({price})", "max({g})", "median({price})", "distinct({qty})", "first({g})",
    "stddev({qty})", "corr({price}, {qty})", "sum({price}) + count(*)", "skewness({price})", "kurtosis({qty})",
    "stddev({price})", "corr({price}, 0.5 * {qty})",
]  # fmt: skip
TAIL_AGGREGATES = ["shortfall({price}, 0.8)", "interval({price}, 0.5, low)"]
TABLE_AGGREGATES = ["sum({amount})", "min({day})", "max({at})", "any({paid})", "distinct({code})", "last({code})"]
TABLE_AGGREGATES += ["min({code})"]
CONDITIONS = ["{qty} > 3", '{g} != "a"', "{price} < 60 && {paid}", '{day} >= "2024-06-01"', "{id} % 3 != 1"]
CONDITIONS += ["{qty} not between 2 and 4", "{g} in ('a', 'b') or {price} is null", "1 < {qty} <= 6"]
CONDITIONS += ['=OR({g}="A",{qty}<3)']
# Each with the aggregate that it reads.
HAVING = {"n > 1": "count(*)", "count({price}) > 2": "count({price})", "max({qty}) > 1": "max({qty})"}
NEW_NAME = "new, name=1"
NULL_VALUES = {
    "qty": ("7", 7),
    "price": ("0", 0.0),
    "g": ('"none"', "none"),
    "paid": ("true", True),
    "day": ('"2000-01-01"', date(2000, 1, 1)),
    "amount": ("0.25", Decimal("0.25")),
}
CODECS = {"parquet": ["none", "snappy", "gzip", "brotli", "lz4", "zstd"], "arrow": ["none", "lz4", "zstd"]}
# Options whose value is the same in every job.
FIXED = {
    "--file-column": "source",
    "--sheet": "Data",
    "--skip-lines": "2",
    "--skip-footer": "1",
    "--comment": "#",
    "--quote": "'",
    "--null": "NA",
    "--encoding": "windows-1252",
    "--date-order": "dmy",
    "--as": "y",
    "--var": "k=3",
    "--let": "half={price} / 2.0",
    "--define": "twice(n) = n * 2",
    "--lookup-types": "rate.factor=float",
    "--lookup-option": "rate.delimiter=;",
    "--correlate": "price,z=0.6",
    "--functions": "all",
    "--deadline": "5m",
    "--name": "generated",
    "--label": "team=tests",
    "--priority": "5",
}
CHOICES = {
    "--seed": ["1", "77"],
    "--rows": ["1", "30", "30", "30", "200", "4200"],
    "--method": ["random", "latin", "sobol"],
    "--division": ["int", "float"],
    "--on-error": ["null", "null", "skip"],
    "--where": CONDITIONS,
    "--having": list(HAVING),
    "--limit": ["1", "3", "10", "4100"],
    "--file-rows": ["1024", "5000"],
    "--slots": ["1", "2", "3"],
}
SWITCHES = {
    "--no-partitions", "--no-header", "--pad", "--trim", "--shared", "--verbose", "--pipelined", "--exact",
    "--strict-exit", "--cache", "--no-wait", "--escape-formulas", "--overwrite", "--append", "--direct",
    "--unsafe-commit", "--overwrite-partitions", "--quiet", "--strict", "--end-user",
}  # fmt: skip
GENERATED = {
    "sweep": [["--over", 'g="a","b","x,y"'], ["--over", "qty=-1:7"], ["--over", "price=0.25,10.5"]],
    "sample": [
        ["--draw", 'g=choice("a","b","x,y")'],
        ["--draw", "qty=integer(-1,7)"],
        ["--draw", "price=normal(9,4)"],
    ],
}
POINTS = ["1,2", "1,2", 'date("2024-02-29"),date("1999-12-31")', 'timestamp("2024-02-29T10:00:00Z")']
FORMULA_OPTIONS = {"--set", "--file", "--as", *TERMS} - {"--on-error"}


def chosen(job: Job, option: str) -> str:
    return job.value(option) or FIXED.get(option) or job.random(option).choice(CHOICES[option])


def has_table(job: Job) -> bool:
    return job.command == "map" or "--from" in job


def headers_of(job: Job) -> dict[str, str]:
    """Returns the header of each input column."""
    return table_of(job).headers if has_table(job) else {name: name for name in ("g", "qty", "price")}


def base_formula(job: Job) -> str:
    rng = job.random("formula")
    return rng.choice(ACROSS_ROWS if rng.random() < (0.6 if "--order-by" in job else 0.25) else FORMULAS)


def computed_of(job: Job) -> dict[str, str]:
    """Returns the formulas of the computed columns, by name."""
    converts = job.random("converts").random() < 0.5 and job.value("has formula") is None
    if job.command == "map" and converts and not job.options & FORMULA_OPTIONS:
        return {}
    formula = " + ".join([base_formula(job), *(term for option, term in TERMS.items() if option in job)])
    if not job.options & {"--set", "--file"}:
        return {chosen(job, "--as") if "--as" in job else "result": formula}
    computed = {"y": formula}
    for option in sorted(job.options & {"--set", "--file"}):
        pool = COLUMNS + (TABLE_COLUMNS if has_table(job) else [])
        computed[f"by_{option[2:]}"] = job.random(option).choice(pool)
    return computed


def key_of(job: Job) -> str:
    keys = ["g", "g", "qty", *(["price", "code"] if has_table(job) else [])]
    key = job.random("--by").choice(keys)
    return "g" if key == "price" and job.value("has no float key") is not None else key


def aggregates_of(job: Job) -> dict[str, str]:
    if given := job.value("--reduce"):
        return {"n": given}
    pool = AGGREGATES + (TABLE_AGGREGATES if has_table(job) else [])
    pool = [text for text in pool if "median" not in text or job.value("has no quantile") is None]
    pool += TAIL_AGGREGATES if job.value("has no tail") is None else []
    texts = job.random("--reduce").sample(pool, 2) + [f"sum({name})" for name in list(computed_of(job))[:1]]
    return {"n": "count(*)"} | {f"r{number}": text for number, text in enumerate(texts)}


def columns_of(job: Job) -> list[str]:
    """Returns the columns of the output that properties compare: inputs by their keys in `TYPES`, others by name."""
    return [name for name in all_columns_of(job) if name != dropped_of(job)]


def all_columns_of(job: Job) -> list[str]:
    """The same before --drop."""
    if "--reduce" in job:
        return [*([key_of(job)] if "--by" in job else []), *aggregates_of(job)]
    return selected_of(job)


def dropped_of(job: Job) -> str | None:
    """No property needs this column, and it is not computed, so no row fails without it."""
    if "--drop" not in job:
        return None
    spare = ["r0"] if "--reduce" in job else [name for name in headers_of(job) if name not in ("id", "g")]
    return job.random("--drop").choice([name for name in spare if name in all_columns_of(job)])


def output_names_of(job: Job) -> dict[str, str]:
    """Returns the name that each of `columns_of` has in the output."""
    names = {name: headers_of(job).get(name, name) for name in columns_of(job)}
    if "--by" in job and job.random("named key").random() < 0.3:
        names[key_of(job)] = "key"
    if "--rename" in job:
        # A directory cannot have the new name.
        spare = [name for name in names if "--partition-by" not in job or name != partition_of(job)]
        names[job.random("--rename").choice(spare)] = NEW_NAME
    return names


def unique_keys_of(job: Job) -> list[str]:
    keys = job.random("--unique").choice([["g"], ["g", "qty"], ["price"], ["*"]])
    # A column whose type depends on the row is refused as a key.
    return ["g"] if keys == ["*"] and MIXED_COLUMN in computed_of(job).values() else keys


def selected_of(job: Job) -> list[str]:
    inputs = list(headers_of(job))
    if "--select" not in job:
        return [*inputs, *sorted(computed_of(job))]
    # A note may have a line break, which plain output cannot tell from the end of a row.
    # Beside a reduction, a selected column is read like one in a formula, which cannot be nested.
    unfit = ("id", "g", "note", *(["geo"] if "--reduce" in job else []))
    others = job.random("--select").sample([name for name in inputs if name not in unfit], 2)
    return [*computed_of(job), *others, "g", *(["id"] if "id" in inputs else [])]


def sort_keys_of(job: Job, option: str = "--sort") -> list[tuple[str, bool]]:
    """Returns each key, and whether it descends."""
    rng = job.random(option)
    names = [name for name in all_columns_of(job) if name != "geo"]
    if option == "--order-by" and "--reduce" in job:
        names = [key_of(job)] if "--by" in job else ["g"]
    elif option == "--order-by":
        names = [name for name in names if name not in computed_of(job)]
    return [(name, rng.random() < 0.5) for name in rng.sample(names, min(len(names), rng.randint(1, 2)))]


def null_values_of(job: Job) -> list[str]:
    return job.random("--null-as").sample(list(NULL_VALUES), 3) if "--null-as" in job else []


def partition_of(job: Job) -> str:
    return key_of(job) if "--by" in job else "g"


def codec_of(job: Job) -> str:
    codecs = CODECS.get(job.output, ["gzip", "zstd"])
    return job.random("--compression").choice(codecs) if "--compression" in job else "none"


def variable_of(header: str) -> str:
    """Returns the identifier that stands for a header."""
    name = re.sub(r"\W+", "_", header).strip("_")
    return f"_{name}" if name[0].isdigit() else name


@dataclass
class Command:
    """Paths are relative to the directory in which it runs."""

    args: list[str] = field(default_factory=list)
    files: dict[str, bytes] = field(default_factory=dict)
    output: str | None = None


def command_of(job: Job) -> Command:
    """Returns the command without the flags of a cluster."""
    command, headers = Command([job.command]), headers_of(job)
    quoted = {name: header if header == name else f"`{header}`" for name, header in headers.items()}

    def add(option: str, value: str) -> None:
        command.args.append(f"{option}={value.format_map(quoted)}")

    def add_file(option: str, name: str, text: str) -> None:
        command.files[name] = text.format_map(quoted).encode()
        add(option, name)

    def column(name: str) -> str:
        return quoted.get(name, name)

    computed = computed_of(job)
    if extra := job.value("extra column"):
        computed["extra"] = extra
    if replacement := job.value("replaced column"):
        name, formula = replacement.split("=", 1)
        computed[variable_of(headers[name])] = formula
    if job.options & {"--set", "--file"} or extra:
        in_file = {name for name in computed if "--file" in job and (name == "by_file" or "--set" not in job)}
        for name in sorted(computed.keys() - in_file):
            add("--set", f"{name}={computed[name]}")
        if in_file:
            add_file("--file", "columns.txt", "".join(f"{name} = {computed[name]}\n" for name in sorted(in_file)))
    else:
        command.args.extend(formula.format_map(quoted) for formula in computed.values())

    if has_table(job):
        name = "table.dat" if "--input-format" in job else f"table.{job.input}"
        name = f"in/part=1/{name}" if "--no-partitions" in job else name
        if job.value("several files") is None:
            command.files[name] = file_bytes(job)
        else:
            name = "parts"
            command.files.update({f"parts/{n}.parquet": part for n, part in enumerate(parquet_parts(job))})
        command.args.extend([name.split("/")[0]] if job.command == "map" else ["--from", name])
    if job.command == "sample" or (job.command == "sweep" and "--over" in job):
        command.args.extend(arg for pair in GENERATED[job.command] for arg in pair)

    for option in sorted(job.options - {"--set", "--file", "--from", "--cluster", *(["--as"] if extra else [])}):
        match option:
            case _ if option in SWITCHES:
                command.args.append(option)
            case "--draw":
                add(option, job.random(option).choice(["z=normal(0,1)", "z=uniform(0,1)", "z=poisson(3)"]))
            case "--over":
                points = job.random(option).choice(POINTS)
                command.args.extend(["--over", f"point={points}"] * (job.command == "sample" or "date" in points))
            case "--null-as":
                for name in null_values_of(job):
                    add(option, f"{headers[name]}={NULL_VALUES[name][0]}")
            case "--input-format":
                add(option, job.input)
            case "--json-key":
                add(option, json_key_of(job))
            case "--delimiter":
                add(option, delimiter_of(job))
            case "--types":
                add(option, ",".join(f"{headers[name]}={ty}" for name, ty in DECLARED.items()))
            case "--names":
                add(option, ",".join(headers[name] for name in TYPES))
            case "--decimal" | "--thousands":
                add(option, separators_of(job)[option == "--thousands"])
            case "--select":
                add(option, ",".join([*map(column, selected_of(job)), *(["extra"] if extra else [])]))
            case "--lookup":
                rates = "key,factor\na,2\nb,30\nc d,4\n"
                command.files["rates.csv"] = rates.replace(
                    ",", ";" if job.options & {"--lookup-option", "--decimal"} else ","
                ).encode()
                add(option, "rate=rates.csv:key={g}")
            case "--on-missing":
                add(option, "error" if "--on-error" in job else "null")
            case "--reduce":
                more = {"extra": text} if (text := job.value("extra aggregate")) else {}
                add(option, ",".join(f"{name}={text}" for name, text in (aggregates_of(job) | more).items()))
            case "--by":
                is_named = output_names_of(job.without("--rename"))[key_of(job)] == "key"
                add(option, "key=" * is_named + column(key_of(job)))
            case "--sort" | "--order-by":
                names = output_names_of(job.without("--rename"))
                keys = [
                    ("key" if names.get(name) == "key" else column(name), down)
                    for name, down in sort_keys_of(job, option)
                ]
                add(option, ",".join(key + ":desc" * down for key, down in keys))
            case "--unique":
                add(option, ",".join(map(column, unique_keys_of(job))))
            case "--drop":
                add(option, column(dropped_of(job) or ""))
            case "--rename":
                old = output_names_of(job.without("--rename"))
                name = next(name for name, new in output_names_of(job).items() if new == NEW_NAME)
                add(option, f"`{old[name]}`=`{NEW_NAME}`")
            case "--rejects":
                add(option, "rejects.csv")
            case "--vars-only":
                add(option, ",".join([*map(variable_of, headers.values()), "k:int", "z", "point", "codes:list(int)"]))
            case "--functions-from":
                add_file(option, "functions.txt", "thrice(n) = n * 3\n")
            case "--idempotency-key":
                add(option, str(uuid.uuid4()))
            case "--output":
                command.output = "out/" if job.target == "directory" else "out." + job.output.replace("plain", "txt")
                add(option, command.output)
            case "--format":
                add(option, job.output)
            case "--compression":
                add(option, codec_of(job))
            case "--partition-by":
                add(option, output_names_of(job)[partition_of(job)])
            case _:
                add(option, chosen(job, option))
    return command
