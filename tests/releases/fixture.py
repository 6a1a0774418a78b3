"""Where fixtures are, and how their observations are stored."""

import json
import lzma
from pathlib import Path

from .archive import refuse_local_traces
from .compare import Observations

FIXTURES = Path(__file__).with_name("fixtures")
# Larger files are compressed.
PLAIN_BYTES_MAX = 64_000


def releases() -> list[Path]:
    """Returns the directory of each recorded release."""
    return sorted(path for path in FIXTURES.iterdir() if path.is_dir())


def save(fixture: Path, suite: str, observations: Observations) -> None:
    """Writes SUITE.json or SUITE.json.xz."""
    text = (json.dumps(observations, indent=1) + "\n").encode()
    refuse_local_traces(suite, text)
    if len(text) > PLAIN_BYTES_MAX:
        (fixture / f"{suite}.json.xz").write_bytes(lzma.compress(text))
    else:
        (fixture / f"{suite}.json").write_bytes(text)


def load(fixture: Path, suite: str) -> Observations:
    """Reads what `save` wrote."""
    plain = fixture / f"{suite}.json"
    text = plain.read_bytes() if plain.exists() else lzma.decompress((fixture / f"{suite}.json.xz").read_bytes())
    observations: Observations = json.loads(text)
    return observations
