"""The checks of the endurance run fail when they should. Run this file to test them."""

import random
import unittest
from collections.abc import Callable

from order import WAIT_MAX_S, OrderCheck, Violation
from verdict import MEASURES, is_complete, judge


def grows(column: str, value_at_minute: Callable[[float], float]) -> bool:
    measure = next(it for it in MEASURES if it.column == column)
    return judge([value_at_minute(sample / 6) for sample in range(540)], measure).grows


def saw_tooth(minute: float, period: float) -> float:
    return 20 + 10 * (minute % period) / period


class Growth(unittest.TestCase):
    def test_a_saw_tooth_passes_at_any_period_up_to_half_of_a_third(self) -> None:
        for tenths in range(5, 151):
            period = tenths / 10
            self.assertFalse(judge([saw_tooth(it / 6, period) for it in range(540)], MEASURES[0]).grows, period)

    def test_growth_that_ends_in_the_first_third_passes(self) -> None:
        self.assertFalse(grows("rss_mib", lambda minute: min(minute, 30)))

    def test_rare_spikes_pass(self) -> None:
        self.assertFalse(grows("p99_ms", lambda minute: 5000 if minute > 80 else 50))

    def test_a_leak_of_64_bytes_per_key_fails(self) -> None:
        noise = random.Random(1)
        self.assertTrue(grows("rss_mib", lambda minute: 20 + noise.random() + minute * 60 * 25 * 64 / 2**20))

    def test_a_steep_leak_is_not_its_own_noise(self) -> None:
        self.assertTrue(grows("rss_mib", lambda minute: 1000 * minute))

    def test_a_descriptor_per_five_joins_fails(self) -> None:
        self.assertTrue(grows("descriptors", lambda minute: 30 + minute // 10))

    def test_a_leak_below_a_saw_tooth_fails(self) -> None:
        self.assertTrue(grows("source_mib", lambda minute: saw_tooth(minute, 2) + minute / 4))

    def test_growth_that_starts_late_fails(self) -> None:
        self.assertTrue(grows("rss_mib", lambda minute: 50 + max(0, minute - 80)))

    def test_a_series_that_stops_or_is_zero_is_incomplete(self) -> None:
        def complete(count: int, value: float) -> bool:
            return is_complete([(10 * it, value) for it in range(count)], end_s=5400, every_s=10)

        self.assertEqual([complete(540, 1), complete(400, 1), complete(540, 0)], [True, False, False])


class Order(unittest.TestCase):
    def setUp(self) -> None:
        self.check = OrderCheck()
        self.check.expect("key", 3, now_s=0)
        self.check.done("key", 0)

    def test_repeats_are_counted_also_after_a_key_has_finished(self) -> None:
        for step in (0, 1, 2, 2):
            self.check.done("key", step)
        self.assertEqual((self.check.unfinished, self.check.repeats), ({}, 2))

    def test_a_record_that_overtakes_another_fails(self) -> None:
        self.assertRaises(Violation, self.check.done, "key", 2)

    def test_a_record_that_was_never_sent_fails(self) -> None:
        self.assertRaises(Violation, self.check.done, "other", 0)

    def test_a_lost_record_fails(self) -> None:
        self.check.check_loss(WAIT_MAX_S)
        self.assertRaises(Violation, self.check.check_loss, WAIT_MAX_S + 1)


if __name__ == "__main__":
    unittest.main()
