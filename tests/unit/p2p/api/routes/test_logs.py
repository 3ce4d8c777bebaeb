"""Finding the node that has the log of an attempt or a gang member, following it, and parsing Range headers."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from aiohttp.test_utils import make_mocked_request

from coordination.errors import Refused
from p2p.api.routes.jobs import logs
from p2p.api.routes.jobs.logs import attempt_worker, range_of

ALONE: dict[str, Any] = {
    "id": "j",
    "attempt": 2,
    "worker": "n2",
    "history": [{"attempt": 0, "worker": None}, {"attempt": 1, "worker": "n1"}, {"attempt": 2, "worker": "n2"}],
}
GANG = {**ALONE, "members": [{"rank": 0, "worker": "n2"}, {"rank": 1, "worker": "n3"}]}
# The last history row of its first attempt names the member that failed.
TRIED_AGAIN = {**GANG, "history": [{"attempt": 1, "worker": "n1"}, {"attempt": 1, "worker": "n4"}]}


@pytest.mark.parametrize(
    ("job", "attempt", "rank", "worker"),
    [
        (ALONE, 2, None, "n2"),
        (ALONE, 1, None, "n1"),
        (ALONE, 2, 0, "n2"),
        (ALONE, 1, 0, "n1"),
        (GANG, 2, None, "n2"),
        (GANG, 2, 1, "n3"),
        (TRIED_AGAIN, 1, 0, "n1"),
        (TRIED_AGAIN, 1, None, "n4"),
        ({**GANG, "members": None}, 2, 0, "n2"),
        ({**ALONE, "attempt": 0, "worker": None, "history": []}, 0, None, None),
    ],
)
def test_the_node_that_has_a_log(job: dict[str, Any], attempt: int, rank: int | None, worker: str | None) -> None:
    assert attempt_worker(job, attempt, rank) == worker


@pytest.mark.parametrize(("job", "attempt", "rank"), [(ALONE, 2, 1), (GANG, 2, 2), (GANG, 1, 1)])
def test_unknown_rank_is_rejected(job: dict[str, Any], attempt: int, rank: int) -> None:
    with pytest.raises(Refused, match=f"no rank {rank}"):
        attempt_worker(job, attempt, rank)


@pytest.mark.parametrize(
    ("header", "range_"),
    [
        (None, None),
        ("bytes=0-9", slice(0, 10, 1)),
        ("bytes=5-", slice(5, None, 1)),
        ("bytes=-5", slice(-5, None, 1)),
        ("bytes=-", None),
        ("bytes=9-0", None),
        ("bytes=0-1,3-4", None),
        ("lines=0-1", None),
        pytest.param("bytes=" + "9" * 5_000 + "-", None, id="too long"),
    ],
)
def test_a_range_header_is_read_or_ignored(header: str | None, range_: slice | None) -> None:
    assert range_of(make_mocked_request("GET", "/", {"Range": header} if header else {})) == range_


async def test_followed_log_ends_with_an_attempt_that_never_got_a_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sending = AsyncMock()
    monkeypatch.setattr(logs, "context", lambda _: Mock(attempt_runs=lambda *_: not sending.up_to.called))
    monkeypatch.setattr(logs, "listens", lambda *_: True)
    await logs._follow(None, sending, tmp_path / "absent", ("j", 1), None, live=True)
    assert sending.up_to.call_count == 2


@pytest.mark.parametrize("before", [b"50%", b"50%\n"])
async def test_notice_of_dropped_bytes_has_its_own_line(before: bytes) -> None:
    stream = Mock(look=lambda: Mock(size=103), chunks=lambda *_: iter([(0, before), (100, b"90%")]))
    sent = bytearray()
    await logs._Sending(Mock(write=AsyncMock(side_effect=sent.extend)), stream, 0, counts=False).up_to(None)
    assert sent.startswith(b"50%\n[p2p: ") and sent.endswith(b"]\n90%")
