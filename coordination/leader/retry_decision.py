"""Decides what follows a failed attempt. Pure.

`decide` applies the first of the `RULES` that matches. It is asked about results, lost machines (`attempt_ends`) and
hangs alike. The leader journals the decision as a `commands.Ruling`, so that voters of every version act alike.
"""

from __future__ import annotations

import signal
from collections.abc import Callable
from enum import Enum
from typing import NamedTuple

from coordination.causes import (
    DISK_QUOTA,
    FINAL_AFTER_PAUSE,
    GPU_FAILED,
    GPU_UUIDS,
    HOST_LOST,
    HUNG,
    MEMBER_LOST,
    NEED_DOWN,
    PORT_TAKEN,
    REPEATED,
    key_of,
)
from coordination.job_warnings import first_of
from coordination.leader.failure_signs import FailureSigns
from coordination.queue import commands as c
from coordination.reads.saved_work import OWN_CODES, JobRetryChoices, JobStanding
from coordination.repetitions import AFRESH, HUB_CACHE, KILLED, LOG_FILES, PAUSE, Repetition, pause_can_cause

MAX_CRASHES, CRASH_WINDOW_MS = 20, 3_600_000  # the history of a job holds about 30 attempts
MAX_RENEWED_ATTEMPTS = 1_000  # later attempts always count
MAX_DOUBTED_ATTEMPTS = 10  # later ones count if they seem to have started over, even after an interruption
LONG_MS = 600_000  # an attempt that ran this long may have saved its own state
NOT_FOUND = 127  # the exit code that shells and the runner use
NOT_RESUMED = "not_resumed"  # replaces the cause "exit", for which the queue would treat the exit code as final
LOST = HOST_LOST | {MEMBER_LOST}
MEMORY = frozenset({"memory_limit", "out_of_memory"})
STOPPED_WORKING = frozenset({"exit", HUNG, "no_sign_of_life"})
CRASHES = STOPPED_WORKING | MEMORY | {"cuda_oom", DISK_QUOTA}
INTERRUPTIONS = LOST | c.UNSPENT | {GPU_FAILED}
_NODE_MAY_SUIT = STOPPED_WORKING | LOST | {GPU_FAILED, "timeout", "memory_limit"}
_ADD_ONE_ATTEMPT = (LOG_FILES, PAUSE, AFRESH)  # `HUB_CACHE` renews the attempts instead


class RetryOutcome(Enum):
    FAILS = "The job fails."
    COUNTS = "The job is retried if an attempt is left."
    RENEWS = "The job is retried, and its attempts are renewed."
    IS_FREE = "The job is retried, and the attempt does not count."
    REPEATS = "The attempt is repeated once, and does not count."


class Rule(NamedTuple):
    code: str
    outcome: RetryOutcome
    description: str  # for docs/reference/retries.md
    applies: Callable[[AttemptFailure], object]
    ending: Callable[[AttemptFailure], str] = lambda failure: ""  # why the job is not tried again, for its error
    cause: str = ""  # replaces the attempt's cause


class RetryDecision(NamedTuple):
    rule: str  # the code
    is_retried: bool
    cause: str  # for the job's history
    ruling: c.Ruling  # whether the attempts are renewed, the backoff, and the nodes to avoid


def _rule_of(repetition: Repetition) -> Rule:
    cause = repetition.cause
    return Rule(cause, RetryOutcome.REPEATS, repetition.description, lambda f: f.repetition is repetition, cause=cause)


