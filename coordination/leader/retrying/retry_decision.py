"""Decides whether a failed attempt is retried, and whether it counts. Pure.

The invariant: renaming a program's files or rewording its errors never changes whether it is retried. Users run
programs that we have never seen, so a rule about names or texts would be wrong for some of them. The rules use how the
attempt ended, how long it ran, and what it did to its files. They read an error only to undo a choice of our own, such
as a pipe, a pause or a GPU. Guesses (`JobStanding.saved`, `FailureSigns.import_error`) choose only the delay, the node
and the snapshot of the next attempt.

A retry has these steps:

1. A worker reports a failed attempt, or the leader gives one up because its lease has lapsed. Both lead to
   `with_rulings` in `attempt_ends`.
2. That function builds an `AttemptFailure`. It takes the job's policy, its history and the signs in its result from
   `coordination.reads.retry_facts`, and adds what only the leader knows about nodes and gangs.
3. `decide` applies the first of the `RULES` that matches. The rule's `RetryOutcome` says whether the job fails and
   whether the attempt counts. `_placement` adds when and where the next attempt may start.
4. The leader journals the decision as a `commands.Ruling`, in the entry that ends the attempt. Voters never apply the
   rules themselves, so those of every release act alike, and a rule can change without a migration.
5. `_attempt_failed` in `coordination.queue.state_machine` carries out the ruling. `coordination.queue.retry` describes
   those steps, and has the backoff and the repetitions.

The leader also calls `decide` about a hanging attempt that still runs (`coordination.leader.attempts.hangs`).
"""

from __future__ import annotations

import signal
from collections.abc import Callable
from enum import Enum
from typing import NamedTuple

from coordination.causes import (
    BY_HAND,
    DISK_QUOTA,
    GPU_FAILED,
    GPU_UUIDS,
    HOST_LOST,
    HUNG,
    MEMBER_LOST,
    NEED_DOWN,
    OWN_ERROR,
    PORT_TAKEN,
    REPEATED,
    key_of,
    marked_final,
)
from coordination.job_warnings import first_of
from coordination.queue import commands as c
from coordination.queue.retry import AFRESH, HUB_CACHE, KILLED, LOG_FILES, PAUSE, Repetition, pause_can_cause
from coordination.reads.retry_facts import FailureSigns, JobRetryChoices, JobStanding

MAX_CRASHES, CRASH_WINDOW_MS = 20, 3_600_000  # the history of a job holds about 30 attempts
MAX_RENEWED_ATTEMPTS = 1_000  # later attempts always count
MAX_DOUBTED_ATTEMPTS = 10  # later ones that are soon interrupted count, unless they have advanced
WORTH_A_RETRY_MS = 30_000  # an earlier error of the program goes straight to the user who waits for `run`
LONG_MS = 600_000  # an attempt that ran this long may have saved its own state
NOT_FOUND = 127  # the exit code that shells and the runner use
SIGNAL_CODES = range(128 + 1, 128 + 32)  # with which a shell reports that a signal has killed its command
LOST = HOST_LOST | {MEMBER_LOST}
MEMORY = frozenset({"memory_limit", "out_of_memory"})
STOPPED_WORKING = frozenset({"exit", HUNG, "no_sign_of_life"})
CRASHES = STOPPED_WORKING | MEMORY | {"cuda_oom", DISK_QUOTA}
INTERRUPTIONS = LOST | c.UNSPENT | {GPU_FAILED}
_SAME_TIME_LIMIT = "the same time limit would apply"
_NODE_MAY_SUIT = STOPPED_WORKING | LOST | {GPU_FAILED, "timeout", "memory_limit"}


class RetryOutcome(Enum):
    """What a rule does. The values are the texts of docs/reference/retries.md."""

    FAILS = "Fails"
    COUNTS = "Retried if an attempt is left"
    RENEWS = "Retried, attempts renewed"
    IS_FREE = "Retried, not counted"
    REPEATS = "Repeated once, not counted"


