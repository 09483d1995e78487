"""Tests of what needs no cluster: `python3 -B scripts/clients/tests.py`."""

import itertools
import unittest

import lines
import records
from checks import behind, check_order
from cluster import Failed
from lines import Record
from transaction_kills import verify


class Lines(unittest.TestCase):
    def test_every_record_survives_its_line(self):
        for record in itertools.islice(records.varied(frozenset()), 100):
            self.assertEqual(lines.read(lines.write(record)), record)
            consumed = lines.Consumed(3, 14, record)
            self.assertEqual(lines.read_consumed(lines.write_consumed(*consumed)), consumed)


class Order(unittest.TestCase):
    def log(self, *numbers: int) -> dict:
        return {(0, at): Record(b"key", str(number).encode()) for at, number in enumerate(numbers)}

    def test_what_is_there_once_and_in_order_passes(self):
        check_order(self.log(0, 1, 2), 3)

    def test_a_record_that_was_written_twice_is_told(self):
        with self.assertRaisesRegex(Failed, "1 records were written twice"):
            check_order(self.log(0, 1, 1), 2)

    def test_a_record_that_comes_too_late_is_told(self):
        with self.assertRaisesRegex(Failed, "record 1 .* comes after 2"):
            check_order(self.log(0, 2, 1), 3)


class Commits(unittest.TestCase):
    def lags(self, offset: int | None, partition: int = 0) -> list[dict]:
        return [{"partition": partition, "offset": offset, "high_watermark": 182}]

    def members(self) -> list[list[lines.Consumed]]:
        """Partition 0 went from the first to the second, and both have read record 75."""
        parts = [range(76), range(75, 182)]
        return [[lines.Consumed(0, at, Record(None, None)) for at in part] for part in parts]

    def test_only_the_end_is_right_for_most_clients(self):
        self.assertEqual(behind(self.lags(182), []), [])
        self.assertEqual(behind(self.lags(76), []), self.lags(76))

    def test_a_late_commit_of_the_former_owner_passes(self):
        self.assertEqual(behind(self.lags(76), self.members()), [])

    def test_an_offset_at_which_no_member_stopped_is_told(self):
        for lags in [*map(self.lags, [None, 75, 77, 181]), self.lags(76, partition=1)]:
            self.assertEqual(behind(lags, self.members()), lags)


class Transactions(unittest.TestCase):
    WRITTEN = "commit-0-0 abort-0-1 commit-0-2"

    def verify(self, *partitions: str) -> None:
        read = [[*values.split(), "commit-last"] for values in partitions]
        verify([self.WRITTEN.split()] * 2, read, is_atomic=True)

    def test_the_last_commit_of_a_killed_producer_is_in_both_partitions_or_neither(self):
        self.verify("commit-0-0", "commit-0-0")
        self.verify("commit-0-0 commit-0-2", "commit-0-0 commit-0-2")
        with self.assertRaisesRegex(Failed, "only one partition"):
            self.verify("commit-0-0 commit-0-2", "commit-0-0")

    def test_a_lost_repeated_reordered_or_aborted_value_fails(self):
        for read in "commit-0-2", "commit-0-0 commit-0-0", "commit-0-2 commit-0-0", self.WRITTEN:
            with self.assertRaisesRegex(Failed, "wrong sequence"):
                self.verify(read, read)


if __name__ == "__main__":
    unittest.main()