# fmt: off
RULES = (
    Rule("not_started", RetryOutcome.IS_FREE, "The machine or the GPU failed before the program started.",
         lambda f: not f.has_started and (f.done.cause == GPU_FAILED or (f.is_lapse and not f.may_exceed_attempts))),
    Rule("not_retryable", RetryOutcome.FAILS,
         "A retry cannot help, as when a secret is missing. This rule does not apply to services.",
         lambda f: not (f.done.retryable or f.policy.is_service or f.done.cause in c.UNSPENT)),
    Rule("port_taken", RetryOutcome.RENEWS, "Another program on the node uses a port that this component needs.",
         lambda f: f.done.cause == PORT_TAKEN and f.job.attempt < MAX_RENEWED_ATTEMPTS),
    Rule("need_down", RetryOutcome.RENEWS,
         "This component failed while one that it `needs` was down, or after the job's first component had exited.",
         lambda f: f.need_down and f.job.attempt < MAX_RENEWED_ATTEMPTS, cause=NEED_DOWN),
    *map(_rule_of, _ADD_ONE_ATTEMPT),
    Rule("listed_signal", RetryOutcome.FAILS,
         "A signal killed the program, and `--no-retry-on` lists it. Signal N is listed as 128 + N, "
         "and the time limit as 143.",
         lambda f: f.signal_code in f.policy.listed_signals,
         ending=lambda f: _why_signal_is_final(f.done.cause, f.signal_code)),
    Rule("needs_indexes", RetryOutcome.COUNTS,
         "The program cannot parse the GPU UUIDs in `CUDA_VISIBLE_DEVICES`. Later attempts get indexes instead.",
         lambda f: f.needs_indexes, cause=GPU_UUIDS),
    Rule("hub_cache_miss", RetryOutcome.RENEWS, HUB_CACHE.description,
         lambda f: f.needs_own_hub_cache, cause=HUB_CACHE.cause),
    Rule("listed_code", RetryOutcome.FAILS, "`--no-retry-on` lists the program's exit code.",
         lambda f: f.is_listed and not f.is_own_error, cause="exit"),  # the only cause for which the queue reads codes
    Rule("interactive", RetryOutcome.FAILS, "The job is an interactive session that had already started.",
         lambda f: f.policy.is_interactive and f.has_started),
    Rule("interrupted", RetryOutcome.RENEWS,
         "The attempt saved new work, and then lost its machine or GPU, or was preempted.",
         lambda f: f.may_renew and f.done.cause in INTERRUPTIONS),
    Rule("preempted", RetryOutcome.IS_FREE, "The attempt was preempted, or its node was drained.",
         lambda f: f.done.cause in c.UNSPENT),
    Rule("replaced", RetryOutcome.RENEWS,
         "A component other than the first lost its machine or GPU. The rule also covers any other failure of such a "
         "component, if it has no `ports` and had run for ten minutes.",
         lambda f: f.is_replaced),
    Rule("memory_limit", RetryOutcome.FAILS,
         "The attempt exceeded `--memory` in its first ten minutes, before it saved anything. "
         "This rule does not apply to services.",
         lambda f: f.done.cause == "memory_limit" and not (f.may_have_advanced or f.policy.is_service),
         ending=lambda f: "the same limit would apply on any node"),
    Rule("setup_failed", RetryOutcome.FAILS, "The job's setup has failed on two nodes.",
         lambda f: f.done.cause == c.SETUP_FAILED and f.missing and len(f.tried_nodes) > 1,
         ending=lambda f: f"it failed in the same way on two nodes: {first_of(f.tried_nodes)}"),
    Rule("no_other_node", RetryOutcome.FAILS,
         "The job has failed on every node that it fits, for lack of the same program, module or folder, or of memory.",
         lambda f: f.missing and not f.has_untried_node, ending=lambda f: _no_other_node(f.tried_nodes)),
    Rule("crash_loop", RetryOutcome.FAILS,
         f"A job of `run` has crashed {MAX_CRASHES} times in an hour, although it saved new work each time.",
         lambda f: f.has_crashed_after_work and f.recent_crashes + 1 >= MAX_CRASHES,
         ending=lambda f: f"it crashed {MAX_CRASHES} times within an hour, although it saved a checkpoint each time"),
    Rule("crashed", RetryOutcome.RENEWS, "A job of `run` saved new work, and then crashed or hung.",
         lambda f: f.has_crashed_after_work),
    Rule("disk_quota", RetryOutcome.COUNTS, "The node's disk quota was exceeded.",
         lambda f: f.done.cause == DISK_QUOTA and not (f.is_own_error and f.signs.bug)),
    Rule("not_resumed", RetryOutcome.COUNTS, "A job of `run` seems to have started over, and then saved and crashed.",
         lambda f: f.is_own_error and f.job.started_over and f.job.saved and f.has_attempt_left and not f.would_recur,
         cause=NOT_RESUMED),
    Rule("fallback", RetryOutcome.COUNTS,
         "A restored attempt failed within ten minutes, before it saved anything. "
         "The next attempt tries the job's other snapshot, once.",
         lambda f: f.falls_back and f.has_attempt_left),
    Rule("own_error", RetryOutcome.FAILS, "The program of a job of `run` on one node exited with an error.",
         lambda f: f.is_own_error, ending=lambda f: f.would_recur or _why_not_renewed(f)),
    Rule("other", RetryOutcome.COUNTS, "The attempt failed in any other way. A service always has an attempt left.",
         lambda f: True),
)
# fmt: on


