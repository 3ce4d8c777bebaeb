"""Due times equal those of a cron daemon that looks at the clock every minute, around changes of the local time."""

import random
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo, available_timezones

import pytest

from coordination.jobs.due_times import due_after

DAY = 86_400
# Changes at midnight, by half an hour, by two hours, and a skipped day.
ODD_ZONES = ["America/Havana", "America/Santiago", "Australia/Lord_Howe", "Antarctica/Troll", "Pacific/Apia"]


def local_time(moment, zone):
    return datetime.fromtimestamp(moment, zone).replace(tzinfo=None)


def days_of_change(zone, year):
    first = round(datetime(year, 1, 1, tzinfo=UTC).timestamp())
    days = range(first, first + 366 * DAY, DAY)
    return [day for day in days if local_time(day + DAY, zone) - local_time(day, zone) != timedelta(days=1)] or [first]


def draw_field(rng, size, likely):
    """Its text, and the values that it matches."""
    step, values = rng.randrange(2, size), sorted({rng.choice(likely), rng.randrange(size)})
    return rng.choice(
        [
            ("*", range(size)),
            (f"*/{step}", range(0, size, step)),
            (str(value := rng.choice(likely)), [value]),
            (",".join(map(str, values)), values),
            (f"{values[0]}-{values[-1]}", range(values[0], values[-1] + 1)),
        ]
    )


def scan(matches, follows_clock, zone, moments):
    """With a fixed time, the daemon handles each local minute once, as soon as the clock has reached it."""
    handled = local_time(moments[0], zone)
    for moment in moments:
        local, reached = local_time(moment, zone), []
        while handled < local:
            handled += timedelta(minutes=1)
            reached.append(handled)
        if any(map(matches, [local] if follows_clock else reached)):
            yield moment


def compare(seed):
    rng = random.Random(seed)
    zone = ZoneInfo(rng.choice(rng.choice([ODD_ZONES, ["Europe/Berlin", "America/New_York"], ZONES])))
    day = rng.choice(days_of_change(zone, rng.choice([2011, rng.randrange(2020, 2040)])))
    (minute, minutes), (hour, hours) = draw_field(rng, 60, [0, 15, 30, 59]), draw_field(rng, 24, [0, 1, 2, 3, 23])
    weekday, weekdays = rng.choice([("*", range(7)), draw_field(rng, 7, [0, 6])])
    cron = f"{minute} {hour} * * {weekday}"

    def matches(local):
        return local.minute in minutes and local.hour in hours and local.isoweekday() % 7 in weekdays

    moments = range(day - DAY, day + 3 * DAY, 60)
    expected = list(scan(matches, "*" in minute + hour, zone, moments))
    change = next((at for at in moments if local_time(at + 60, zone) - local_time(at, zone) != timedelta(0, 60)), day)
    instants = [change + rng.randrange(-3 * 3_600, 3 * 3_600) for _ in range(20)]
    instants += [rng.randrange(day - DAY // 2, day + DAY) for _ in range(5)]
    instants += [due + shift for due in expected if abs(due - change) <= 3_660 for shift in (-1, 0)][::3]
    for now in instants:
        found = due_after(cron, zone, now * 1000 + rng.randrange(1000)) // 1000
        assert min(found, moments.stop) == next((due for due in expected if due > now), moments.stop), (seed, cron, now)


ZONES = sorted(available_timezones())


@pytest.mark.parametrize("seeds", [20, pytest.param(3_000, marks=pytest.mark.campaign("properties"))])
def test_due_times_equal_a_scan_of_every_minute(seeds):
    for seed in range(seeds):
        compare(seed)
