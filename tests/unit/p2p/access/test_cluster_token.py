"""Which cluster tokens a node accepts and sends, how it stores them, and who may fetch a new one."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from p2p.access import sealed_tokens
from p2p.access.cluster_token import MOST_KNOWN, ClusterToken, digest
from p2p.access.rotation import _replaced
from p2p.access.token_delivery import may_fetch
from p2p.system.tls import certificate_id

PREPARED = {"serial": 1, "current": digest("old"), "pending": [digest("new")], "former": []}
ROTATED = {**_replaced(PREPARED, "new", 100), "serial": 2}


def test_node_sends_the_new_token_after_activation_and_accepts_the_old_one_until_it_expires() -> None:
    token = ClusterToken("old", now=lambda: 99)
    token.follow(PREPARED)
    token.restore(["old", "new"])
    assert (token.current, token.accepts("old"), token.accepts("new")) == ("old", True, True)
    token.follow(ROTATED)
    token.follow(PREPARED)  # as after a recovery that lost the activation
    assert (token.current, token.accepts("old"), token.accepts(digest("new"))) == ("new", True, False)
    token.now = lambda: 100
    assert (token.accepts("old"), token.expiry_of("old"), token.expiry_of("other")) == (False, 100, None)


def test_short_grace_time_also_ends_that_of_earlier_and_abandoned_tokens() -> None:
    token = ClusterToken("newest", now=lambda: 50)
    token.follow(_replaced({**ROTATED, "pending": [digest("abandoned"), digest("newest")]}, "newest", 50))
    assert [value for value in ("old", "new", "abandoned", "newest") if token.accepts(value)] == ["newest"]


def test_node_that_is_started_with_an_unrelated_token_accepts_only_that() -> None:
    token = ClusterToken("chosen by hand")
    token.follow(ROTATED)
    assert (token.current, token.accepts("chosen by hand"), token.accepts("new")) == ("chosen by hand", True, False)


def test_node_that_missed_the_activation_tries_the_prepared_token() -> None:
    token = ClusterToken("old")
    token.restore(["old", "new"])
    token.follow(PREPARED)
    token.try_newest()
    assert token.current == "new"


async def test_stored_tokens_open_with_the_configured_or_a_recent_token_only(tmp_path: Path) -> None:
    token, later = ClusterToken("configured"), [f"token-{n}" for n in range(MOST_KNOWN + 2)]
    for new in later:
        await sealed_tokens.remember(token, tmp_path, new)
    for opens in ("configured", later[-MOST_KNOWN], later[-1]):
        assert sealed_tokens.read(tmp_path, opens)[-1] == later[-1]
    assert sealed_tokens.read(tmp_path, "other") == sealed_tokens.read(tmp_path, later[0]) == []
    assert b"token-" not in (tmp_path / sealed_tokens.FILE).read_bytes()


def certificate(name: str) -> dict[str, Any]:
    return {"subject": ((("commonName", name),),), "serialNumber": "01"}


@pytest.mark.parametrize(
    ("name", "removed", "allowed"),
    [
        ("n1", {"certificate": "locked"}, True),
        ("everyone", {"certificate": "locked"}, True),
        ("everyone", {"certificate": "shared", "shared": [certificate_id(certificate("everyone"))]}, False),
        ("gone", {"certificate": "locked"}, False),  # from before a renewal
        ("n1", {"certificate": "unknown"}, True),
        ("everyone", {"certificate": "unknown"}, False),
    ],
)
def test_certificate_that_a_removed_host_may_have_cannot_fetch_the_token(
    name: str, removed: dict[str, Any], allowed: bool
) -> None:
    record = {"locked": True, "certificates": [], "shared": [], **removed}
    assert may_fetch("n1", certificate(name), {"gone": record}) is allowed
