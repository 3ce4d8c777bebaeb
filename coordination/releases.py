"""Which releases may run together, and the message for one that may not.

Only the previous release may run beside this one. Each release has a *level*, which its nodes announce. Whatever this
release adds to the journal starts when all voters announce `LEVEL`, and no single feature has a gate of its own. What
any release has stored still opens (`coordination.migrations`).
"""

LEVEL = 36
PREVIOUS_LEVEL = 35
PREVIOUS_RELEASE = "0.6.0"
UPGRADE_STEP = "Stop all nodes, upgrade them and their clients, and start them again"


def too_old(subject: str) -> str:
    """The message for a node, runner or client that is older than the previous release."""
    return f"{subject} is older than {PREVIOUS_RELEASE}, and cannot run beside this release. {UPGRADE_STEP}"
