"""Collects the evidence about one attempt, and says when more is needed. Pure. Times are monotonic seconds.

The steps are fractions of the job's limit for a silence, so that the evidence is complete when the limit is reached.
"""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass

from p2p.worker.hangs import probes, verdict
from p2p.worker.hangs.activity import ProcessActivity
from p2p.worker.hangs.probes import HangProbe
from p2p.worker.hangs.samples import JobSample
from p2p.worker.hangs.verdict import HangEvidence

SAMPLE_SHARE, PROBE_SHARE = 1 / 15, 1 / 4  # between samples, and between probes
USUAL_SHARE = 1 / 6  # a shorter silence is not examined, and samples that are closer together are not compared
STILL_SHARE = 1 / 2  # nothing may have advanced for this long
TIMES_LIMIT = 10  # for a job that is active, or that may still be starting
EARLIER_SAMPLES = 5
LEAST_SECONDS = 60.0  # a shorter silence is never suspicious
TIMES_LONGEST = 4  # a silence is suspicious if it is this many times as long as any earlier one


class Inquiry:
    def __init__(self, rhythm: ProgressRhythm, *, is_gang: bool = False) -> None:
        self.rhythm, self._is_gang = rhythm, is_gang
        self._earlier: deque[JobSample] = deque(maxlen=EARLIER_SAMPLES)  # each was followed by progress
        self._unconfirmed: JobSample | None = None
        self._silent: deque[JobSample] = deque()  # since the last sign of work
        self._probes: deque[HangProbe] = deque(maxlen=2)  # likewise
        self._sampled_at = self.probed_at = -math.inf
        self._work = ""

    @property
    def limit_seconds(self) -> float:
        rhythm = self.rhythm
        return max(rhythm.limit_seconds, 0.0 if rhythm.progress_at > -math.inf else TIMES_LIMIT * rhythm.least_seconds)

    def _is_unusual(self, now: float) -> bool:
        return now - self.rhythm.silent_since >= USUAL_SHARE * self.limit_seconds

    def note_progress(self, progress_at: float, now: float) -> None:
        self.rhythm.note(progress_at, now)
        if self._unconfirmed is not None and self._unconfirmed.at <= self.rhythm.progress_at:
            self._earlier.append(self._unconfirmed)
            self._unconfirmed = None
        if not self._is_unusual(now):
            self._restart("")

    def excuse(self, now: float) -> None:
        """See `ProgressRhythm.excuse`."""
        self.rhythm.excuse(now)
        self._restart("")

    def _restart(self, work: str) -> None:
        self._work = work
        self._silent.clear()
        self._probes.clear()

    def wants_sample(self, now: float) -> bool:
        if self._is_unusual(now):
            return now - self._sampled_at >= SAMPLE_SHARE * self.limit_seconds
        if self._unconfirmed is not None or self.rhythm.progress_at == -math.inf:
            return False
        covered_seconds = self._earlier[-1].at - self._earlier[0].at if self._earlier else 0.0
        return now - self._sampled_at >= min(covered_seconds / 2, self.rhythm.least_seconds)

    def add_sample(self, sample: JobSample) -> None:
        self._sampled_at = sample.at
        if sample.is_paused or not sample.processes:
            self.excuse(sample.at)
        elif not self._is_unusual(sample.at):
            self._unconfirmed = sample
        else:
            self._silent.append(sample)
            while len(self._silent) > 2 and sample.at - self._silent[1].at >= self.limit_seconds:
                self._silent.popleft()
            if (activity := self._activity()) is not None and (work := activity.work()):
                self._restart(work)
                self._silent.append(sample)

    def _activity(self) -> ProcessActivity | None:
        if not self._silent or self._silent[-1].at - self._silent[0].at < USUAL_SHARE * self.limit_seconds:
            return None
        return ProcessActivity(tuple(self._earlier), tuple(self._silent))

    def due_probe(self, now: float) -> ProcessActivity | None:
        """What to probe, if a probe is due. Probes become rare once the job has been reported."""
        limit = self.limit_seconds
        is_settled = now - self.rhythm.silent_since >= 2 * limit and len(self._probes) != 1
        return self._activity() if now - self.probed_at >= limit * (1.0 if is_settled else PROBE_SHARE) else None

    def add_probe(self, activity: ProcessActivity, probe: HangProbe, began_at: float) -> None:
        self.probed_at = began_at
        if not self._silent or self._silent[0].at > activity.last.at:
            return  # the job has advanced in the meantime
        if probe.work or (self._probes and probes.has_moved(self._probes[-1], probe)):
            self._restart(probe.work or "its Python code runs")
        else:
            self._probes.append(probe)

    def finding(self, now: float) -> HangEvidence | None:
        """Why the attempt is suspected to hang, or None."""
        silent_seconds, limit, activity = now - self.rhythm.silent_since, self.limit_seconds, self._activity()
        if silent_seconds < limit:
            return None
        is_still = activity is not None and activity.seconds >= STILL_SHARE * limit and len(self._probes) > 1
        if is_still and activity is not None and self._probes[-1].processes.keys() == activity.last.processes.keys():
            found = verdict.judge(activity, self._probes[-1], self.rhythm.silent_since, is_gang=self._is_gang)
            may_be_starting = not activity.has_past and silent_seconds < TIMES_LIMIT * self.rhythm.least_seconds
            return None if may_be_starting and found.doubt != verdict.NO_PAST else found
        if silent_seconds < TIMES_LIMIT * limit or len(self._earlier) < 2:
            return None
        return HangEvidence(self._work or "its processes could not be examined", "it may still be working")


@dataclass(slots=True)
class ProgressRhythm:
    """Learns how long a job is silent between two signs of progress. Pure. Times are monotonic seconds.

    The start-up before the first progress is not learned, because it says nothing about the work that follows.
    """

    silent_since: float
    least_seconds: float = LEAST_SECONDS
    longest_seconds: float = 0.0
    progress_at: float = -math.inf
    _looked_at: float = -math.inf

    @property
    def limit_seconds(self) -> float:
        """The length from which a silence is suspicious."""
        return max(self.least_seconds, TIMES_LONGEST * self.longest_seconds)

    def note(self, progress_at: float, now: float) -> None:
        """Takes the time of the newest progress. Earlier progress since the previous call is unknown, so a silence is
        learned only as far as it was seen."""
        if progress_at > self.progress_at:
            if self.progress_at > -math.inf:
                seen_seconds = min(self._looked_at, progress_at) - self.silent_since
                self.longest_seconds = max(self.longest_seconds, seen_seconds)
            self.progress_at, self.silent_since = progress_at, max(self.silent_since, progress_at)
        self._looked_at = now

    def excuse(self, now: float) -> None:
        """Restarts the silence without learning it: the job could not run, or could not be observed."""
        self.silent_since = now