def decide(failure: AttemptFailure) -> RetryDecision:
    rule = _first_rule(failure)
    if rule.outcome is RetryOutcome.REPEATS:
        return _repeat(failure, rule)
    counts = rule.outcome is RetryOutcome.COUNTS
    # The queue checks for an attempt that is left, because a returning worker may lower the count in the meantime.
    ruling = _placement(failure)._replace(
        renews=rule.outcome is RetryOutcome.RENEWS,
        is_unspent=rule.outcome is RetryOutcome.IS_FREE and failure.done.cause == GPU_FAILED,
        is_last=rule.outcome is RetryOutcome.FAILS,
        ending=_why_not_renewed(failure) if counts else rule.ending(failure),
        switches_snapshot=failure.falls_back or (failure.job.is_fallback and failure.has_failed_before_saving),
    )
    is_retried = failure.has_attempt_left if counts else not ruling.is_last
    return RetryDecision(rule.code, is_retried, rule.cause or failure.detailed_cause, ruling)


def _first_rule(failure: AttemptFailure) -> Rule:
    return next(rule for rule in RULES if rule.applies(failure))


def _repeat(failure: AttemptFailure, rule: Rule) -> RetryDecision:
    """The job gets one more attempt than it would have got, from the same snapshot. It does not avoid the node, which
    may have the only copy of a cache."""
    done = failure.done
    otherwise = _first_rule(failure._replace(signs=failure.signs._replace(suspected=()))).outcome
    keeps_count = otherwise is not RetryOutcome.RENEWS
    ruling = c.Ruling(done.id, done.attempt, done.worker, True, at_once=True, spares=True, keeps_count=keeps_count)
    if failure.repetition is AFRESH:  # the newest snapshot ranks first again
        ruling = ruling._replace(switches_snapshot=failure.job.is_fallback)
    is_final = failure.repetition is PAUSE and otherwise is RetryOutcome.FAILS
    return RetryDecision(rule.code, True, FINAL_AFTER_PAUSE if is_final else rule.cause, ruling)