class Rule(NamedTuple):
    code: str
    outcome: RetryOutcome
    description: str  # for docs/reference/retries.md
    applies: Callable[[AttemptFailure], object]
    ending: Callable[[AttemptFailure], str] = lambda failure: ""  # why the job is not tried again, for its error
    cause: Callable[[AttemptFailure], str] = lambda failure: failure.detailed_cause  # for the job's history


class RetryDecision(NamedTuple):
    rule: str  # the code
    is_retried: bool
    cause: str  # for the job's history
    ruling: c.Ruling  # whether the attempts are renewed, the backoff, and the nodes to avoid


# fmt: off
RULES = (
    Rule("not_retryable", RetryOutcome.FAILS,
         "A retry cannot help, as when a secret is missing, or an interactive job had started.",
         lambda f: not f.is_retryable),
    Rule("component", RetryOutcome.RENEWS, "A component's port was taken, or a component that it `needs` was down.",
         lambda f: (f.done.cause == PORT_TAKEN or f.need_down) and f.job.attempt < MAX_RENEWED_ATTEMPTS,
         cause=lambda f: NEED_DOWN if f.need_down else PORT_TAKEN),
    Rule("repeated", RetryOutcome.REPEATS, "The node may have [caused the failure](#failures-that-the-node-may-cause).",
         lambda f: f.repetition),
    Rule("listed", RetryOutcome.FAILS,
         "`--no-retry-on` lists the exit code. Signal N is 128 + N, and the time limit is 143.",
         lambda f: f.is_signal_listed or (f.is_listed and not f.needs_indexes),
         ending=lambda f: _why_signal_is_final(f.done.cause, f.signal_code) if f.is_signal_listed else "",
         cause=lambda f: f.done.cause if f.is_signal_listed else "exit"),  # for which the queue reads the codes
    Rule("interrupted", RetryOutcome.RENEWS,
         "The attempt changed files, and then lost its machine or GPU, or was preempted.",
         lambda f: f.is_interrupted_at_work or f.is_replaced),
    Rule("displaced", RetryOutcome.IS_FREE,
         "The attempt was preempted or drained, or lost its machine or GPU before it started.",
         lambda f: f.done.cause in c.UNSPENT or f.is_lost_before_start),
    Rule("no_chance", RetryOutcome.FAILS, "Another attempt would [meet the same limit](#limits).",
         lambda f: f.obstacle, ending=lambda f: f.obstacle, cause=lambda f: f.final_cause),
    Rule("own_error", RetryOutcome.FAILS,
         f"Under `run` without `--resume-with`, the program exited with an error within {WORTH_A_RETRY_MS // 1000} "
         "s, or without changing files.",
         lambda f: f.is_final_error, ending=lambda f: f.why_error_is_final,
         cause=lambda f: f.final_cause),
    Rule("advanced", RetryOutcome.RENEWS, "Under `run`, the attempt advanced, and then crashed or hung.",
         lambda f: f.has_crashed_after_advancing),
    Rule("other", RetryOutcome.COUNTS, "Any other failure. A service always has an attempt left.", lambda f: True),
)
# fmt: on


def decide(failure: AttemptFailure) -> RetryDecision:
    rule = _first_rule(failure)
    if (repetition := failure.repetition) is not None and rule.outcome is RetryOutcome.REPEATS:
        return RetryDecision(rule.code, True, repetition.cause, _repeat(failure, repetition))
    counts, cause = rule.outcome is RetryOutcome.COUNTS, rule.cause(failure)
    # The queue checks for an attempt that is left, because a returning worker may lower the count in the meantime.
    ruling = _placement(failure)._replace(
        renews=rule.outcome is RetryOutcome.RENEWS,
        is_unspent=rule.outcome is RetryOutcome.IS_FREE and failure.done.cause == GPU_FAILED,
        is_last=rule.outcome is RetryOutcome.FAILS,
        ending=_why_not_renewed(failure) if counts else rule.ending(failure),
        switches_snapshot=failure.falls_back or (failure.job.is_fallback and failure.has_failed_before_saving),
    )
    return RetryDecision(rule.code, failure.has_attempt_left if counts else not ruling.is_last, cause, ruling)


