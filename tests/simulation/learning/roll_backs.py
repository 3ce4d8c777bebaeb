"""The promises of a roll-back: it takes all that descends from a later version, and nothing else, and can be undone."""

from __future__ import annotations

from itertools import dropwhile

from tests.simulation.learning.ledger import LIVE, Ledger, RollBack, Version
from tests.simulation.world import Violation


def record(ledger: Ledger, target: Version, moved: set[Version]) -> set[Version]:
    """Returns the later versions of the name, which the user rejects. What was held against the target is accepted.

    A roll-back goes to a point in the history of its name, so to accept a version is to accept those before it. To undo
    a roll-back may also take again what that one had accepted, and must then take its descendants too. `moved` has the
    versions that this entry has withdrawn or restored."""
    accepted, repeated = [], []
    highest = {version.name: version.number for version in sorted(target.ancestry, key=lambda one: one.number)}
    for earlier in dropwhile(lambda earlier: earlier.rejected.isdisjoint(target.ancestry), ledger.roll_backs):
        if again := {version for version in earlier.rejected if version.number <= highest.get(version.name, 0)}:
            accepted.append(again)
            earlier.rejected.difference_update(again)
            lines = [line for line in earlier.accepted if line.isdisjoint(target.ancestry)]
            ledger.left_behind.update(*(line for line in lines if not _shows_outcome(line, moved)))
            repeated += [RollBack(set(line), []) for line in lines if _was_taken(line, moved)]
    later = {version for version in ledger.history[target.name].values() if version.number > target.number}
    ledger.roll_backs += [RollBack(later, accepted), *repeated]
    ledger.rejected = set().union(*(roll_back.rejected for roll_back in ledger.roll_backs))
    return later


def _shows_outcome(line: set[Version], moved: set[Version]) -> bool:
    """A version that is deleted, or that another roll-back has withdrawn, does not show whether its line was taken."""
    return any(version.state == LIVE or version in moved for version in line)


def _was_taken(line: set[Version], moved: set[Version]) -> bool:
    return not line.isdisjoint(moved) and all(version.state != LIVE for version in line)


def check(ledger: Ledger, target: Version, later: set[Version]) -> None:
    """After the ledger has followed the whole entry."""
    if ledger.newest(target.name) is not target:
        raise Violation("roll-back", f"{ledger.newest(target.name)} is the newest after a roll-back to {target}")
    for version in ledger.stored.values():
        bad = ledger.rejected_among(version.ancestry)
        if bad and version.state == LIVE:
            raise Violation("descendant survives", f"{version} descends from {bad}, after a roll-back to {target}")
        if not bad and version.state != LIVE and ledger.left_behind.isdisjoint(version.ancestry):
            raise Violation("withdrawn without cause", f"{version}, after a roll-back to {target}")
    for job in ledger.unfinished.values():
        has_files = job.started or not any(given.form for given in job.inputs.values())  # a rerun fails at its start
        if has_files and not job.is_service and (bad := later.intersection(job.ancestry)):
            raise Violation("not cancelled", f"{job} descends from {min(bad, key=repr)}")
