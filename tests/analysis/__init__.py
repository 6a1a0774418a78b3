"""Compares the commands for everyday analysis with DuckDB."""