def _first_rule(failure: AttemptFailure) -> Rule:
    return next(rule for rule in RULES if rule.applies(failure))


def _repeat(failure: AttemptFailure, repetition: Repetition) -> c.Ruling:
    """The job gets one more attempt than it would have got, from the same snapshot. It does not avoid the node, which
    may have the only copy of a cache."""
    done = failure.done
    otherwise = _first_rule(failure._replace(signs=failure.signs._replace(suspected=()))).outcome
    keeps_count = otherwise is not RetryOutcome.RENEWS
    ruling = c.Ruling(done.id, done.attempt, done.worker, True, at_once=True, spares=True, keeps_count=keeps_count)
    if repetition is AFRESH:  # the newest snapshot ranks first again
        ruling = ruling._replace(switches_snapshot=failure.job.is_fallback)
    return ruling


def _placement(failure: AttemptFailure) -> c.Ruling:
    """When and where the next attempt may start. By default, it waits for its backoff and avoids the node."""
    done, has_saved = failure.done, failure.job.saved is not None
    ruling = c.Ruling(done.id, done.attempt, done.worker)
    is_gpu, is_lost = done.cause == GPU_FAILED, done.cause in LOST
    gets_indexes = failure.needs_indexes and not failure.signs.node_lacks_indexes
    if failure.policy.is_service:
        return ruling._replace(at_once=is_gpu, spares=is_gpu or gets_indexes)
    is_blameless = is_lost or is_gpu or gets_indexes or bool(failure.need_down)
    stays = has_saved and done.cause in _NODE_MAY_SUIT and not (failure.missing or failure.needs_indexes)
    return ruling._replace(
        at_once=failure.policy.skips_backoff and (is_blameless or has_saved),
        spares=is_blameless or stays,
        clears=stays,
        lost=(failure.lost_member or done.worker) if is_lost else "",
    )


