"""The promises of a roll-back: it takes all that descends from a later version, and nothing else, and can be undone."""

from __future__ import annotations

from tests.simulation.learning.ledger import LIVE, Ledger, RollBack, Version
from tests.simulation.world import Violation


def record(ledger: Ledger, target: Version) -> None:
    """The user rejects all later versions of the name, and takes back what earlier roll-backs held against the target.

    A roll-back goes to a point in the history of its name, so to accept a version is to accept those before it. To undo
    a roll-back also rejects again what that one had accepted, unless the target needs it."""
    accepted, repeated = [], []
    for earlier in ledger.roll_backs:
        if last := max((version.number for version in earlier.rejected & target.ancestry), default=0):
            accepted.append({version for version in earlier.rejected if version.number <= last})
            earlier.rejected.difference_update(accepted[-1])
            repeated += [RollBack(set(line), []) for line in earlier.accepted if line.isdisjoint(target.ancestry)]
    later = {version for version in ledger.history[target.name].values() if version.number > target.number}
    ledger.roll_backs += [*repeated, RollBack(later, accepted)]
    ledger.rejected = set().union(*(roll_back.rejected for roll_back in ledger.roll_backs))


def check(ledger: Ledger, target: Version) -> None:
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
        if has_files and (bad := ledger.roll_backs[-1].rejected.intersection(job.ancestry)):
            raise Violation("not cancelled", f"{job} descends from {min(bad, key=repr)}")
