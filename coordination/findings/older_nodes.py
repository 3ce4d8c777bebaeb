"""Recognizes the messages of nodes before release 0.6.0, which send no codes. Pure.

These words describe what has been released, so do not change them when you reword a message. The dashboard has its own
copy of those that it needs, in ``older_nodes.js``.
"""

from __future__ import annotations

import re

from coordination.findings import pending, readiness
from coordination.findings.finding import Finding

# In each table, the first pattern that matches gives the code.
_PENDING = {
    r"^fits on (no node|none of \d+ nodes?), even when idle: ": pending.FITS_NOWHERE,
    r"that can connect to each other": pending.NO_ROUTE,
    r"^needs \d+ nodes simultaneously; .*even when idle": pending.TOO_FEW_NODES,
    r"even when idle": pending.COMPONENTS_DO_NOT_FIT,
    r"every node that asks for work is cordoned or draining": pending.WORKERS_MARKED,
    r"^no worker has asked for work yet": pending.NO_WORKER,
    r"^waits for quota": pending.OVER_QUOTA,
    r"^waits for resources": pending.BUSY,
    r"^fits now": pending.FITS_NOW,
}
_LACKS = {
    r"needs [^;]*cores?\b": pending.CPUS,
    r"needs [^;]*of memory\b": pending.MEMORY,
    r"needs [^;]*of disk\b": pending.DISK,
    r"GPU": pending.GPUS,
    r"waits for an upgrade of": pending.UPGRADE,
    r"can confine": pending.CONFINEMENT,
}
_NOT_READY = {
    r"^waiting:.*(querying its peers|found the cluster)": readiness.JOINING,
    r"^waiting:.*token": readiness.WRONG_TOKEN,
    r"^waiting:.*clock": readiness.WRONG_CLOCK,
    r"^waiting:.*never merge": readiness.WRONG_CLUSTER,
    r"^waiting:": readiness.NO_CLUSTER,
    r"^no leader$": readiness.NO_LEADER,
    r"^draining$": readiness.DRAINING,
    r"^stopping$": readiness.STOPPING,
    r"catching up": readiness.CATCHING_UP,
    r"disk": readiness.DISK,
}


def why_pending(says: str) -> Finding:
    code = next(iter(_matches(_PENDING, says)), pending.WAITS)
    details = says.partition("even when idle: ")[2]
    return pending.reason(code, says, _matches(_LACKS, says), [details] if details else [])


def not_ready(says: str) -> str:
    """The code of the reason why a node is not ready."""
    return next(iter(_matches(_NOT_READY, says)), readiness.REJECTED)


def low_disk(alert: str) -> str:
    """The message of the alert ``disk_low``, which once gave only the amounts."""
    return alert if "nearly" in alert else f"its disk is nearly full: {alert}"


def speaks_tls(detail: str) -> bool:
    """Whether a node has rejected a plain HTTP request, because its port uses TLS."""
    return "speaks TLS" in detail


def snapshots_fail(error: str) -> bool:
    """Whether a worker's message says that a snapshot cannot be stored, or gets no second copy."""
    return "no snapshot can be taken: " in error or "the newest snapshot is not kept: " in error


def is_unknown_field(error: str) -> bool:
    """Whether a leader has rejected a job because it is too old to know one of its fields."""
    return "unknown key" in error or "no such field" in error


def lacks_notifications(error: str) -> bool:
    """Whether a leader has rejected a job because some voter is too old for notifications."""
    return "no support for notifications" in error


def _matches(codes: dict[str, str], says: str) -> list[str]:
    return [code for pattern, code in codes.items() if re.search(pattern, says)]