class AttemptFailure(NamedTuple):
    """The facts of a failed attempt, and the terms in which the rules are written."""

    done: c.AttemptDone  # its error is not read
    policy: JobRetryChoices
    job: JobStanding
    now_ms: int
    signs: FailureSigns
    was_alone: bool  # no other job ran on its node
    is_lapse: bool = False  # the leader has given the attempt up, so there is no exit code
    lost_member: str = ""  # the silent node of a gang
    has_untried_node: bool = True  # a node that is not in `tried_nodes` may fit the job
    need_down: str = ""  # a component that it needs, and that was not ready

    # -- how the attempt ended -----------------------------------------------------------------------------------------

    @property
    def exit_code(self) -> int | None:
        return self.done.exit_code if self.done.cause in ("exit", DISK_QUOTA) else None

    @property
    def signal_code(self) -> int | None:
        """The shell's exit code for an attempt that was killed by a signal or its time limit."""
        if self.done.cause == "timeout" and not self.is_lapse:
            return 128 + signal.SIGTERM  # regardless of how the job handles the signal
        code = self.done.exit_code or 0
        return 128 - code if code < 0 and self.done.cause in ("exit", DISK_QUOTA, *MEMORY) else None

    @property
    def is_signal_listed(self) -> bool:
        return self.signal_code in self.policy.listed_signals

    @property
    def is_listed(self) -> bool:
        return self.exit_code in self.policy.listed_codes or self.is_signal_listed

    @property
    def is_retryable(self) -> bool:
        if self.policy.is_interactive and self.has_started:
            return False
        return self.done.retryable or self.policy.is_service or self.done.cause in c.UNSPENT

    @property
    def is_own_error(self) -> bool:
        """Whether the program of a job of ``run`` has chosen to exit, and not because of its GPU or its disk quota."""
        code = self.done.exit_code or 0
        is_exit = self.done.cause == "exit" and code > 0 and code not in SIGNAL_CODES
        return self.policy.is_of_run and is_exit and not self.needs_indexes

    @property
    def is_final_error(self) -> bool:
        is_worth_a_retry = self.policy.has_resume_with or (self.ran_ms >= WORTH_A_RETRY_MS and self.job.has_changed)
        return self.is_own_error and not (is_worth_a_retry or self.may_be_due_to_restore)

    @property
    def why_error_is_final(self) -> str:
        if self.job.was_restored and not self.job.has_advanced:
            return "the program failed with the files of an earlier attempt, which may include a stale lock"
        if self.job.has_changed:
            return f"the program itself failed within {WORTH_A_RETRY_MS // 1000} s"
        return "the program itself failed, and had changed no files"

    @property
    def may_be_due_to_restore(self) -> bool:
        """Whether an interruption may have left files that the program cannot load. The error is then not the
        program's own, because an undisturbed run would never have met those files."""
        cause = self.job.previous_cause
        was_interrupted = cause not in ("", BY_HAND) and not cause.startswith(OWN_ERROR)
        return was_interrupted and self.job.was_restored and not self.may_have_advanced

    @property
    def ran_ms(self) -> int:
        if self.signs.ran_ms is not None:
            return self.signs.ran_ms
        started_ms = self.done.started_ms or self.job.started_ms
        return self.now_ms - started_ms if started_ms else 0

    @property
    def has_started(self) -> bool:
        return self.job.is_running or bool(self.done.started_ms)

    @property
    def has_attempt_left(self) -> bool:
        return self.policy.is_service or self.job.failures + 1 < self.policy.max_attempts

    @property
    def is_lost_before_start(self) -> bool:
        """Whether the machine or the GPU was lost before the program ran. A silent node may have started the attempt
        without reporting it, so a lapse of the job's last attempt counts."""
        may_exceed_attempts = self.done.cause == "lease_lapsed" and not self.has_attempt_left
        return not self.has_started and (self.done.cause == GPU_FAILED or (self.is_lapse and not may_exceed_attempts))

    # -- whether the next attempt gets another snapshot ----------------------------------------------------------------

    @property
    def may_have_advanced(self) -> bool:
        return self.job.has_advanced or self.ran_ms >= LONG_MS

    @property
    def has_failed_unexplained(self) -> bool:
        """Whether the restored files may be the cause, because the program failed and nothing else explains that."""
        is_killed = self.done.cause == "exit" and (self.signal_code or self.exit_code) in KILLED
        is_explained = is_killed or self.exit_code == NOT_FOUND or self.needs_indexes or self.need_down or self.is_lapse
        is_explained = is_explained or self.needs_own_hub_cache
        return self.done.cause in STOPPED_WORKING and bool(self.done.started_ms) and not is_explained

    @property
    def has_failed_before_saving(self) -> bool:
        return self.has_failed_unexplained and not self.signs.import_error and self.job.saved is None

    @property
    def falls_back(self) -> bool:
        """Whether the next attempt starts from another snapshot. It does not after a long attempt, whose files may have
        unrecognized work that a fallback would discard. Nor does it after an error that only confirms the previous
        one, because that is no evidence against the snapshot."""
        is_confirmed = self.is_final_error and self.job.previous_cause != BY_HAND
        is_possible = self.job.can_fall_back and not self.job.is_fallback and not is_confirmed
        return is_possible and self.has_failed_before_saving and not self.may_have_advanced

    # -- whether the attempts are renewed ------------------------------------------------------------------------------

    @property
    def may_renew(self) -> bool:
        return self.policy.renews and self.job.attempt < MAX_RENEWED_ATTEMPTS

    @property
    def is_interrupted_at_work(self) -> bool:
        """Whether an interruption renews the attempts. After `MAX_DOUBTED_ATTEMPTS`, changed files are not enough: a
        program that writes its log and then takes its machine down must not do that to the whole fleet."""
        is_trusted = self.job.attempt <= MAX_DOUBTED_ATTEMPTS or self.may_have_advanced
        return self.done.cause in INTERRUPTIONS and self.may_renew and self.job.has_changed and is_trusted

    @property
    def is_replaced(self) -> bool:
        """Whether a rare failure of a component other than the first renews its attempts. One of many copies must not
        end a job of weeks by three such failures."""
        is_rare = self.done.cause in INTERRUPTIONS or (self.ran_ms >= LONG_MS and not self.policy.has_ports)
        is_free = self.done.cause in c.UNSPENT or self.is_lost_before_start
        return self.policy.is_replaceable and self.may_renew and is_rare and not is_free

    @property
    def has_crashed_after_advancing(self) -> bool:
        return self.done.cause in CRASHES and self.policy.is_of_run and self.may_renew and self.job.has_advanced

    @property
    def recent_crashes(self) -> int:
        recent = (retry for retry in self.job.uncounted if self.now_ms - retry.at_ms < CRASH_WINDOW_MS)
        return sum(retry.cause.partition(":")[0] in CRASHES for retry in recent)

    # -- whether another attempt has a chance --------------------------------------------------------------------------

    @property
    def obstacle(self) -> str:
        """Why another attempt would fail in the same way, or ""."""
        cause = self.done.cause
        if cause == "timeout" and self.policy.is_of_run and not self.is_lapse:
            return _SAME_TIME_LIMIT
        if cause == "memory_limit" and not (self.may_have_grown or self.policy.is_service):
            return "the same limit would apply on any node"
        if cause == c.SETUP_FAILED and self.lacks and len(self.tried_nodes) > 1:
            return f"it failed in the same way on two nodes: {first_of(self.tried_nodes)}"
        if self.lacks and not self.has_untried_node:
            return _no_other_node(self.tried_nodes)
        if self.has_crashed_after_advancing and self.recent_crashes + 1 >= MAX_CRASHES:
            return f"it crashed {MAX_CRASHES} times within an hour, although it saved a checkpoint each time"
        return ""

    @property
    def may_have_grown(self) -> bool:
        """Whether it may have run out of memory through a leak, which a restart undoes."""
        return self.job.has_changed or self.ran_ms >= LONG_MS

    # -- whether a choice of our own may be the cause ------------------------------------------------------------------

    @property
    def needs_indexes(self) -> bool:
        wants = self.policy.wants_indexes
        is_allowed = not self.is_listed if wants is None else wants
        return self.done.cause == "exit" and self.signs.cannot_parse_uuids and is_allowed

    @property
    def needs_own_hub_cache(self) -> bool:
        """Whether to repeat the attempt without our ``HF_HUB_CACHE``. Later attempts get that variable again, so a
        second repetition needs a fresh set of attempts."""
        if self.done.cause != "exit" or HUB_CACHE.cause not in self.signs.suspected or self.policy.is_interactive:
            return False
        if self.policy.max_attempts == 1 or self.is_listed:  # its user forbids a retry
            return False
        was_repeated = any(retry.cause == HUB_CACHE.cause for retry in self.job.retries)
        return not (was_repeated and self.job.failures) and self.job.attempt < MAX_RENEWED_ATTEMPTS

    @property
    def repetition(self) -> Repetition | None:
        """The first that may help, unless the user forbids a second run. The exit codes that sbatch lists stand for
        the program's own errors, which a pipe or a pause is not."""
        if self.may_need_new_folder:
            return AFRESH
        is_listed_by_user = self.is_listed and not self.policy.is_batch
        if self.policy.max_attempts == 1 or self.policy.is_interactive or is_listed_by_user:
            return None
        if self.needs_indexes or self.job.attempt >= MAX_RENEWED_ATTEMPTS:
            return None
        if self.needs_own_hub_cache:
            return HUB_CACHE
        return next(filter(self._may_help, (LOG_FILES, PAUSE)), None)

    @property
    def may_need_new_folder(self) -> bool:
        """Whether to repeat the attempt without its restored files. The user did not ask for the restore, so the user's
        limits on retries do not apply. Another snapshot is tried first."""
        if AFRESH.cause not in self.signs.suspected or self.job.attempt >= MAX_RENEWED_ATTEMPTS:
            return False
        if self.signs.has_written and any(key_of(retry.cause) == "exit" for retry in self.job.retries):
            return False  # it has failed before, so it probably fails wherever it starts
        if self.signs.has_written and self.ran_ms >= WORTH_A_RETRY_MS:
            return False  # it got past its start, and may have resumed
        tries_other_snapshot = self.falls_back and self.has_attempt_left and not self.is_listed
        return self.has_failed_unexplained and not (self.may_have_advanced or tries_other_snapshot)

    def _may_help(self, repetition: Repetition) -> bool:
        was_tried = any(key_of(retry.cause) == repetition.cause for retry in self.job.retries)
        if repetition.cause not in self.signs.suspected or was_tried:
            return False
        if repetition is PAUSE:
            return pause_can_cause(self.done.cause, self.done.exit_code) and not self.lacks
        return self.done.cause == "exit"

    # -- what the node lacked, and the cause for the history -----------------------------------------------------------

    @property
    def missing(self) -> str:
        """Like `lacks`, but includes a module that the program's error names."""
        is_ordinary = not (self.policy.is_service or self.policy.is_interactive or self.is_listed)
        return self.lacks or (self.signs.import_error if is_ordinary and self.done.cause == "exit" else "")

    @property
    def lacks(self) -> str:
        """What the node lacked, or "". The text is stored and compared between attempts, so do not reword it."""
        if self.policy.is_service or self.policy.is_interactive or self.is_listed:
            return ""
        if self.done.cause == "out_of_memory" and self.was_alone and not self.may_have_grown:
            return "more memory than the node has"
        if self.done.cause == "spawn_failed" and self.done.exit_code == NOT_FOUND:
            return "its program is not there"
        if self.done.cause == "spawn_failed" and self.signs.lacks_directory:
            return "its folder is not there"
        if self.done.cause == c.SETUP_FAILED:
            return "something that it needs is not there"
        is_not_found = self.exit_code == NOT_FOUND and not self.is_own_error
        return "a program or a library that it uses is not there" if is_not_found else ""

    @property
    def detailed_cause(self) -> str:
        if self.needs_indexes:
            return GPU_UUIDS
        if self.is_own_error:  # the queue does not compare this cause with the codes that ``run`` of 0.6.0 has listed
            return f"{OWN_ERROR}{self.done.exit_code}"
        return f"{self.done.cause}: {self.missing}" if self.missing else self.done.cause

    @property
    def final_cause(self) -> str:
        """The marker keeps the program's own error from counting against its node."""
        return marked_final(self.detailed_cause) if self.is_own_error else self.detailed_cause

    @property
    def tried_nodes(self) -> list[str]:
        """The nodes on which the job has failed in this way."""
        earlier = (retry.worker for retry in self.job.retries if retry.cause == self.detailed_cause)
        return sorted({self.done.worker, *filter(None, earlier)})

    @property
    def is_unexplained(self) -> bool:
        """Whether the program stopped working for an unknown reason, such as a fault of another member of its gang."""
        is_known = self.is_listed or self.lacks or self.needs_indexes or self.needs_own_hub_cache
        is_known = is_known or self.repetition is LOG_FILES
        return self.done.cause in STOPPED_WORKING and self.done.retryable and not is_known


def _why_not_renewed(failure: AttemptFailure) -> str:
    """Only a job whose attempts were renewed before needs an explanation."""
    if all(key_of(retry.cause) in REPEATED for retry in failure.job.uncounted):
        return ""
    if failure.job.attempt >= MAX_RENEWED_ATTEMPTS:
        return f"after {MAX_RENEWED_ATTEMPTS:,} attempts, a new checkpoint earns no further ones"
    return f"it has used up its {failure.policy.max_attempts} attempts, not counting those that saved their work"


def _why_signal_is_final(cause: str, code: int | None) -> str:
    return _SAME_TIME_LIMIT if cause == "timeout" else f"--no-retry-on lists its signal as {code}"


def _no_other_node(tried: list[str]) -> str:
    if len(tried) == 1:
        return f"it would fail again on {tried[0]}, and no other node can run it now"
    return f"it failed in the same way on every node that it fits: {first_of(tried)}"
