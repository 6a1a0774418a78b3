"""Turns a release's documentation examples into test functions."""

import re
from collections.abc import Iterator
from pathlib import Path
from textwrap import indent

from .crates import PUBLIC_CRATES, crate_roots

FENCED = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
# Shadows `println!` for the example, so that the test can compare what it prints.
EMBED = """\
mod embed {{
    thread_local!(static PRINTED: std::cell::RefCell<String> = Default::default());

    macro_rules! println {{
        ($($argument:tt)*) => {{{{
            let line = format!($($argument)*);
            PRINTED.with_borrow_mut(|printed| *printed += &(line + "\\n"))
        }}}};
    }}

{program}
    #[test]
    fn prints_what_it_printed() {{
        main().expect("the example runs");
        assert_eq!(PRINTED.take(), r#"{expected}"#);
    }}
}}"""


def examples(root: Path) -> Iterator[str]:
    """Yields the tests for the crate documentation, docs/LIBRARY.md and examples/embed.rs."""
    roots = crate_roots(root)
    for crate in (crate for crate in PUBLIC_CRATES if crate in roots):
        lines = re.findall(r"^//! ?(.*)$", roots[crate].read_text(), re.MULTILINE)
        yield from _tests(f"{crate}_doc", "\n".join(lines))
    if (page := root / "docs/LIBRARY.md").exists():
        yield from _tests("library_page", page.read_text())
    program = re.sub(r"^(//!|#!\[).*\n+", "", (root / "examples/embed.rs").read_text(), flags=re.MULTILINE)
    yield EMBED.format(program=indent(program, "    "), expected=(root / "examples/embed.expected").read_text())


def _tests(name: str, markdown: str) -> Iterator[str]:
    blocks = [code for language, code in FENCED.findall(markdown) if language in ("", "rust")]
    for number, block in enumerate(blocks, 1):
        code = re.sub(r"^# ", "", block, flags=re.MULTILINE)
        returns = " -> Result<(), Box<dyn std::error::Error>>" if code.endswith(">(())\n") else ""
        yield f"#[test]\nfn {name}_{number}(){returns} {{\n{indent(code, '    ')}}}"