def _placement(failure: AttemptFailure) -> c.Ruling:
    """When and where the next attempt may start. By default, it waits for its backoff and avoids the node."""
    done, has_saved = failure.done, failure.job.saved is not None
    ruling = c.Ruling(done.id, done.attempt, done.worker)
    if failure.needs_own_hub_cache:  # which may be only on this node
        return ruling._replace(at_once=True, spares=True)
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
    def is_listed(self) -> bool:
        return self.exit_code in self.policy.listed_codes or self.signal_code in self.policy.listed_signals

    @property
    def is_own_error(self) -> bool:
        return self.policy.waives_own_codes and self.exit_code in OWN_CODES

    @property
    def has_started(self) -> bool:
        return self.job.is_running or bool(self.done.started_ms)

    @property
    def has_attempt_left(self) -> bool:
        return self.policy.is_service or self.job.failures + 1 < self.policy.max_attempts

    @property
    def may_exceed_attempts(self) -> bool:
        """A silent node may have started the job's last attempt without reporting it."""
        return self.done.cause == "lease_lapsed" and not self.has_attempt_left

    @property
    def may_have_advanced(self) -> bool:
        ran_ms = self.now_ms - self.done.started_ms if self.done.started_ms else 0
        return ran_ms >= LONG_MS or self.job.is_work_unknown or self.has_saved

    @property
    def has_saved(self) -> bool:
        return self.job.saved is not None or self.done.saved is not None

    @property
    def has_failed_before_saving(self) -> bool:
        """Whether the restored files may be the cause, because the program failed and nothing else explains that."""
        is_killed = self.done.cause == "exit" and (self.signal_code or self.exit_code) in KILLED
        is_lacking = self.signs.import_error or self.exit_code == NOT_FOUND
        is_explained = is_killed or is_lacking or self.needs_indexes or self.need_down or self.is_lapse
        is_explained = is_explained or self.needs_own_hub_cache
        return (
            self.done.cause in STOPPED_WORKING and bool(self.done.started_ms) and not (is_explained or self.has_saved)
        )

    @property
    def falls_back(self) -> bool:
        """The files of a long attempt may have work that was not recognized, which a fallback would discard."""
        is_possible = self.job.can_fall_back and not self.job.is_fallback and not self.confirms_own_error
        return is_possible and self.has_failed_before_saving and not self.may_have_advanced

    @property
    def confirms_own_error(self) -> bool:
        """Whether the previous attempt's error was repeated only because of a pause, which was then not its cause."""
        previous = (retry.cause for retry in self.job.retries if retry.attempt == self.job.attempt - 1)
        return self.is_own_error and FINAL_AFTER_PAUSE in previous

    @property
    def may_renew(self) -> bool:
        """The resume check may be wrong, and its verdict alone must not fail a job that has only lost machines."""
        is_excused = self.done.cause in INTERRUPTIONS and self.job.attempt <= MAX_DOUBTED_ATTEMPTS
        work = self.job.saved if is_excused else self.job.new_work
        return self.policy.renews and work is not None and self.job.attempt < MAX_RENEWED_ATTEMPTS

    @property
    def is_replaced(self) -> bool:
        """One of many copies must not end a job of weeks by three rare failures."""
        ran_ms = self.now_ms - self.done.started_ms if self.done.started_ms else 0
        is_rare = self.done.cause in INTERRUPTIONS or (ran_ms >= LONG_MS and not self.policy.has_ports)
        return self.policy.is_replaceable and self.policy.renews and is_rare and self.job.attempt < MAX_RENEWED_ATTEMPTS

    @property
    def has_crashed_after_work(self) -> bool:
        is_crash = self.done.cause in CRASHES and not self.missing
        return is_crash and self.policy.restarts_crashes and self.may_renew and not self.would_recur

    @property
    def recent_crashes(self) -> int:
        recent = (retry for retry in self.job.uncounted if self.now_ms - retry.at_ms < CRASH_WINDOW_MS)
        return sum(retry.cause.partition(":")[0] in CRASHES for retry in recent)

    @property
    def would_recur(self) -> str:
        """Recognizes a script that fails in its last lines. Another attempt might train again and replace its model."""
        if self.job.saved is None or self.exit_code not in OWN_CODES:
            return ""
        if self.signs.bug:
            return f"the {self.signs.bug} would probably recur"
        return "it wrote results, but no checkpoint to continue from" if self.job.saved.is_only_model else ""

    @property
    def needs_indexes(self) -> bool:
        wants = self.policy.wants_indexes
        is_allowed = not self.is_listed if wants is None else wants
        return self.done.cause == "exit" and self.signs.cannot_parse_uuids and is_allowed

    @property
    def needs_own_hub_cache(self) -> bool:
        """A second renewal must not erase the failure of the first repetition, or the job would never finish."""
        if self.done.cause != "exit" or HUB_CACHE.cause not in self.signs.suspected or self.policy.is_interactive:
            return False
        if self.policy.max_attempts == 1 or (self.is_listed and not self.is_own_error):  # its user forbids a retry
            return False
        was_repeated = any(retry.cause == HUB_CACHE.cause for retry in self.job.retries)
        return not (was_repeated and self.job.failures) and self.job.attempt < MAX_RENEWED_ATTEMPTS

    @property
    def repetition(self) -> Repetition | None:
        """The first of `_ADD_ONE_ATTEMPT` that may help, unless the user forbids a second run. The exit codes that
        `run` and sbatch list stand for the program's own errors, which these are not."""
        if self.may_need_new_folder:
            return AFRESH
        is_listed_by_user = self.is_listed and not (self.is_own_error or self.policy.is_batch)
        if self.policy.max_attempts == 1 or self.policy.is_interactive or is_listed_by_user:
            return None
        if self.needs_indexes or self.needs_own_hub_cache or self.job.attempt >= MAX_RENEWED_ATTEMPTS:
            return None
        return next(filter(self._may_help, (LOG_FILES, PAUSE)), None)

    @property
    def may_need_new_folder(self) -> bool:
        """Its user did not ask for the restore, so no limit on retries applies. Another snapshot is tried first."""
        if AFRESH.cause not in self.signs.suspected or self.job.attempt >= MAX_RENEWED_ATTEMPTS:
            return False
        if self.signs.has_written_logs and any(key_of(retry.cause) == "exit" for retry in self.job.retries):
            return False  # it has failed before, so it probably fails wherever it starts
        tries_other_snapshot = self.falls_back and self.has_attempt_left and not self.is_listed
        return self.has_failed_before_saving and not (self.may_have_advanced or tries_other_snapshot)

    def _may_help(self, repetition: Repetition) -> bool:
        was_tried = any(key_of(retry.cause) == repetition.cause for retry in self.job.retries)
        if repetition.cause not in self.signs.suspected or was_tried:
            return False
        if repetition is PAUSE:
            return pause_can_cause(self.done.cause, self.done.exit_code) and not self.missing
        return self.done.cause == "exit"

    @property
    def missing(self) -> str:
        """What the node lacked, or "". The text is stored and compared between attempts, so do not reword it."""
        if self.policy.is_service or self.policy.is_interactive or self.is_listed:
            return ""
        if self.done.cause == "out_of_memory" and self.was_alone and not self.may_have_advanced:
            return "more memory than the node has"
        if self.done.cause == "spawn_failed" and self.done.exit_code == NOT_FOUND:
            return "its program is not there"
        if self.done.cause == "spawn_failed" and self.signs.lacks_directory:
            return "its folder is not there"
        if self.done.cause == c.SETUP_FAILED:
            return "something that it needs is not there"
        if self.done.cause == "exit" and self.signs.import_error:
            return self.signs.import_error
        return "a program or a library that it uses is not there" if self.exit_code == NOT_FOUND else ""

    @property
    def detailed_cause(self) -> str:
        return f"{self.done.cause}: {self.missing}" if self.missing else self.done.cause

    @property
    def tried_nodes(self) -> list[str]:
        """The nodes on which the job has failed in this way."""
        earlier = (retry.worker for retry in self.job.retries if retry.cause == self.detailed_cause)
        return sorted({self.done.worker, *filter(None, earlier)})

    @property
    def is_unexplained(self) -> bool:
        """Whether the program stopped working for an unknown reason, such as a fault of another member of its gang."""
        is_known = self.is_listed or self.missing or self.needs_indexes or self.needs_own_hub_cache
        is_known = is_known or self.repetition is LOG_FILES
        return self.done.cause in STOPPED_WORKING and self.done.retryable and not is_known


def _why_not_renewed(failure: AttemptFailure) -> str:
    """Only a job whose attempts were renewed before needs an explanation."""
    if all(key_of(retry.cause) in REPEATED for retry in failure.job.uncounted):
        return ""
    if failure.job.attempt >= MAX_RENEWED_ATTEMPTS:
        return f"after {MAX_RENEWED_ATTEMPTS:,} attempts, a new checkpoint earns no further ones"
    if failure.is_own_error and failure.job.started_over:
        return "it started over instead of loading its checkpoint"
    if failure.is_own_error:
        return "it failed again before it saved a new checkpoint"
    return f"it has used up its {failure.policy.max_attempts} attempts, not counting those that saved their work"


def _why_signal_is_final(cause: str, code: int | None) -> str:
    return "the same time limit would apply" if cause == "timeout" else f"--no-retry-on lists its signal as {code}"


def _no_other_node(tried: list[str]) -> str:
    if len(tried) == 1:
        return f"it would fail again on {tried[0]}, and no other node can run it now"
    return f"it failed in the same way on every node that it fits: {first_of(tried)}"
