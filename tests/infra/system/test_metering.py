"""A meter tells a worker's warm-up from its steady work."""

import pytest

from nextscale.infra.system.metering import Meter, UnitTime, get_meter, metering


def test_the_first_unit_of_each_worker_counts_at_the_rate_of_the_later_ones():
    meter = Meter()
    meter.add_units(
        [UnitTime(1, 9, 20, 10), UnitTime(2, 9, 20, 10), UnitTime(1, 1, 2, 10), UnitTime(2, 2, 4, 20)]
    )
    assert (meter.worker_seconds, meter.warm_up_seconds, meter.gpu_seconds) == pytest.approx((5, 16, 10))


def test_without_later_units_nothing_counts_as_warm_up():
    meter = Meter()
    meter.add_units([])
    meter.add_units([UnitTime(1, 9, 0, 10)])
    assert (meter.worker_seconds, meter.warm_up_seconds, meter.cold_workers) == (9, 0, 1)


def test_times_outside_a_step_reach_no_meter():
    with metering() as meter:
        get_meter().add_units([UnitTime(1, 2, 0, 1)])
    get_meter().add_units([UnitTime(1, 5, 0, 1)])
    assert (meter.worker_seconds, get_meter().worker_seconds) == (2, 0)
