"""Names everything that an upload leaves out, for a program that is applied once and then runs unattended. Pure."""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Iterable, Sequence

from coordination.job_warnings import MAX_LISTED
from coordination.wording import few
from p2p.transfer.sending.choose import OWN, VERSION_CONTROL
from p2p.transfer.sending.omitted import CREDENTIAL, ENVIRONMENT, JOB_FILE, Omitted, as_line
from p2p.transfer.tree import shown

_IGNORED = "ignored files"
_REASONS = {CREDENTIAL: "credentials", ENVIRONMENT: "Python environments", JOB_FILE: "applied file"}


def lines(omitted: Iterable[Omitted], never_sent: Iterable[str]) -> list[str]:
    """One line for each reason. The arguments are those of `Chosen`."""
    by_reason: defaultdict[str, list[str]] = defaultdict(list)
    for pattern, rule, _, _ in omitted:
        is_own = rule.partition(":")[0].endswith(OWN)
        by_reason[_REASONS.get(rule, f"files listed in {OWN}" if is_own else _IGNORED)].append(pattern)
    for path in sorted(never_sent, key=lambda path: (path.rstrip("/").count("/"), path)):
        is_cache = path.rstrip("/").rpartition("/")[2] not in VERSION_CONTROL
        by_reason["caches" if is_cache else "version control data"].append(path)
    return [f"{reason} not sent: {listed(paths)}{_remedy(reason, paths[0])}" for reason, paths in by_reason.items()]


def listed(paths: Sequence[str]) -> str:
    return few([shown(os.fsencode(path)) for path in paths], MAX_LISTED)


def _remedy(reason: str, pattern: str) -> str:
    can_be_included = reason in (_IGNORED, _REASONS[CREDENTIAL], _REASONS[JOB_FILE])
    return f" (to send one, add {as_line(pattern)} to {OWN})" if can_be_included else ""
