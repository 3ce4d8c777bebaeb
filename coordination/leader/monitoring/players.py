"""Finds how far the *players* lag behind: the jobs of a kind with `pending` that follow a name of other work."""

from __future__ import annotations

from coordination.jobs.kinds import Kind
from coordination.leader.submitting.flows import Flow
from coordination.reads.lags import Lag
from coordination.reads.reader import QueueReader


def lags_of(reader: QueueReader, kind: Kind, key: str, flow: Flow) -> list[Lag]:
    """`key` and `flow` are those of one series of a populated kind."""
    if kind.trigger:
        return []
    models = (read for read in flow.readings if read.follows or (read.field == "follow" and not read.number))
    forms = {read.name: read.form for read in models if read.name != flow.publishes}
    return reader.lags.of_series(key, flow.publishes, forms)
