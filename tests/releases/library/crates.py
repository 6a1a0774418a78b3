"""Finds what a crate exports. It reads source formatted by rustfmt, where top-level items begin in the first column."""

import re
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

# With whether their public modules are documented for users; those of `quipu_calc` are for Quipu's other crates.
PUBLIC_CRATES = {"quipu": True, "quipu_calc": False}
DEFINITION = re.compile(
    r"^pub (?:async |const (?=fn))?(struct|enum|trait|type|fn|const|static|mod) (\w+)", re.MULTILINE
)
REEXPORT = re.compile(r"^pub use ([\w:]+)::(?:\{([^}]*)\}|([\w ]+));", re.MULTILINE)
RENAMED_CRATE = re.compile(r"^pub use (\w+) as (\w+);", re.MULTILINE)
GLOB = re.compile(r"^pub use ([\w:]+)::\*;", re.MULTILINE)
# An enum that a macro declares.
NESTED_ENUM = r"^ +pub enum {name} \{{"


@dataclass(frozen=True)
class Item:
    """A definition. For a module, `file` is the module's own."""

    kind: str
    name: str
    file: Path


def crate_roots(root: Path) -> dict[str, Path]:
    """Returns the lib.rs of each library crate."""
    found = {}
    for manifest in root.rglob("Cargo.toml"):
        name = tomllib.loads(manifest.read_text()).get("package", {}).get("name")
        if name and (library := manifest.parent / "src/lib.rs").exists():
            found[name.replace("-", "_")] = library
    return found


def code_of(file: Path) -> str:
    """Returns a file without comments, attributes, and items that are hidden or exist only in tests."""
    text = re.sub(r"^ *//.*\n", "", file.read_text(), flags=re.MULTILINE)
    text = re.sub(r"^ *#\[(?:doc\(hidden\)|cfg\((?:any\()?test\b.*)\]\n( *)pub ", r"\1", text, flags=re.MULTILINE)
    return re.sub(r"^ *#\[.*?\]\n", "", text, flags=re.MULTILINE | re.DOTALL)


class Crates:
    """Resolves paths across the crates of a workspace."""

    def __init__(self, root: Path) -> None:
        self.roots = crate_roots(root)

    def exports(self, module: Path) -> Iterator[tuple[str, Item]]:
        """Yields the public names of a module with their definitions."""
        for name in [name for _, name in DEFINITION.findall(code_of(module))] + list(_reexports(module)):
            yield name, self._find(module, name)
        yield from self._globbed(module)

    def _globbed(self, module: Path) -> Iterator[tuple[str, Item]]:
        for source in GLOB.findall(code_of(module)):
            yield from self.exports(self._resolve(module, source.split("::"), is_module=True).file)

    def _find(self, module: Path, name: str, *, is_module: bool = False) -> Item:
        code = code_of(module)
        # A private module may have the name of a function that it exports.
        visibility = r"(?:pub\S* )?" if is_module else "pub "
        if re.search(rf"^{visibility}mod {name};", code, re.MULTILINE):
            directory = module.parent if module.stem in ("lib", "mod") else module.with_suffix("")
            file = directory / f"{name}.rs"
            return Item("mod", name, file if file.exists() else directory / name / "mod.rs")
        for kind, defined in DEFINITION.findall(code):
            if defined == name:
                return Item(kind, name, module)
        if re.search(NESTED_ENUM.format(name=name), code, re.MULTILINE):
            return Item("enum", name, module)
        if name not in _reexports(module):
            return dict(self._globbed(module))[name]
        return self._resolve(module, _reexports(module)[name])

    def _resolve(self, module: Path, path: list[str], *, is_module: bool = False) -> Item:
        first, *rest = path
        if first == "crate":
            item = Item("mod", first, next(path / "lib.rs" for path in module.parents if path.name == "src"))
        elif first in self.roots:
            item = Item("mod", first, self.roots[first])
        else:
            item = self._find(module, first, is_module=True)
        for number, segment in enumerate(rest, 1):
            item = self._find(item.file, segment, is_module=is_module or number < len(rest))
        return item


def _reexports(module: Path) -> dict[str, list[str]]:
    """Returns the path behind each name that a module re-exports."""
    found = {alias: [crate] for crate, alias in RENAMED_CRATE.findall(code_of(module))}
    for prefix, several, single in REEXPORT.findall(code_of(module)):
        for entry in filter(None, map(str.strip, (several or single).split(","))):
            found[entry.split()[-1]] = [part for part in [*prefix.split("::"), entry.split()[0]] if part != "self"]
    return found
