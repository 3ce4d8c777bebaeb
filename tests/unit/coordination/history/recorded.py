"""A queue that records its history, and the response that a reader gets from it."""

import json

from coordination.queue import commands as c
from coordination.reads.history import report
from coordination.reads.history.stored import HistoryReads
from tests.unit.coordination.drive import DAY, Queue, connection, new_job

YEAR = 366 * DAY


def history_of(state, now_ms, span_ms=YEAR):
    since_ms, width_ms = report.axis(now_ms - span_ms, now_ms)
    history = report.build(HistoryReads(connection(state).execute).since(since_ms), since_ms, now_ms, width_ms)
    return json.loads(json.dumps(history, allow_nan=False))


def populated(id, kind, **params):
    key = " ".join([kind, *(f"{name}={value}" for name, value in params.items())])
    spec = {"command": ["true"], "series": {"key": key, "params": params, "by": "populator"}}
    return new_job(id, kind=kind, spec=json.dumps(spec, separators=(",", ":")).encode())


class RecordingQueue(Queue):
    def __init__(self, path=":memory:"):
        super().__init__(path)
        self.observe()

    def observe(self, *troubles, usage=(), outage=None):
        self.apply(c.Observe(self.now, troubles, usage, outage))

    def run(self, job, **end):
        self.submit(job)
        self.claim(job.id)
        assert self.finish(job.id, **end) is None

    def put(self, name):
        root = f"{len(self.entries):064x}"
        return self.apply(c.PutFiles(self.now, name, root, 1, 1, "data", (), 0, 1, numbers_once=True))["version"]

    def read(self, span_ms=YEAR):
        return history_of(self.state, self.now, span_ms)
