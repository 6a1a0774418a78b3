"""A `map` job that another engine runs on each of its partitions."""

from collections.abc import Iterable
from typing import Any

import pyarrow as pa

from ._command import converted, execute
from ._errors import InputError
from ._native import merge_partials
from ._results import Table


class PartitionedJob:
    """It is checked on an `empty` table, which also gives the columns of its result. It can be pickled."""

    def __init__(self, empty: object, formula: str, options: dict[str, Any]) -> None:
        for name in ("cluster", "context", "output", "format", "rejects", "file_column"):
            if options.get(name) is not None:
                raise InputError(f"{name} does not apply to the partitions of another engine")
        self._formula = formula
        # The engine runs a task per core.
        self._options = {"slots": 1, "progress": False, **options}
        self.reduces = bool(options.get("reduce"))
        self._empty_partial = self.partial(empty) if self.reduces else b""
        # A formula over ungrouped aggregates may fail without rows.
        self.has_rows = not self.reduces or bool(options.get("by") or options.get("group_by"))
        self.empty_result: Any = None
        if self.has_rows:
            self.empty_result = self.merge([]) if self.reduces else self.rows(empty)

    def rows(self, partition: object) -> Any:
        return execute("map", self._formula, partition, self._options, is_partition=True)

    def partial(self, partition: object) -> bytes:
        return bytes(execute("partial", self._formula, partition, self._options))

    def partial_table(self, partition: object) -> pa.Table:
        return pa.table({"partial": pa.array([self.partial(partition)], pa.binary())})

    def merge(self, partials: Iterable[bytes]) -> Any:
        """Returns a `pyarrow.Table` of groups, or `Aggregates`."""
        result = converted(merge_partials([self._empty_partial, *map(bytes, partials)]), None)
        return result.to_arrow() if isinstance(result, Table) else result
