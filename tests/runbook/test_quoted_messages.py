"""The messages that the runbooks tell operators to search for must exist in the source."""

from __future__ import annotations

from tests.support.nodes import ROOT

QUOTED = {
    "p2p/monitoring/alerting": ("cannot yet report", "gave up reporting"),
    "p2p/cluster": ("no leader in term", "leads term", "belongs to cluster", "voters are"),
    "p2p/filestore": ("damaged on this disk",),
    "p2p/loops": ("which has ended: sending it",),
    "p2p/raft": (
        "fatal:",
        "a majority does not answer",
        "its disk does not answer",
        "the leader was not heard for an election timeout",
        "stands for election",
        "a later term exists",
        "is nearer to the majority",
        "it was removed from the voters",
    ),
    "p2p/runner": ("memory limits are", "the runner was killed"),
}


def _text(folder: str, pattern: str) -> str:
    return "".join(path.read_text(encoding="utf-8") for path in (ROOT / folder).rglob(pattern))


def test_quoted_messages_are_in_the_source_and_in_the_runbooks() -> None:
    runbooks = _text("docs/runbooks", "*.md")
    for folder, messages in QUOTED.items():
        source = _text(folder, "*.py")
        assert not [message for message in messages if message not in source], f"reworded in {folder}"
        assert not [message for message in messages if message not in runbooks]
