"""Keeps the parsed arguments of recent calls of `map` on tables in memory."""

import os
from collections.abc import Hashable, Mapping
from typing import Any, Generic, TypeVar

Call = TypeVar("Call")

# Each holds a file descriptor.
_CALLS_MAX = 8
_KEY_LENGTH_MAX = 16_384
# These name no file, table or cluster.
_KEYWORDS = {
    "as_", "by", "division", "drop", "exact", "group_by", "having", "keep_order", "let", "limit", "naive_timestamps",
    "null_as", "on_error", "order_by", "progress", "quiet", "reduce", "rename", "select", "set", "slots", "sort",
    "strict", "types", "unique", "var", "where", "_ordered",
}  # fmt: skip


def _is_literal(value: Any, depth: int = 3) -> bool:
    """Returns whether `repr` tells a value from all others."""
    if (kind := type(value)) in (dict, list, tuple):
        items = [*value, *value.values()] if kind is dict else value
        return depth > 0 and all(type(item) is str or _is_literal(item, depth - 1) for item in items)
    return kind in (str, float, bool) or (kind is int and value.bit_length() <= 64)


def text_of(formula: object, options: Mapping[str, Any]) -> str | None:
    """Returns a text that determines how these arguments are parsed, if there is a short one."""
    if type(formula) is not str or not _KEYWORDS.issuperset(options) or not _is_literal(list(options.values())):
        return None
    text = repr((formula, options))
    return text if len(text) <= _KEY_LENGTH_MAX else None


class RecentCalls(Generic[Call]):
    """A call is removed while it runs, so that threads never share one. A forked process starts with none."""

    def __init__(self) -> None:
        self._calls: dict[Hashable, Call] = {}
        os.register_at_fork(after_in_child=self._calls.clear)

    def take(self, key: Hashable) -> Call | None:
        return self._calls.pop(key, None)

    def evict(self) -> Call | None:
        """Removes the oldest call if another would displace it."""
        keys = list(self._calls)
        return self.take(keys[0]) if len(keys) >= _CALLS_MAX else None

    def keep(self, key: Hashable, call: Call) -> None:
        self._calls[key] = call
        for oldest in list(self._calls)[:-_CALLS_MAX]:
            self.take(oldest)
