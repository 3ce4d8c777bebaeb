"""The records that a `LocalJob` holds. Each says which module writes it. Any module may read them.

A step that prepares or finishes an attempt returns what it has found, which ends up in `Preparation` or
`AttemptOutcome`. The other records belong to parts that observe a running attempt. No record survives a restart of the
node, so an adopted attempt has the defaults.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from coordination import job_warnings
from coordination.job_warnings import JobWarning
from p2p.snapshots.job import RestoredFaults
from p2p.worker.gpu.accounting import CpuWork
from p2p.worker.gpu.devices import Fault


class Preparation(NamedTuple):
    """What a preparing step returns, and what all steps have returned so far.

    Only `p2p.worker.lifecycle.preparing` records it, on the event loop. It no longer changes once the attempt's process
    has started. A step that raises adds nothing.
    """

    warnings: Sequence[JobWarning] = ()  # for the attempt's result
    restore_warnings: Sequence[JobWarning] = ()  # likewise, but the queue also records them before the process starts
    resume_arguments: Sequence[str] = ()  # chosen from `resume_with`, and appended to its command
    gang_interface: Mapping[str, str] = {}  # the variables that name the network interface for a gang's members
    follows_quota_fault: bool = False  # the job's previous attempt on this node failed at a disk quota

    def merged(self, later: Preparation) -> Preparation:
        """Later warnings replace those with the same codes, because a start is repeated after a lost connection."""
        codes = {warning["code"] for warning in later.warnings}
        return Preparation(
            [*(warning for warning in self.warnings if warning["code"] not in codes), *later.warnings],
            later.restore_warnings or self.restore_warnings,
            later.resume_arguments or self.resume_arguments,
            later.gang_interface or self.gang_interface,
            later.follows_quota_fault or self.follows_quota_fault,
        )


@dataclass(slots=True)
class AttemptOutcome:
    """What the finishing steps have found, for the attempt's result.

    Only `p2p.worker.lifecycle.finishing` writes it, and only after the attempt has exited. `outputs` is None until the
    attempt's files are stored, and stays None if it has none to store. The fields below it are set together with it.
    """

    yields_place: bool = False  # no retry will claim its resources, so the next job may have them; see `ExitedAttempts`
    has_folder: bool = True  # False if it was given none (`spec.folder`) and its process created none
    step_failures: Sequence[str] = ()  # the internal errors of the steps that were skipped
    outputs: bytes | None = None  # packed; empty if its files include no outputs
    owes_outputs: bool = True  # False if it has written some, or was stopped to run again; see `rest_is_scratch`
    storage_failure: str = ""  # why it fails although its process succeeded
    warnings: Sequence[JobWarning] = ()


@dataclass(slots=True)
class QuotaVerdict:
    """Whether a disk quota explains the attempt's failure. Only `p2p.worker.disk.quota_faults` writes it, once, while
    it holds the exit back."""

    is_exceeded: bool | None = None  # None unless its failure was examined
    was_unknown: bool = False  # the node learned of the quota during this attempt, so its snapshots had left no room


@dataclass(slots=True)
class EnvironmentNotes:
    """What went wrong with the job's environment. Only `p2p.features.environments.worker` writes it. An environment may
    be stored after the job has started, so the notes can grow while it runs, and heartbeats show them."""

    warnings: list[JobWarning] = field(default_factory=list)
    known_failure: tuple[str, str] | None = None  # a last line of stderr, and the cause to report in place of it


@dataclass(slots=True)
class ImageRemarks:
    """What the user should know about the job's image. Only the preparing steps of `p2p.features.containers` write it,
    before the process starts."""

    note: str = ""  # shown while it runs, and in its result
    hint: str = ""  # shown only if it fails, because it may explain the failure


@dataclass(slots=True)
class FollowingNotes:
    """The problems of the folders that a job follows, and under "" those of a service's publications.
    `last_checks` has one entry for each folder whose follower has started."""

    warnings: dict[str, list[JobWarning]] = field(default_factory=dict)  # by folder; heartbeats show them
    last_checks: list[Callable[[], list[JobWarning]]] = field(default_factory=list)  # called after its exit; they block


@dataclass(slots=True)
class AttemptGpuUse:
    """What happened to the attempt's GPUs. Each group of fields has one writer in this package."""

    # `allocations` sets these when it registers the attempt.
    given_ms: int | None = None  # None if the attempt was adopted after a restart
    unattributed_mb: dict[str, int] = field(default_factory=dict)  # see `devices.unattributed_mb`; at the claim
    # `gpu_faults` sets these. The first fault is never replaced.
    fault: Fault | None = None  # of one of its GPUs
    is_examined: bool = False  # its GPUs have been read since it exited, or need not be
    ended_ms: int | None = None
    # `occupancy` sets these.
    conflicts: dict[tuple[str, str], str] = field(default_factory=dict)  # by GPU and intruding job
    advice: str = ""  # if it has used a GPU that it was not given

    @property
    def warnings(self) -> list[JobWarning]:
        if not self.conflicts:
            return []
        conflicts = job_warnings.first_of(list(self.conflicts.values()))
        return [job_warnings.GPU_CONFLICT(". ".join(filter(None, [conflicts, self.advice])))]


