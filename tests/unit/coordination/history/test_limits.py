"""The history's size is bounded, frequent things do not push out rare ones, and the response names what is missing."""

from collections import Counter

from coordination.queue import commands as c
from coordination.queue.history import incidents, moments, subjects
from coordination.queue.history.intervals import HOUR, TIERS
from tests.unit.coordination.drive import DAY, MINUTE, new_job
from tests.unit.coordination.history.recorded import RecordingQueue, populated

NAMES = ("loops/games", "loops/best")


def alert(queue, name, cause="it failed"):
    return c.Trouble("alert", name, "", "warning", cause, queue.now)


def lasts(queue, trouble, ms):
    queue.observe(trouble)
    queue.now += ms
    queue.observe()


def test_steps_are_bounded_and_cover_the_last_year():
    queue, times = RecordingQueue(), []
    for _ in range(3_000):
        queue.now += 5 * HOUR
        times.append(queue.now)
        queue.observe(usage=((queue.now, {"gpu busy": 3_000, "gpu no_jobs": 1_000}),))
    rows = Counter(tier for _, tier, _, _ in queue.rows("history_steps"))
    assert [rows[tier] for tier in range(len(TIERS))] == [tier.most_steps for tier in TIERS]
    history = queue.read(10_000 * DAY)
    count = sum(at_ms >= history["since"] * 1000 for at_ms in times)
    assert count >= 366 * 24 / 5 and len(history["capacity"]["steps"]) < 200
    total = history["capacity"]["total"]
    assert (total["gpu_seconds"], total["busy_gpu_seconds"]) == (4 * count, 3 * count)
    assert total["idle_gpu_seconds"] == {"no_jobs": count}


def test_surplus_variants_are_merged_into_their_kind_and_idle_ones_give_way():
    queue, most = RecordingQueue(), subjects.MOST[subjects.VARIANT]
    for seed in range(most + 50):
        queue.run(populated(f"j{seed}", "play", seed=str(seed)))
    queue.now += 2 * DAY
    queue.run(populated("new", "train", size="9"))
    history = queue.read()
    completed = {(work["kind"], str(work["variant"])): work["total"]["completed"] for work in history["work"]}
    assert len(completed) == most + 1 and sum(completed.values()) == most + 51
    assert (completed["play", "None"], completed["train", "{'size': '9'}"]) == (51, 1)
    assert "variants of play are merged" in history["left_out"][0]


def test_kinds_of_users_give_way_to_recurring_work():
    queue, most = RecordingQueue(), subjects.MOST[subjects.KIND]
    queue.run(populated("first", "play"))
    queue.now += 2 * DAY
    for number in range(2 * most):
        queue.run(new_job(f"j{number}", kind=f"kind{number}"))
    queue.run(populated("last", "train"))
    history = queue.read()
    completed = {work["kind"]: work["total"]["completed"] for work in history["work"]}
    assert len(completed) == most + 1 and (completed["play"], completed["train"], completed["*"]) == (1, 1, most + 2)
    assert "kinds are merged" in history["left_out"][0]


def test_recurring_work_gives_way_to_users_after_32_idle_days():
    queue, most = RecordingQueue(), subjects.MOST[subjects.KIND]
    for number in range(most - 1):
        queue.run(populated(f"j{number}", f"old{number}"))
    queue.now += 32 * DAY - HOUR
    queue.run(new_job("busy", kind="busy"))
    queue.run(new_job("early", kind="early"))
    queue.now += 2 * HOUR
    queue.run(new_job("late", kind="late"))
    completed = {work["kind"]: work["total"]["completed"] for work in queue.read()["work"]}
    assert completed.keys() & {"old0", "old1", "busy", "early", "late"} == {"old1", "busy", "late"}
    assert (completed["*"], sum(completed.values())) == (2, most + 2)


def test_frequent_and_one_off_names_do_not_push_out_a_rare_one():
    queue = RecordingQueue()
    for number in range(1_000):
        queue.now += 8 * HOUR
        queue.put("loops/games")
        if number % 100 == 0:
            queue.put("loops/best")
        if number % 3 == 0:
            queue.put(f"upload{number}")
    history = queue.read()
    listed = {name: [row["version"] for row in history["publications"] if row["name"] == name] for name in NAMES}
    assert listed["loops/best"] == [*range(1, 11)]
    games = listed["loops/games"]
    assert len(games) <= moments.MOST[moments.PUBLICATION] and games[0] == 1 and games[-20:] == [*range(981, 1_001)]
    assert {version // 100 for version in games} == {*range(11)}, "every month has some"
    published = {row["name"]: row["published"] for row in history["names"]}
    assert len(published) == subjects.MOST[subjects.NAME] + 1
    assert (published["loops/games"], sum(published.values())) == (1_000, 1_344)
    assert f"up to {1_344 - len(history['publications']):,} older publications" in history["left_out"][-1]


def test_temporary_names_of_function_calls_are_not_recorded():
    queue = RecordingQueue()
    queue.put("calls/model")
    queue.now += 2 * DAY
    for number in range(subjects.MOST[subjects.NAME]):
        queue.put(name := f"calls/{number:016x}")
        assert queue.apply(c.DropFiles(queue.now, name, 0, by_hand=True)) == 1
    history = queue.read()
    assert [row["name"] for row in history["names"] + history["publications"]] == ["calls/model"] * 2
    assert history["drops"] == history["left_out"] == []


def test_flapping_keeps_its_total_time_and_spares_rare_incidents():
    queue = RecordingQueue()
    lasts(queue, alert(queue, "files_lost"), MINUTE)
    lasts(queue, alert(queue, "failure_rate", "the trainer was broken"), 6 * HOUR)
    for _ in range(300):
        queue.now += MINUTE
        lasts(queue, alert(queue, "failure_rate"), 10_000)
    rare, long, *flaps = queue.read()["incidents"]
    assert (rare["subject"], rare["seconds"]) == ("files_lost", 60)
    assert (long["cause"], long["seconds"], long["times"]) == ("the trainer was broken", 6 * 3_600, 1)
    assert len(flaps) < incidents.MOST_OF_SUBJECT
    assert (sum(flap["times"] for flap in flaps), sum(flap["seconds"] for flap in flaps)) == (300, 3_000)
    assert "incidents are merged" in queue.read()["left_out"][0]


def test_many_subjects_of_one_alert_push_out_only_each_other(monkeypatch):
    monkeypatch.setattr(incidents, "MOST", 50)
    queue = RecordingQueue()
    lasts(queue, alert(queue, "files_lost"), MINUTE)
    for number in range(100):
        lasts(queue, alert(queue, f"gpu_memory_job{number}.1"), MINUTE)
    history = queue.read()
    found = [incident["subject"] for incident in history["incidents"]]
    assert found == ["files_lost", *(f"gpu_memory_job{number}.1" for number in range(51, 100))]
    assert "are dropped" in history["left_out"][0] and queue.read(10 * MINUTE)["left_out"] == []
