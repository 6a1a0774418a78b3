"""Runs one command in the extension: gives its tables paths, shows its progress, and converts its output."""

import json
import os
import re
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

import pyarrow as pa

from ._columns import caveats_of, without_extension_dictionaries
from ._errors import Error, InputError, WaitTimeoutError, warn
from ._fork import job_extension
from ._frames import Frame, Layout, frame_of
from ._native import RunningCommand, TablePath, get_threads
from ._options import keywords, text
from ._projection import Projection, needs_of
from ._recent import RecentCalls, text_of
from ._results import Chart, Table, aggregates, table_of, without_zones
from ._scalars import built_in

_POLL_MS = 20
# An interrupted command gives a master three seconds to cancel its job.
_CLEANUP_MS = 4000
_PROGRESS_PERIOD_S = 0.5
_DECLINED = ("declined",)
_WRITTEN = ("written",)
# The commonest types that have no caveat.
_PLAIN_TYPES = {own.id for own in (pa.null(), pa.int64(), pa.float64(), pa.string(), pa.large_string())}


class Connection:
    """The options that reach a cluster."""

    def __init__(self, token: str | None, options: dict[str, Any]) -> None:
        self._token = token
        self._options = options


class _Notices(NamedTuple):
    """The command reports these, so that strict and quiet apply to them."""

    warnings: list[str]
    caveats: list[tuple[str | None, str, str, bool, bool]]


def execute(
    command: str,
    first: object,
    table: object,
    options: Mapping[str, Any],
    *,
    is_partition: bool = False,
    timeout: float | None = None,
) -> Any:
    """Runs a command. `first` is its formula, its workbook or its job."""
    options = {name: value for name, value in options.items() if value is not None}
    frame = None if table is None or isinstance(table, str | os.PathLike | list | tuple) else frame_of(table)
    key = None
    if frame and command == "map" and (written := text_of(first, options)):
        key = (written, get_threads(), *frame.names)
    job = _RECENT.take(key)
    try:
        if job is None:
            job = _ParsedJob(_RECENT.evict() if key else None)
            job.parse(command, first, frame or table, options)
        return job.needs if command == "columns" else job.run(frame, is_partition, timeout)
    finally:
        if job and key and job.is_reusable:
            _RECENT.keep(key, job)
        elif job:
            job.close()


