"""A program that is ready to run a job."""

import math
import time
from collections.abc import Callable
from dataclasses import dataclass, field


@dataclass
class Subject:
    rows: int
    run: Callable[[], list[float]]
    # The best time for a row, and the results of the last turn.
    nanoseconds: float = math.inf
    values: list[float] = field(default_factory=list)

    def take_turn(self) -> None:
        begun = time.perf_counter()
        self.values = self.run()
        self.nanoseconds = min(self.nanoseconds, (time.perf_counter() - begun) * 1e9 / self.rows)
