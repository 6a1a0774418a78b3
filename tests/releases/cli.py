"""The command line of scripts/releases."""

import argparse
import os
import re
from pathlib import Path

from .check import check
from .controls import controls
from .package import check_package
from .record import record
from .sandbox import ScenarioError
from .source import ROOT


def main() -> int:
    """Returns the exit code: 0 if all is well, 1 after a failure, 2 for a wrong command line."""
    parser = argparse.ArgumentParser(prog="scripts/releases", description="Compatibility with released versions.")
    commands = parser.add_subparsers(dest="command", required=True)
    recording = commands.add_parser("record", help="write the fixture of a release")
    recording.add_argument("commit", help="abbreviated hash of the released commit")
    recording.add_argument("--binary", type=Path, help="an unoptimised build of the commit (default: build it)")
    commands.add_parser("check", help="compare $QUIPU_BIN (default: target/debug/quipu) with every release")
    commands.add_parser("controls", help="show that each kind of check fails on a tampered fixture")
    commands.add_parser("python", help="compare the installed Python package with every release; see python-test")
    args = parser.parse_args()

    if args.command == "record":
        if not re.fullmatch("[0-9a-f]{7,40}", args.commit):
            parser.error(f"{args.commit} is not a commit hash")
        try:
            record(args.commit, args.binary.resolve() if args.binary else None)
        except ScenarioError as error:
            parser.exit(1, f"cannot record {args.commit}: {error}\n")
        return 0

    binary = Path(os.environ.get("QUIPU_BIN") or ROOT / "target/debug/quipu").resolve()
    if args.command == "python":
        passed, failed = check_package()
    elif binary.is_file():
        passed, failed = check(binary) if args.command == "check" else controls(binary)
    else:
        parser.error(f"{binary} does not exist; run `cargo build`, or set QUIPU_BIN")
    print(f"{passed} passed, {failed} failed")
    return 0 if passed and not failed else 1