class _ParsedJob:
    """A command, with the paths of its tables in memory. It can run on any table with the same column names."""

    def __init__(self, evicted: "_ParsedJob | None") -> None:
        self._files: list[TablePath] = []
        # Reusing a path saves creating a file, and often writing a schema into it.
        self._spare_files: list[TablePath] = evicted._files if evicted else []
        # What messages call the tables in memory, by their paths.
        self._titles: dict[str, str] = {}
        self._notices = _Notices([], [])
        # Whether the last run has succeeded without a cluster, which would have consumed the command.
        self.is_reusable = False

    def parse(self, command: str, first: object, table: object, options: dict[str, Any]) -> None:
        for condition in ("where", "having"):
            if isinstance(options.get(condition), bool):
                raise InputError(f"{condition} takes the text of a formula, not a bool")
        cluster = options.pop("cluster", None)
        if isinstance(cluster, str) or (cluster is None and "context" in options):
            cluster = Connection(None, {"cluster": cluster})
        if not isinstance(cluster, Connection | None):
            raise InputError("cluster must be a URL, or come from quipu.connect")
        options = {"slots": get_threads() or None, **(cluster._options if cluster else {}), **options}
        variables = options.pop("var") if isinstance(options.get("var"), Mapping) else {}
        note = self._notices.warnings.append
        variables = [(str(name), built_in(str(name), value, note)) for name, value in variables.items()]
        partition_by = keywords({"partition_by": options.get("partition_by")}).get("partition_by") or []
        self._partitions = [name for _, names in partition_by for name in _names_in(names)]
        self._progress = options.pop("progress", "never" if options.get("quiet") else "auto")
        if self._progress not in (True, False, "always", "never", "auto"):
            raise InputError("progress must be True or False")
        subject = None if first is None else text("the formula" if command != "run" else "the workbook", first)
        writes = bool({"output", "format"} & options.keys())
        self._naive_timestamps = bool(options.pop("naive_timestamps", False))
        # The ordered categoricals that only translated formulas read. Those compare by the order.
        self._ordered = options.pop("_ordered", ())
        order = _order_of(options) if options.pop("keep_order", False) else None
        lookups = []
        if isinstance(options.get("lookup"), Mapping):
            lookups = [_lookup(str(name).strip(), own, self._file_of) for name, own in options.pop("lookup").items()]
        if "from_" in options:
            options["from_"] = self._file_of(options["from_"])
        given = keywords(options)
        # A path without an extension would inherit the job's options for CSV.
        if formats := [(f"{name}.input_format", "arrow") for name, path, _ in lookups if path in self._titles]:
            given["lookup_option"] = [*(given.get("lookup_option") or []), *formats]
        paths = []
        if isinstance(table, Frame):
            if "file_column" in given:
                raise InputError("file_column applies to files, and this table is in memory")
            self._input = self._new_file("the table")
            paths.append(self._input.path)
        elif table is not None:
            paths = [text("a list of paths", own) for own in (table if isinstance(table, list | tuple) else [table])]
        self._keeps_input = command in ("map", "partial") and not writes and isinstance(table, Frame)
        try:
            self._parsed = parsed = job_extension.ParsedCommand(
                "map" if command == "columns" else command, subject, paths, given, lookups, variables
            )
            self.needs = needs_of(parsed, table.names, self._keeps_input) if isinstance(table, Frame) else {}
        except UnicodeError:
            raise InputError("an argument is not valid Unicode", "invalid_utf8") from None
        if order is not None and not self._keeps_input and command != "columns":
            raise InputError("keep_order applies when map takes and returns a table in memory; otherwise use select")
        if self._naive_timestamps and (writes or command.startswith("submit")):
            raise InputError("naive_timestamps applies only to results that the call returns as values")
        self._cluster, self._format = cluster, options.get("format")
        self._order = {} if parsed.selects else order or {}
        self._numbers_rows = self._keeps_input and parsed.keeps_failed_conditions
        # Uploads and the cache read the bytes of the file.
        self._is_in_place = not cluster and not options.get("cache")
        self._is_plain = self._keeps_input and self._is_in_place and parsed.is_plain

    def run(self, frame: Frame | None, is_partition: bool, timeout: float | None) -> Any:
        self.is_reusable = False
        projection = Projection(frame, self.needs, self._numbers_rows, self._is_in_place) if frame else None
        spans: list[range] = []
        # An attempt without a cluster leaves errors, and jobs that it cannot run, to an embedded cluster.
        for is_attempt in (True, False) if self._is_plain else (False,):
            notices = _Notices([*self._notices.warnings], [*self._notices.caveats])
            if projection:
                spans = projection.spans(is_narrow=is_attempt)
                if isinstance(data := projection.table(spans), pa.Table):
                    data = self._checked(data, notices)
                if self._is_in_place:
                    self._input.attach(data, projection.nan_as_null(spans))
                else:
                    self._input.write(data)
            running = job_extension.RunningCommand(
                self._parsed,
                attempted=self._input if is_attempt else None,
                is_remote=self._cluster is not None,
                token=self._cluster._token if self._cluster else None,
                is_in_memory=frame is not None,
                keeps_input=self._keeps_input,
                numbers_rows=self._numbers_rows,
                is_partition=is_partition,
                warnings=notices.warnings,
                caveats=notices.caveats,
            )
            try:
                output = _wait(running, _Progress(self._progress), timeout, self._titles, is_attempt)
            except Error as error:
                error.args = (_titled(str(error), self._titles),)
                raise (projection.cause_of(error) if projection else error) from None
            if output != _DECLINED:
                break
        if is_attempt:
            self._input.detach()
            self.is_reusable = True
        else:
            self.close()
        if output[0] == "rows" and output[2]:
            inputs, new_names, rows, is_collected = output[2]
            indexes: list[int] = []
            positions: list[int] = []
            for own in inputs:
                if own is None:
                    positions.append(len(indexes) + len(positions))
                else:
                    indexes += spans[own]
            new_names = {spans[own].start: name for own, name in new_names.items()}
            output = (*output[:2], Layout(indexes, positions, new_names, rows, self._order, is_collected))
        return converted(output, frame, self._format, naive_timestamps=self._naive_timestamps)

    def close(self) -> None:
        for file in self._files:
            file.close()

    def _new_file(self, title: str) -> TablePath:
        self._files.append(file := self._spare_files.pop() if self._spare_files else job_extension.TablePath())
        self._titles[file.path] = title
        return file

    def _file_of(self, table: object, lookup: str | None = None) -> str:
        if isinstance(table, str | os.PathLike):
            return text("a table", table)
        file = self._new_file("the table" if lookup is None else f"the table of {lookup}")
        file.write(self._checked(frame_of(table).to_arrow(), self._notices, lookup))
        return file.path

    def _checked(self, data: pa.Table, notices: _Notices, lookup: str | None = None) -> pa.Table:
        special = [own for own in data.schema if own.type.id not in _PLAIN_TYPES and own.name not in self._ordered]
        for field in special:
            name = field.name if lookup is None else f"{lookup}.{field.name}"
            for caveat in caveats_of(name, field.type):
                notices.caveats.append((lookup, field.name, *caveat))
                # The name of a partition's directory is text, whatever the format of its files.
                if caveat.applies_to_text and name in self._partitions:
                    caveat.refuse_if_error()
                    notices.warnings.append(caveat.message)
        return without_extension_dictionaries(data) if special else data


_RECENT = RecentCalls[_ParsedJob]()


def needed_columns(names: list[str], formula: str, options: Mapping[str, Any]) -> list[str]:
    """Returns the columns that `map` may read or output, and at least one.

    >>> needed_columns(["k", "count", "Unit Price", "price"], "", {"by": "k", "reduce": "count,sum(unit_price)"})
    ['k', 'Unit Price']
    """
    return [names[index] for index in execute("columns", formula, Frame(None, names), options)] or names[:1]


