"""Metamorphic tests: properties that relate two runs of the binary. See docs/TESTING.md."""
