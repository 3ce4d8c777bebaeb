"""Decides which of the results that a fetch has asked for are missing. Pure."""

from __future__ import annotations

from collections import Counter

from coordination.job_warnings import Trait, has
from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord
from coordination.wording import count
from p2p.transfer.fetching.results import AttemptChoice, AttemptDownload


class Shortfall:
    """`jobs` has the state of each job that lacks its result, or a part of it. A newer record replaces an older one."""

    def __init__(self, choice: AttemptChoice) -> None:
        self._choice = choice
        self._wants_all = not (choice.completed or choice.failed or choice.attempt is not None)
        self._states: dict[str, str] = {}
        self.jobs: dict[str, str] = {}

    def saw(self, record: AnyRecord, left: AttemptDownload | None) -> None:
        """Notes a job's record, and what will be fetched of it."""
        self._states[record["id"]] = record["state"]
        if self._is_missing(record, left) or self._has_dropped(record, left):
            self.jobs[record["id"]] = record["state"]
        else:
            self.jobs.pop(record["id"], None)

    def unlisted(self, array: AnyRecord) -> str:
        """A message about the runs that have no record, or "". Call it after `saw` has got all others."""
        if "counts" not in array:
            return ""
        seen = Counter(state for id, state in self._states.items() if id.partition(".")[0] == array["id"])
        if self._wants_all and not outcome.is_part(array):
            missing = array["count"] - seen.total()
        else:
            missing = array["counts"].get("completed", 0) - seen["completed"]
        why = "not started, or deleted"
        return f"{array['id']}: there are no files of {count(missing, 'run')} ({why})" if missing > 0 else ""

    def _is_missing(self, record: AnyRecord, left: AttemptDownload | None) -> bool:
        if left is not None:
            return left.is_partial
        if record["state"] == "completed":
            return bool(record.get("files_deleted"))
        # Cancelling is how a component or an interactive job ends.
        has_ended = record["state"] == "cancelled" and (outcome.is_part(record) or bool(record.get("interactive")))
        return self._wants_all and not has_ended

    def _has_dropped(self, record: AnyRecord, left: AttemptDownload | None) -> bool:
        """The warnings are those of the newest attempt. They do not concern the files of another one."""
        is_newest = record["state"] == "completed" if left is None else left.attempt == record["attempt"]
        dropped = (has(warning, Trait.DROPS_RESULTS) for warning in outcome.warning_details(record))
        return is_newest and not self._choice.checkpoints and any(dropped)