def _order_of(options: Mapping[str, Any]) -> dict[str, str]:
    """Returns the names in `set`, each with its name in the output."""
    formulas, renames = options.get("set", {}), options.get("rename", {})
    if not (isinstance(formulas, Mapping) and isinstance(renames, Mapping)):
        raise InputError("with keep_order, set and rename must be dicts")
    return {str(name).strip(): str(renames.get(name, name)).strip() for name in formulas}


def _titled(message: str, titles: Mapping[str, str]) -> str:
    return re.sub(r"/proc/self/fd/\d+", lambda path: titles.get(path[0], path[0]), message)


def converted(
    output: tuple[Any, ...], frame: Frame | None, format_name: str | None = None, *, naive_timestamps: bool = False
) -> Any:
    match output:
        case ("rows", stream, layout):
            if frame and layout and (result := frame.numeric_result(stream, layout)) is not None:
                return result
            table = table_of(stream)
            table = without_zones(table) if naive_timestamps else table
            return frame.result(table, layout) if frame else Table(table)
        case ("aggregates", document, types):
            return aggregates(document, types, naive_timestamps)
        case ("job", view):
            return json.loads(view)
        case ("bytes", data):
            return Chart(data.decode()) if format_name == "svg" else data
    return None


def _names_in(text: str) -> list[str]:
    """Splits a list of names, of which some may be in backticks."""
    return [quoted.replace("``", "`") or plain for quoted, plain in re.findall(r"`((?:[^`]|``)*)`|([^,]+)", text)]


def _lookup(name: str, given: object, file_of: Callable[[object, str], str]) -> tuple[str, str, str]:
    """Returns the name, the file and the keys."""
    match given:
        case str() if ":" in given:
            file, _, keys = given.partition(":")
            return name, file, keys
        case (table, str(keys)):
            return name, file_of(table, name), keys
        case (table, [*columns]):
            return name, file_of(table, name), ",".join(map(str, columns))
    raise InputError(f'the lookup {name} must be (table, keys), such as (rates, "currency")')


def _wait(
    running: RunningCommand, progress: "_Progress", timeout: float | None, titles: Mapping[str, str], is_attempt: bool
) -> tuple[Any, ...]:
    begun = time.monotonic()
    notes: list[str] = []

    def report() -> None:
        messages = running.take_messages()
        notes.extend(message for message in messages if not message.startswith("warning: "))
        for message in messages:
            if message.startswith("warning: "):
                warn(_titled(message.removeprefix("warning: "), titles))

    output = None
    try:
        while (output := running.wait(_POLL_MS)) is None:
            if not is_attempt:
                report()
            progress.show(running.progress(), notes)
            if timeout is not None and time.monotonic() - begun >= timeout:
                raise WaitTimeoutError(f"the job has not ended after {timeout} s", "timeout")
        if output != _DECLINED:
            report()
        return output
    except BaseException as error:
        running.interrupt()
        with suppress(Error):
            output = output or running.wait(_CLEANUP_MS)
        if output == _WRITTEN:
            error.add_note("the output is committed, so do not repeat the call")
        if isinstance(error, Error):
            # The job's error matters more than a warning that a filter turns into an exception.
            with suppress(Warning):
                report()
            # The errors of a workbook come as notes.
            if not str(error):
                error.args = ("\n".join(notes),)
        raise
    finally:
        progress.clear()


def _progress_text(done: int, total: int | None, stage: str | None) -> str:
    """With a stage, `done` and `total` measure all stages, and are not rows.

    >>> _progress_text(999, 1000, "merge (2 of 3)"), _progress_text(1500, 3000, None), _progress_text(7, None, None)
    ('99%: merge (2 of 3)', '50%: 1,500 of 3,000 rows', '7 rows')
    """
    if not total:
        return f"{done:,} rows"
    return f"{100 * done // total}%: " + (stage or f"{done:,} of {total:,} rows")


class _Progress:
    """A line on standard error, by default only in a terminal or a notebook."""

    def __init__(self, mode: object) -> None:
        self.mode = mode
        self.shown_at = time.monotonic()
        self.width = 0

    def show(self, progress: tuple[int, int | None, str | None], notes: list[str]) -> None:
        is_watched = "ipykernel" in sys.modules or bool(sys.stderr and sys.stderr.isatty())
        is_on = self.mode in (True, "always") or (self.mode == "auto" and is_watched)
        if is_on and time.monotonic() - self.shown_at >= _PROGRESS_PERIOD_S:
            line = "; ".join([_progress_text(*progress), *notes[-1:]])
            print("\r" + line.ljust(self.width), end="", file=sys.stderr, flush=True)
            self.shown_at, self.width = time.monotonic(), len(line)

    def clear(self) -> None:
        if self.width:
            print("\r" + " " * self.width, end="\r", file=sys.stderr, flush=True)
