"""Bugs that replace one of the real rules at a time, to show that the simulator detects them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext
from typing import Any, NamedTuple
from unittest.mock import patch

from coordination.jobs.values import publish_if
from coordination.leader.auto_submit.service_updates import ServiceUpdates
from coordination.leader.definitions.applying import DefinitionApplier
from coordination.leader.versions import trimming
from coordination.leader.versions.live_files import LiveFiles
from coordination.queue import pruning
from coordination.queue.tables.files import FileTable
from coordination.queue.versions import choosing, descent, following, keeping, making, series, serving
from coordination.queue.versions.rolling_back import RollBack, _Rewinding
from coordination.queue.versions.tracking import Tracking
from coordination.reads import keep_changes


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


def uses_trigger_when_stale(run, kind, mark, notes, real=series.note_completed):
    real(run, kind, mark, notes | {"was_stale": False})


def ignores_newer_versions(*args, real=making._why_stale):
    why = real(*args)
    return "" if "the newest is now" in why else why


def falls_back_to_metrics(thresholds, result, metrics, real=publish_if.unmet):
    try:
        return real(thresholds, result, metrics)
    except publish_if.LacksNumber:
        return real(thresholds, None, metrics)


def needs_more_than_threshold(thresholds, result, metrics, real=publish_if.unmet):
    return real({name: {"min": bounds["min"] + 0.01} for name, bounds in thresholds.items()}, result, metrics)


def ignores_cuts(*args, real=making._why_stale):
    with patch.object(descent, "first_cut", lambda *_: None):
        return real(*args)


def inherits_only_parents(run, name, ranges, real=descent.of_versions):
    found = real(run, name, ranges)
    return found._replace(highest={of: last for of, last in found.highest.items() if of == name})


def forgets_definitions(*args, real=trimming._rules_of_definition):
    return real(*args)._replace(definitions=())


async def reverts_keep(self, kinds):
    return kinds, []


def sees_no_losses(*_):
    return keep_changes.Losses(Counter(), Counter(), set())


def forgets_unfinished_jobs(self, *args, real=Tracking.__init__):
    real(self, *args)
    self.unfinished.clear()


def trims_only_jobs(*args, real=keeping.surplus):
    return real(*args)._replace(versions=[])


def holds_no_producer(*args, real=trimming._plan):
    return real(*args)._replace(held=[])


def moves_without_descent(*args, real=following.move):
    with patch.object(descent, "note_job", lambda *_: None):
        return real(*args)


def moves_without_hold(*args, real=following.move):
    with patch.object(choosing, "protect", lambda *_, **__: None):
        return real(*args)


def keeps_snapshots(run, *args, real=serving.start_afresh):
    return real(lambda query, values: None if query.startswith("DELETE FROM snap") else run(query, values), *args)


async def never_pauses(self, spec):
    return 0, ""


_IN_THIS_ATTEMPT = "SELECT 1 FROM published_paths WHERE seq = ?1 AND path = ?2 AND root = ?3 AND attempt = ?4 AND ?5"
_BY_PATH = "SELECT 1 FROM published_paths WHERE seq = ?1 AND path = ?2 AND ?5"

BUGS = {
    # Promotions:
    "falls_back_to_metrics": Bug(publish_if, "unmet", falls_back_to_metrics, "^loser promoted"),
    "accepts_percentages": Bug(publish_if, "_is_rate", lambda _: False, "^loser promoted"),
    "needs_more_than_threshold": Bug(publish_if, "unmet", needs_more_than_threshold, "^winner lost", seed=4),
    "ignores_newer_versions": Bug(making, "_why_stale", ignores_newer_versions, "^generation replaced"),
    "reuses_numbers": Bug(FileTable, "next_number", lambda self, name: self.newest(name).version + 1, "^number"),
    # Batches:
    "skips_a_new_version": Bug(choosing, "select", skips_a_new_version, "^skipped"),
    "repeats_a_used_version": Bug(choosing, "select", repeats_a_used_version, "^used twice"),
    "chooses_again": Bug(choosing, "choose", chooses_again, "^inputs"),
    "uses_trigger_when_stale": Bug(series, "note_completed", uses_trigger_when_stale, "^skipped|^deleted.*@new"),
    "deletes_unread_batches": Bug(trimming, "_readers_of_new", lambda _: {}, "^deleted: .* has not read it"),
    "reports_no_gap": Bug(keeping, "deleted_after", lambda *_: [], "^missed in silence"),
    # Retention:
    "protects_no_reader": Bug(choosing, "_NOTE", "SELECT ?, ?, ?, ?, ?", "^deleted: .* reads it"),
    "ignores_marks": Bug(keeping, "_IS_MARKED", "0", "^deleted: .* tagged or pinned"),
    "ignores_pinned_jobs": Bug(keeping, "_JOB_IS_PINNED", "0", "^deleted: .* its job is pinned"),
    "ignores_named_versions": Bug(trimming, "_with_numbers", lambda rules, _: rules, "^deleted: .* names it"),
    "forgets_definitions": Bug(trimming, "_rules_of_definition", forgets_definitions, "^deleted: .* a revert"),
    "revert_lowers_keep": Bug(DefinitionApplier, "_with_present_keeps", reverts_keep, "^deleted: .* within `keep`"),
    "needs_no_permission": Bug(keep_changes, "losses", sees_no_losses, "^deleted: .* not allowed"),
    # Roll-backs:
    "cancels_no_reader": Bug(RollBack, "_readers", lambda _: [], "^not cancelled"),
    "ignores_cuts": Bug(making, "_why_stale", ignores_cuts, "^roll-back undone"),
    "inherits_only_parents": Bug(descent, "of_versions", inherits_only_parents, "^descendant survives"),
    "ignores_from": Bug(descent, "of_jobs", lambda *_: [], "^descendant survives|^roll-back undone"),
    "rewinds_no_reader": Bug(_Rewinding, "_new_positions", lambda _: (), "^skipped|^deleted.*@new"),
    "restores_too_much": Bug(descent.Cut, "takes", lambda *_: False, "^roll-back: ", seed=2),
    "restores_nothing": Bug(RollBack, "_restoration", lambda _: {}, "^roll-back: "),
    "empties_names": Bug(RollBack, "_emptied_names", lambda _: [], "^emptied"),
    # Services:
    "forgets_earlier_attempts": Bug(making, "_IS_REPEATED_SAVE", _IN_THIS_ATTEMPT, "^published twice", seed=3),
    "ignores_new_content": Bug(making, "_IS_REPEATED_SAVE", _BY_PATH, "^save lost", seed=3),
    "follows_without_descent": Bug(following, "move", moves_without_descent, "^descendant|^not restarted", seed=27),
    "follows_without_hold": Bug(following, "move", moves_without_hold, "^deleted: .* reads it", seed=3),
    "keeps_spoiled_files": Bug(serving, "start_afresh", keeps_snapshots, "^roll-back undone|^descent", seed=27),
    "spoils_no_service": Bug(serving, "mark_spoiled", lambda *_: None, "^not restarted|^save lost", seed=3),
    "restarts_no_service": Bug(ServiceUpdates, "_restart", lambda *_: (), "^not restarted", seed=27),
    "repeats_seeds": Bug(serving, "new_seed", lambda *_: {}, "^seed", seed=3),
    "never_pauses": Bug(LiveFiles, "_limits", never_pauses, "^not held", seed=3),
    "replaces_no_instance": Bug(ServiceUpdates, "_outdated", lambda *_: {}, "^stalled", seed=13),
    # Liveness and growth:
    "counts_no_version": Bug(series, "count_unused", lambda *_, **__: 0, "^stalled"),
    "trims_only_jobs": Bug(keeping, "surplus", trims_only_jobs, "^not deleted"),
    "holds_no_producer": Bug(trimming, "_plan", holds_no_producer, "^not held"),
    "leaves_rows": Bug(pruning, "_OF_JOBS", tuple(set(pruning._OF_JOBS) - {"job_descent"}), "^growth"),
    "forgets_unfinished_jobs": Bug(Tracking, "__init__", forgets_unfinished_jobs, "^replica"),
}


def planted(name: str, bugs: Mapping[str, Bug] = BUGS) -> AbstractContextManager[Any]:
    """An empty name plants nothing."""
    return patch.object(*bugs[name][:3]) if name else nullcontext()
