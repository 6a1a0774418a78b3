"""Routes and JSON fields from a master's OpenAPI document, and its gRPC definitions."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from .. import grpc
from ..cluster import Master
from ..compare import Json, Observations, includes
from ..sandbox import Sandbox
from ..source import Source

# A string that is one of a few words, or else of some form, has a pattern in place of an enumeration.
PATTERN_WORD = re.compile(r"(?<=[(|])\w+(?=[|)])")


def record(box: Sandbox, _fixture: Path, _source: Source) -> Observations:
    """Returns the release's own description."""
    return _describe(box, recursion_max=1)


def observe(box: Sandbox, _fixture: Path, _recorded: Observations) -> Observations:
    """Expands recursive schemas one level further, since the release may have had a copy in place of a reference."""
    return _describe(box, recursion_max=2)


def _describe(box: Sandbox, recursion_max: int) -> Observations:
    master = Master(box, "master")
    document = master.get("/openapi.json")
    schemas = Schemas(document["components"]["schemas"], recursion_max)
    found: Observations = {}
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            found[f"{method.upper()} {path}"] = includes(_operation(operation, schemas))
    return found | grpc.describe(master)


@dataclass(frozen=True)
class Schemas:
    """The named schemas of a document. References are resolved, because their names are never sent."""

    named: dict[str, Json]
    recursion_max: int

    def fields(self, path: str, schema: Json, within: tuple[str, ...] = ()) -> Iterator[str]:
        """Yields each field with its types and enumerated values."""
        if not isinstance(schema, dict):
            return
        name = schema.get("$ref", "").rpartition("/")[2]
        if name and within.count(name) < self.recursion_max:
            yield from self.fields(path, self.named[name], (*within, name))
        types = schema.get("type", [])
        yield from (f"{path}: {kind}" for kind in ([types] if isinstance(types, str) else types) if kind != "null")
        values = schema.get("enum", []) + PATTERN_WORD.findall(schema.get("pattern", ""))
        yield from (f"{path} = {value}" for value in values)
        for key, member in schema.get("properties", {}).items():
            yield from list(self.fields(f"{path}.{key}", member, within)) or [f"{path}.{key}"]
        yield from self.fields(f"{path}.*", schema.get("additionalProperties"), within)
        yield from self.fields(f"{path}[]", schema.get("items"), within)
        for index, member in enumerate(schema.get("prefixItems", [])):
            yield from self.fields(f"{path}[{index}]", member, within)
        for combinator in ("oneOf", "anyOf", "allOf"):
            for member in schema.get(combinator, []):
                yield from self.fields(path, member, within)


def _operation(operation: Json, schemas: Schemas) -> Iterator[str]:
    yield f"id {operation['operationId']}"
    for parameter in operation.get("parameters", []):
        yield from schemas.fields(f"{parameter['in']} {parameter['name']}", parameter["schema"])
    bodies = {"request": operation["requestBody"]} if "requestBody" in operation else {}
    # The suites `errors` and `session` cover failures.
    bodies |= {status: response for status, response in operation["responses"].items() if status < "400"}
    for name, body in bodies.items():
        yield name
        yield from (f"{name} header {header}" for header in body.get("headers", {}))
        for media_type, content in body.get("content", {}).items():
            yield f"{name} {media_type}"
            yield from schemas.fields(f"{name} $", content.get("schema"))
