"""The habits of generated programs that the seeds of CI must cover."""

from __future__ import annotations

from tests.unit.p2p.worker.snapshots.real_programs import choosers, launchers, savers
from tests.unit.p2p.worker.snapshots.real_programs.learner import Learner
from tests.unit.p2p.worker.snapshots.real_programs.program import DAEMON, HOSTS, KINDS

FAST_SECONDS = 0.005


def _is_busy(program, saver):
    """Whether it is likely to write during a capture."""
    return program.step_seconds[program.hosts[saver]] <= FAST_SECONDS


def _is_busy_map(program, saver):
    return isinstance(saver, savers.Table) and saver.variant == "map" and _is_busy(program, saver)


def _habits_of_saver(program, saver):
    kind = type(saver)
    yield kind.__name__
    yield f"in a {program.hosts[saver]}"
    if issubclass(kind, choosers.Checkpoints) or (kind in (savers.EditedLog, Learner) and _is_busy(program, saver)):
        yield f"{kind.__name__}: {saver.variant}"
    if _is_busy_map(program, saver):
        yield f"needs pauses under {program.launcher}"
        if program.hosts[saver] == DAEMON:
            yield "daemon with a map"
    if saver.tool_folder:
        yield "repository" if saver.tool_folder == ".git" else "cache"
    if program.savers == [program.learner] and _is_busy(program, saver):
        yield "only a learner"
    if program.is_followed and kind is savers.EditedLog:
        yield "source of an edited log"


def habits_of(program):
    return {habit for saver in program.savers for habit in _habits_of_saver(program, saver)}


def all_habits():
    with_variants = (choosers.ByTime, choosers.ByMode, choosers.ByLink, savers.EditedLog, Learner)
    return {
        *(kind.__name__ for kind in KINDS),
        *(f"{kind.__name__}: {variant}" for kind in with_variants for variant in kind.VARIANTS),
        *(f"needs pauses under {launcher}" for launcher in launchers.LAUNCHERS),
        *(f"in a {host}" for host in HOSTS),
        *("daemon with a map", "repository", "cache", "source of an edited log", "only a learner"),
    }
