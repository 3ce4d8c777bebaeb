"""Bugs that replace one of the real rules at a time, to show that the simulator detects them."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from itertools import count
from typing import Any, NamedTuple
from unittest.mock import patch

from coordination.jobs.series import JobSeries
from coordination.leader import keeper
from coordination.leader.auto_submit import population
from coordination.queue import pruning
from coordination.queue.tables import lineage
from coordination.queue.tables.files import FileTable
from coordination.queue.versions import choosing, keeping, series, stale_starts
from coordination.queue.versions.tracking import Tracking


class Bug(NamedTuple):
    """`violation` is a pattern for the oracle's message. `seed` is the first to try."""

    owner: Any
    name: str
    replacement: Any
    violation: str
    seed: int = 0


def skips_a_new_version(run, name, form, now_ms, used=0, real=choosing.select):
    return real(run, name, form, now_ms, used + bool(used))


def repeats_a_used_version(run, name, form, now_ms, used=0, real=choosing.select):
    return real(run, name, form, now_ms, used - 1)


def chooses_again(run, seq, given, now_ms, used, real=choosing.choose):
    return real(run, seq, {key: given[key] for key in ("name", "version", "choice")}, now_ms, used)


def uses_trigger_when_stale(run, kind, mark, *, was_stale, real=series.note_completed):
    real(run, kind, mark, was_stale=False)


def ignores_newer_versions(*args, real=stale_starts.why_stale):
    why = real(*args)
    return "" if "the newest is now" in why else why


def ignores_other_dropped_inputs(run, kind, job, newest, real=stale_starts.why_stale):
    own = {path: given for path, given in job.get("inputs", {}).items() if given["name"] == job["publish"]}
    return real(run, kind, job | {"inputs": own}, newest)


def forgets_unfinished_jobs(self, run, real=Tracking.__init__):
    real(self, run)
    self.unfinished.clear()


def delays_without_end(state, rule, force, real=population.wait_of):
    return real(replace(state, since_failed=0.0), rule, force)


def records_no_inputs(run, name, version, job, real=lineage.add):
    real(run, name, version, job)
    run("UPDATE lineage SET made_from = '[]' WHERE name = ? AND version = ?", (name, version))


def trims_only_jobs(*args, real=keeping.surplus):
    return real(*args)._replace(versions=[])


def holds_no_producer(*args, real=keeper._plan):
    return real(*args)._replace(held=[])


_keys = count()

BUGS = {
    "skips_a_new_version": Bug(choosing, "select", skips_a_new_version, "^skipped"),
    "repeats_a_used_version": Bug(choosing, "select", repeats_a_used_version, "^given twice"),
    "chooses_again": Bug(choosing, "choose", chooses_again, "^inputs"),
    "uses_trigger_when_stale": Bug(series, "note_completed", uses_trigger_when_stale, "^progress"),
    "publishes_used_versions": Bug(series, "is_superseded", lambda *_: False, "^given twice", seed=2),
    "ignores_newer_versions": Bug(stale_starts, "why_stale", ignores_newer_versions, "^generation repeated"),
    "ignores_other_dropped_inputs": Bug(
        stale_starts, "why_stale", ignores_other_dropped_inputs, "^roll-back undone", seed=2
    ),
    "publishes_dropped_content": Bug(stale_starts, "dropped_version_with", lambda *_: 0, "^roll-back undone", seed=1),
    "reuses_numbers": Bug(FileTable, "_last_dropped", lambda *_: 0, "^number"),
    "records_no_inputs": Bug(lineage, "add", records_no_inputs, "^lineage"),
    "has_no_unique_key": Bug(
        JobSeries, "unique_key", property(lambda self: f"after:{self.kind}/{next(_keys)}"), "^two triggered jobs"
    ),
    "delays_without_end": Bug(population, "wait_of", delays_without_end, "^not submitted", seed=2),
    "deletes_unused_versions": Bug(keeper, "_readers_of_new", lambda _: [], "^keep: .* has not used it"),
    "protects_no_reader": Bug(choosing, "_NOTE", "SELECT ?, ?, ?, ?, ?", "^keep: .* reads it"),
    "trims_only_jobs": Bug(keeping, "surplus", trims_only_jobs, "^not deleted"),
    "holds_no_producer": Bug(keeper, "_plan", holds_no_producer, "^not held", seed=4),
    "leaves_rows": Bug(pruning, "_OF_JOBS", tuple(set(pruning._OF_JOBS) - {"needed_files"}), "^growth"),
    "forgets_unfinished_jobs": Bug(Tracking, "__init__", forgets_unfinished_jobs, "^replica"),
}


def planted(name: str, bugs: Mapping[str, Bug] = BUGS) -> AbstractContextManager[Any]:
    """An empty name plants nothing."""
    return patch.object(*bugs[name][:3]) if name else nullcontext()
