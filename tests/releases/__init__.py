"""Compatibility tests: programs and data of every release must work with the current build.

Each suite observes a binary and returns named JSON values. `record` stores the observations of a release, and `check`
compares them with those of the binary under test.
"""
