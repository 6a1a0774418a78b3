"""The checker accepts serial histories and rejects each kind of anomaly."""

import unittest

from .model import Event, Kind, Outcome, Row, State, Write, explaining, is_part_of_any, serial_results

OLD = [Row("o", 0, 0), Row("o", 1, 1)]
A = [Row("a", 0, 0), Row("a", 1, 2)]
B = [Row("b", 0, 1)]
APPEND = Write("a", Kind.APPEND, (0, 2))
KEYED = Write("a", Kind.APPEND, (0, 2), is_keyed=True)
OVERWRITE = Write("b", Kind.OVERWRITE, (1,))
REWRITE = Write("r", Kind.REWRITE)


def ok(write, *times):
    return Event(write, Outcome.SUCCEEDED, *times)


def rewritten(rows):
    return [row._replace(trail="-r") for row in rows]


def accepts(history, rows, before=OLD):
    return bool(explaining(serial_results([State(tuple(before))], history), rows))


class Checker(unittest.TestCase):
    def test_concurrent_jobs_take_either_order(self):
        assert accepts([ok(APPEND), ok(OVERWRITE)], B)
        assert accepts([ok(APPEND), ok(OVERWRITE)], B + A)

    def test_finished_job_precedes_later_one(self):
        assert not accepts([ok(OVERWRITE, 0, 1), ok(APPEND, 2, 3)], B)

    def test_lost_append_is_rejected(self):
        assert not accepts([ok(APPEND)], OLD)

    def test_duplicate_rows_are_rejected(self):
        assert not accepts([ok(APPEND)], OLD + A + A)

    def test_rows_of_failed_job_are_rejected(self):
        assert not accepts([Event(APPEND, Outcome.FAILED)], OLD + A)

    def test_unknown_job_counts_wholly_or_not_at_all(self):
        history = [Event(APPEND, Outcome.UNKNOWN)]
        assert accepts(history, OLD)
        assert accepts(history, OLD + A)
        assert not accepts(history, OLD + A[:1])

    def test_interrupted_overwrite_never_mixes_versions(self):
        results = serial_results([State(tuple(OLD))], [Event(OVERWRITE, Outcome.UNKNOWN)])
        assert is_part_of_any(results, OLD[:1])
        assert not is_part_of_any(results, OLD[:1] + B)

    def test_rewrite_keeps_concurrent_append(self):
        history = [ok(REWRITE), ok(APPEND)]
        assert accepts(history, rewritten(OLD) + A)
        assert accepts(history, rewritten(OLD + A))
        assert not accepts(history, rewritten(OLD))

    def test_partition_overwrite_keeps_other_partitions(self):
        history = [ok(Write("b", Kind.OVERWRITE_PARTITIONS, (1,)))]
        assert accepts(history, OLD[:1] + B)
        assert not accepts(history, B)

    def test_partition_rewrite_changes_one_partition(self):
        assert accepts([ok(Write("r", Kind.REWRITE_PARTITION, (1,)))], OLD[:1] + rewritten(OLD[1:]))

    def test_two_creations_cannot_both_succeed(self):
        assert not serial_results([State()], [ok(Write("a", Kind.CREATE, (0,))), ok(Write("b", Kind.CREATE, (1,)))])

    def test_key_appends_once(self):
        assert accepts([ok(KEYED), ok(KEYED)], OLD + A)
        assert not accepts([ok(KEYED), ok(KEYED)], OLD + A + A)

    def test_key_outlives_overwrite(self):
        assert not accepts([ok(KEYED, 0, 1), ok(OVERWRITE, 2, 3), ok(KEYED, 4, 5)], B + A)

    def test_overwritten_unknown_job_leaves_its_key_undecided(self):
        first = serial_results([State()], [Event(KEYED, Outcome.UNKNOWN), ok(OVERWRITE)])
        second = serial_results(explaining(first, B), [ok(KEYED)])
        assert explaining(second, B)
        assert explaining(second, B + A)
