"""History test of datasets: concurrent writers under faults. See docs/TESTING.md."""
