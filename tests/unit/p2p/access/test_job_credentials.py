"""A job's credential is valid for exactly one attempt on one node."""

from __future__ import annotations

from contextlib import nullcontext
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from aiohttp.test_utils import make_mocked_request

from coordination.errors import Refused
from p2p.access.cluster_token import ClusterToken
from p2p.access.job_credentials import KEY_FILE, CredentialClaim, JobCredentials, load_key
from p2p.api.server.errors import ProblemError
from p2p.api.server.policy import MEMBER
from p2p.api.server.security import Gate

JOB = CredentialClaim("a.b/ü", attempt=2, fence=71, user="ann")
KEY = bytes(32)


def node_running(claim: CredentialClaim | None, key: bytes = KEY) -> JobCredentials:
    return JobCredentials(key, lambda job, attempt: claim, AsyncMock(return_value=True))


def test_credential_names_its_attempt_and_submitter() -> None:
    assert node_running(JOB).verify(node_running(None).issue(JOB)) == ("a.b/ü", 2, 71, "ann", False)


def test_barred_credential_is_refused_even_if_a_restarted_node_does_not_know_why() -> None:
    with pytest.raises(Refused, match="cannot use the cluster"):
        node_running(JOB).verify(node_running(None).issue(JOB._replace(is_barred=True)))


@pytest.mark.parametrize(
    "node",
    [node_running(None), node_running(JOB._replace(fence=90)), node_running(JOB, b"x" * 32)],
    ids=["finished", "another job with the same id", "another node"],
)
def test_credential_is_invalid_elsewhere(node: JobCredentials) -> None:
    assert node.verify(node_running(JOB).issue(JOB)) is None


def test_altered_credential_is_rejected() -> None:
    credential = (node := node_running(JOB)).issue(JOB)
    altered = [
        credential[:at] + wrong + credential[at + 1 :] for at in range(len(credential)) for wrong in ("", "ü", "!")
    ]
    assert not any(map(node.verify, [*altered, credential + "=", ""]))


def test_key_is_private_and_is_replaced_only_if_corrupt(tmp_path: Path) -> None:
    key = load_key(tmp_path)
    assert load_key(tmp_path) == key and (tmp_path / KEY_FILE).stat().st_mode & 0o077 == 0
    (tmp_path / KEY_FILE).write_bytes(b"")
    assert len(load_key(tmp_path)) == len(key)


@pytest.mark.parametrize(
    ("peer", "headers", "is_valid"),
    [
        ("127.0.0.1", {}, True),
        ("203.0.113.11", {}, True),
        ("203.0.113.12", {}, False),
        ("127.0.0.1", {"X-Forwarded-For": "203.0.113.12"}, False),
    ],
)
async def test_credential_from_a_log_is_useless_on_another_machine(peer: str, headers: dict, is_valid: bool) -> None:
    jobs = node_running(JOB)
    gate = Gate(ClusterToken("a-token-of-the-cluster"), Mock(get=lambda *_: None), set(), jobs=jobs)
    gate._owner = AsyncMock(return_value=1000)
    transport = Mock(get_extra_info={"peername": (peer, 40_000), "sockname": ("203.0.113.11", 8770)}.get)
    sent = {"Host": "localhost", "Authorization": f"Bearer {jobs.issue(JOB)}", **headers}
    with nullcontext() if is_valid else pytest.raises(ProblemError, match="own machine"):
        assert (await gate.check(make_mocked_request("POST", "/jobs", sent, transport=transport), MEMBER)).name == "ann"
