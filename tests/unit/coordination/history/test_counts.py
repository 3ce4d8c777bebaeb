"""Each end of a job and each attempt's time count once, whatever happens to the job's record or to the replica."""

import json
from collections import Counter, defaultdict
from random import Random

import pytest

from coordination.queue import commands as c
from coordination.queue.history.intervals import TIERS
from tests.support.queues import open_queue
from tests.support.seeds import seeds
from tests.unit.coordination.drive import DAY, MINUTE, T0, Queue, dump, new_job
from tests.unit.coordination.history.recorded import RecordingQueue, history_of, populated

LANES = {'{"cpus":1.0}': 0, '{"gpus":2}': 2, '{"gpu_share":0.5,"gpus":1}': 0.5}
COUNTERS = ("completed", "failed", "retried", "run_seconds", "gpu_seconds")


class Run:
    """Random lives of jobs. `log` is the plain reference: a row for everything that should count."""

    def __init__(self, seed):
        self.rng, self.queue = Random(seed), RecordingQueue()
        self.log = []  # (unix ms, the work, a counter or "loss", amount)

    def wait(self):
        self.queue.now += 2 * self.rng.choice([0, 500, 20_000, 2 * MINUTE, 20 * MINUTE, 200 * MINUTE])

    def note(self, **amounts):
        self.log += [(self.queue.now, self.work, name, amount) for name, amount in amounts.items()]

    def note_time(self, since_ms):
        seconds = (self.queue.now - since_ms) / 1000
        self.note(run_seconds=seconds, gpu_seconds=seconds * self.gpus)

    def job(self, id):
        rng, queue = self.rng, self.queue
        kind, size, lane = rng.choice(["play", "train"]), rng.choice(["", "9", "9", "9", "13"]), rng.choice([*LANES])
        job = populated(id, kind, size=size) if size else new_job(id, kind=kind)
        self.work, self.gpus = (kind, size, "populator" if size else "user"), LANES[lane]
        queue.submit(job._replace(requires=lane, max_attempts=2))
        self.failures = attempt = 0
        while queue.column(id, "state") == "pending":
            attempt += 1
            queue.claim(id)
            self.attempt(id, attempt)
            if queue.column(id, "state") == "failed" and rng.random() < 0.5:
                queue.retry(id)
                self.failures = 0
        if rng.random() < 0.3:
            queue.prune()

    def attempt(self, id, attempt):
        rng, queue, started_ms = self.rng, self.queue, self.queue.now
        end = rng.choice(["ok", "ok", "ok", "unannounced", "fails", "lapses", "returns", "released", "cancelled"])
        if end != "unannounced":
            queue.begin(id, attempt=attempt)
        self.wait()
        self.note_time(started_ms)
        if end in ("lapses", "returns"):
            queue.apply(c.Expire(queue.now, (c.Lapse(id, attempt, "lease_lapsed", may_return=True),)))
        elif end == "fails":
            queue.finish(id, attempt=attempt, ok=False, result=b'{"loss": 1e9}')
        elif end in ("released", "cancelled"):
            (queue.release if end == "released" else queue.cancel)(id)
        if end in ("fails", "lapses", "returns"):
            self.failures += 1
            self.note(**{"failed" if self.failures == 2 else "retried": 1})
        if end == "returns":
            lapsed_ms = queue.now
            self.wait()
            assert queue.apply(c.Begin(queue.now, "w1", (c.Began(id, attempt, started_ms),), back=True)) == [id]
            self.wait()
            self.note_time(lapsed_ms)
        loss = rng.randrange(100) / 4
        if end in ("ok", "unannounced", "returns"):
            self.note(completed=1, loss=loss)
        for _ in range(2):  # a repeated or a late report counts for nothing
            queue.finish(id, attempt=attempt, started_ms=started_ms, result=json.dumps({"loss": loss}).encode())

    def expected(self, since_ms, width_ms):
        counters, losses = Counter(), defaultdict(list)
        for at_ms, work, name, amount in self.log:
            step = (work, at_ms // width_ms * width_ms / 1000)
            if at_ms >= since_ms and name == "loss":
                losses[step].append(amount)
            elif at_ms >= since_ms:
                counters[*step, name] += amount
        return +counters, {
            step: {"count": len(v), "sum": sum(v), "mean": sum(v) / len(v), "min": min(v), "max": max(v), "last": v[-1]}
            for step, v in losses.items()
        }


@seeds(1, in_campaign=30)
def test_history_equals_a_plain_log_in_every_period_and_on_every_replica(seed, tmp_path):
    run = Run(seed)
    for number in range(600):
        run.job(f"j{number}")
    queue = run.queue
    assert {tier for _, tier, _, _ in queue.rows("history_steps")} > {0}, "some steps were merged"
    for tier in TIERS:
        history = queue.read(tier.span_ms)
        assert history["step_seconds"] * 1000 == tier.width_ms and history["left_out"] == []
        steps = {
            ((work["kind"], work["variant"].get("size", ""), work["by"]), step["at"]): step
            for work in history["work"]
            for step in work["steps"]
        }
        counters = +Counter({(*key, name): step[name] for key, step in steps.items() for name in COUNTERS})
        losses = {key: step["numbers"]["loss"] for key, step in steps.items() if step["numbers"]}
        assert (counters, losses) == run.expected(history["since"] * 1000, tier.width_ms)

    path, entries = str(tmp_path / "state.db"), queue.entries
    for at in range(0, len(entries), 499):  # a replica that restarts, and replays some entries
        replica = open_queue(path)
        replica.apply_batch(entries[max(at - 50, 0) : at + 499])
        replica.close()
    replica = open_queue(path)
    assert dump(replica) == dump(queue.state)
    replica.close()


def test_gang_counts_once_with_the_gpus_of_all_members():
    queue = RecordingQueue()
    queue.submit(new_job("a", requires='{"gpus":4,"nodes":2}'))
    queue.apply(c.ClaimGang(queue.now, 1, (c.Place("w1", None), c.Place("w2", None))))
    queue.begin("a")
    queue.now += 10_000
    queue.finish("a", worker="w1", result=b"0.5")
    queue.finish("a", worker="w2", result=b"7")
    (total,) = (work["total"] for work in queue.read()["work"])
    assert (total["completed"], total["run_seconds"], total["gpu_seconds"]) == (1, 10, 80)
    assert total["numbers"]["result"]["sum"] == 0.5


@pytest.mark.parametrize(
    ("result", "metrics", "kept"),
    [
        ('{"a": NaN, "b": Infinity, "c": -1e999, "d": true, "e": "3", "f": null, "g": [1], "h": 2}', None, {"h": 2}),
        (f'{{"huge": {"9" * 400}, "large": 1.7e308, "small": 1e-320}}', None, {"small": 1e-320}),
        ('{"z": 1, "b": {"c": 2}, "a": 3}', '{"a": [9], "d": [4], "e": [null]}', {"z": 1, "b.c": 2, "a": 3, "d": 4}),
        (f'{{"\\ud800": 1, "a\\u001b": 2, "": 3, "{"n" * 65}": 4, "précision": 5}}', None, {"précision": 5}),
        ("[" * 2_000 + "]" * 2_000, '{"a": 1, "b": []}', {}),
        ("{not json", "[1]", {}),
        (json.dumps({f"n{n}": n for n in range(5_000)}), '{"n7": [7]}', {"n7": 7}),
        (json.dumps({f"n{n}": n for n in range(200)}), None, {f"n{n}": n for n in range(12)}),
    ],
    ids=["no numbers", "extremes", "order", "names", "deep", "invalid", "large", "many"],
)  # fmt: skip
def test_odd_results_complete_and_keep_only_their_plain_numbers(result, metrics, kept):
    queue = RecordingQueue()
    for id in "ab":
        queue.run(new_job(id), result=result.encode(), metrics=metrics and metrics.encode())
    history = queue.read()
    total = history["work"][0]["total"]
    assert total["completed"] == 2
    assert [(name, number["mean"]) for name, number in total["numbers"].items()] == [*kept.items()]
    assert len(history["left_out"]) == (len(kept) == 12)


def test_wrong_clock_deletes_nothing():
    queue = RecordingQueue()
    for number, now in enumerate((T0, T0 + 3_650 * DAY, T0 + MINUTE)):
        queue.now = now
        queue.run(new_job(f"j{number}"))
        queue.observe()
    assert queue.read(DAY)["work"][0]["total"]["completed"] == 3


def test_queue_without_a_history_records_from_the_first_observation():
    queue = Queue()
    queue.submit(new_job("before"), new_job("running"))
    queue.claim("before", "running")
    queue.begin("running")
    queue.finish("before")
    assert history_of(queue.state, T0)["recorded_since"] is None
    assert not any(rows for table, rows in dump(queue.state).items() if table.startswith("history_"))
    queue.now += MINUTE
    queue.apply(c.Observe(queue.now, (), (), None))
    queue.finish("running", started_ms=T0)
    history = history_of(queue.state, queue.now)
    total = history["work"][0]["total"]
    assert (history["recorded_since"], total["completed"], total["run_seconds"]) == (queue.now / 1000, 1, 60)