@dataclass(slots=True)
class Heartbeat:
    """What heartbeats report of the attempt besides its own progress, and what they have reported. Each field has one
    writer. A problem is empty while there is none, and its writer clears it when it is solved."""

    checkpoint_problem: str = ""  # `checkpoints`: why the current file is rejected
    snapshot_problem: str = ""  # `job_snapshots`: why its newest files are in no snapshot
    snapshots_fail: bool = False  # `job_snapshots`: the problem is an error, and not a long save
    unprotected_warning: str = ""  # `undeclared`: about large files in its working directory that no snapshot covers
    outside_warning: str = ""  # `outside_files`: likewise, outside its project
    # `heartbeats` sets these.
    has_warned: bool = False  # the leader may have a warning, which it keeps until it gets an empty one
    start_reported: bool = False
    # `activity` sets these.
    shows_preparation: bool = False  # a step of its preparation was reported as its progress
    reported_warning: str = ""  # the problems that the leader knows
    progress_mtime_ms: int = 0
    progress_bad_mtime_ms: int = 0  # of a file that could not be read
    cpu_work: CpuWork | None = None  # of a job with GPUs


@dataclass(slots=True)
class AttemptProgress:
    """The signs of progress from which `p2p.loops.hang_watch` decides whether the attempt hangs. Each field has one
    writer. Times are monotonic."""

    saved_at: float = -math.inf  # `job_snapshots`: when it last saved a file
    measured_at: float = -math.inf  # `metric_watch`: when it last reported a metric
    last_at: float = -math.inf  # `hang_watch`: of any sign, also of another member of its gang
    hang: str = ""  # `hang_watch`: the evidence, while it is suspected to hang


NO_FAULTS = RestoredFaults()


@dataclass(slots=True)
class Resumption:
    """Whether the attempt continues from its restored files. `p2p.worker.snapshots.resume_check.checks` writes it,
    except that `new_work` writes `continues_from`, and the collector of metrics writes `steps_restarted`."""

    has_read_restored: bool | None = None  # None if no checkpoint was restored, or reads cannot be seen
    read_checkpoint_at: float = 0.0  # when the checkpoint that it has read was saved, if that is known
    newest_checkpoint_at: float = 0.0  # likewise, of the newest one that was restored
    has_own_checkpoint: bool = False  # a restored file that was not uploaded is declared or named as a checkpoint
    continues_from: float = 0.0  # when the restored work was saved to which it has added (`new_work`)
    replaced_unread: bool = False  # it has replaced restored checkpoints without having read any
    steps_restarted: str = ""  # such as "its epoch went back from 7 to 1"
    faults: RestoredFaults = NO_FAULTS  # `p2p.snapshots.capture` sets this, once its process has succeeded


@dataclass(slots=True)
class Outside:
    """What the node has seen of the attempt's writes outside its project. `p2p.worker.outputs.outside_files`
    writes it, except that `same_path` writes `stored_paths` before the process starts."""

    opened: dict[str, None] = field(default_factory=dict)  # paths that it had open for writing, the newest last
    stored_paths: Sequence[str] = ()  # earlier runs' folders that its files name, and that do not lead to its own
    is_alone: bool = True  # no other confined job of its user was seen on this node
    search_at_age: float = 0.0  # seconds
    has_hung: bool = False  # a search did not finish
