"""Writes the datasets `released` and `released-enum` here with an earlier release's binary: generate.py QUIPU"""

import shutil
import subprocess
import sys
import tempfile
from datetime import date, datetime
from importlib import import_module
from pathlib import Path
from typing import Any

pa: Any = import_module("pyarrow")

if __name__ == "__main__":
    target = Path(__file__).parent / "released"
    shutil.rmtree(target, ignore_errors=True)
    day, second = pa.array([date(2024, 2, 29)], pa.date64()), pa.array([1709211900], pa.timestamp("s"))
    table = pa.table({"city": ["Zürich"], "day": day, "at": second, "t": [datetime(2024, 2, 29, 17)]})
    with tempfile.NamedTemporaryFile(suffix=".arrow") as source:
        with pa.ipc.new_file(source.name, table.schema) as file:
            file.write_table(table)
        options = ["--select", "city,day,at,t", "--partition-by", "city", "-o", f"{target}/"]
        subprocess.run([sys.argv[1], "map", source.name, *options], check=True)
    (target / "_quipu/lock").unlink()

    target = target.with_name("released-enum")
    shutil.rmtree(target, ignore_errors=True)
    enum = Path(__file__).parent / "../columnar/types/enum.parquet"
    subprocess.run([sys.argv[1], "map", str(enum), "--set", "z=1", "-o", f"{target}/"], check=True)
    (target / "_quipu/lock").unlink()
