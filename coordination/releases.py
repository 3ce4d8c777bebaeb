"""Which releases may run together, and the message for one that may not.

Only the previous release may run beside this one. Each release has a *level*, which its nodes announce. Whatever this
release adds to the journal starts when all voters announce `LEVEL`, and no single feature has a gate of its own. What
any release has stored still opens (`coordination.migrations`).
"""

LEVEL = 36
PREVIOUS_LEVEL = 35
PREVIOUS_RELEASE = "0.6.0"
LEVEL_HEADER = "X-P2P-Level"  # our clients send their `LEVEL` with every request
UPGRADE_STEP = "stop all nodes, upgrade them and their clients, and start them again"
# About a node that does not use TLS. 0.6.0 could run without it, and such a cluster cannot be upgraded node by node.
NEEDS_TLS = "speaks_tls"  # the code with which a node rejects a plain request
IN_CLEAR = (
    "that node does not use TLS. Give it the cluster token. If it runs 0.6.0, drain pools and invited machines, "
    "then upgrade and restart all nodes together; jobs keep running (docs/operating/upgrade.md)"
)


def too_old(subject: str) -> str:
    """The message for a node, runner or client that is older than the previous release."""
    return f"{why_too_old(subject)}; {UPGRADE_STEP}"


def why_too_old(subject: str) -> str:
    return f"{subject} is older than {PREVIOUS_RELEASE}, the oldest release that can run beside this one"


def is_too_old(version: str) -> bool:
    """Whether a version such as ``0.5.0`` precedes the previous release, as ``0.6.0.dev0`` does too."""
    return _order(version) < _order(PREVIOUS_RELEASE)


def _order(version: str) -> tuple[list[int], bool]:
    numbers = [int(part) for part in version.partition("+")[0].split(".") if part.isdecimal()]
    return numbers, ".dev" not in version
