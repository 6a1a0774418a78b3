"""Generates code that compiles only if every public item, variant, field and method of a release still exists."""

import re
from collections.abc import Iterator
from pathlib import Path

from .crates import PUBLIC_CRATES, Crates, Item, code_of

METHOD = re.compile(r"^    (pub )?(?:const |async )*fn (\w+)(<.*>)?\(((?s:.*?))\)(?:\s+->.*)?(?: \{|;)$", re.MULTILINE)
# A row of the table from which a macro declares the enum of error codes.
TABLE_VARIANT = re.compile(r'^ +([A-Z]\w*), "\w+", ', re.MULTILINE)


def items(root: Path, excepted: set[str]) -> Iterator[str]:
    """Yields one function for each public crate, without the items whose paths are in `excepted`."""
    crates = Crates(root)
    for crate in (crate for crate in PUBLIC_CRATES if crate in crates.roots):
        lines = []
        for path, item in _walk(crates, crate, crates.roots[crate], has_modules=PUBLIC_CRATES[crate]):
            if path not in excepted:
                lines.append(f"use {path} as _;")
                lines += [line for name, line in _members(path, item) if f"{path}::{name}" not in excepted]
        # The imports are for the bounds of generic methods.
        head = [f"use {{{crate}::*, bytes::Buf, std::io::BufRead}};", "fn any<T>() -> T { unreachable!() }"]
        yield f"fn items_of_{crate}() {{\n" + "".join(f"    {line}\n" for line in head + lines) + "}"


def _walk(crates: Crates, prefix: str, module: Path, *, has_modules: bool) -> Iterator[tuple[str, Item]]:
    for name, item in crates.exports(module):
        if item.kind != "mod":
            yield f"{prefix}::{name}", item
        elif has_modules:
            yield from _walk(crates, f"{prefix}::{name}", item.file, has_modules=True)


def _members(path: str, item: Item) -> Iterator[tuple[str, str]]:
    """Yields the name of each member with a statement that needs it."""
    code = code_of(item.file)
    block = re.search(rf"^pub {item.kind} {item.name}\b[^;]*? \{{\n(.*?)^\}}", code, re.MULTILINE | re.DOTALL)
    body = block[1] if block else ""
    if item.kind == "struct":
        for field in re.findall(r"^    pub (\w+):", body, re.MULTILINE):
            yield field, f"let _ = |value: &{path}| {{ let _ = &value.{field}; }};"
    elif item.kind == "enum" and block:
        yield from _variants(path, body)
    elif item.kind == "enum":
        yield from ((variant, f"use {path}::{variant} as _;") for variant in TABLE_VARIANT.findall(code))
    elif item.kind == "trait":
        for _, name, _, _ in METHOD.findall(body):
            yield name, f"{{ fn f<T: {path}>() {{ let _ = T::{name}; }} }}"
    if item.kind in ("struct", "enum", "type"):
        yield from _associated(path, item)


def _variants(path: str, body: str) -> Iterator[tuple[str, str]]:
    for variant, braces in re.findall(r"^    ([A-Z]\w*)( \{[^}]*\})?", body, re.MULTILINE):
        fields = "".join(f"{field}: _, " for field in re.findall(r"(\w+): ", braces))
        yield variant, f"let _ = |value| matches!(value, {path}::{variant} {{ {fields}.. }});"


def _associated(path: str, item: Item) -> Iterator[tuple[str, str]]:
    """Methods of a generic type are named through its aliases."""
    headers = [rf"impl(?:<'\w+>)? {item.name}(?:<'\w+>)?"]
    if alias := re.search(rf"^pub type {item.name} = (\w+)<", code_of(item.file), re.MULTILINE):
        headers.append(rf"impl<[^>]*> {alias[1]}<[A-Z]>")
    files = sorted(item.file.parent.glob("*.rs"))
    code = "".join(code_of(file) for file in files if file.stem != "tests")
    for block in re.findall(rf"^(?:{'|'.join(headers)}) \{{\n(.*?)^\}}", code, re.MULTILINE | re.DOTALL):
        for name in re.findall(r"^    pub const (\w+):", block, re.MULTILINE):
            yield name, f"let _ = {path}::{name};"
        for public, name, generics, parameters in METHOD.findall(block):
            if public:
                yield name, _method(f"{path}::{name}", generics, parameters)


def _method(path: str, generics: str, parameters: str) -> str:
    """A generic method cannot be named alone, so it is called with arguments of its released bounds."""
    if "impl " not in parameters:
        return f"let _ = {path};"
    signature, arguments = [], []
    for index, parameter in enumerate(re.split(r",\s+(?=(?:mut )?\w+: )", parameters.strip().rstrip(","))):
        bound = parameter.partition(": ")[2]
        if closure := re.match(r"impl Fn\w*\((.*?)\)", bound):
            # The types of its parameters need not be exported.
            arguments.append(f"|{', '.join('_' for part in closure[1].split(',') if part)}| any()")
        elif "impl " in bound:
            signature.append(f"a{index}: {bound}")
            arguments.append(f"a{index}")
        else:
            arguments.append("any()")
    return f"{{ fn f{generics}({', '.join(signature)}) {{ let _ = {path}({', '.join(arguments)}); }} }}"
