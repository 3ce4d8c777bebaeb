"""Access rules for requests from the node's own machine."""

from __future__ import annotations

from pathlib import Path

import pytest

from coordination.releases import LEVEL, LEVEL_HEADER, PREVIOUS_LEVEL, too_old
from tests.unit.p2p.api.boxes import TOKEN, boxes


async def test_peer_endpoints_need_the_token_on_loopback(tmp_path: Path) -> None:
    """The node's account may read the status endpoints without it."""
    async with boxes(tmp_path, "a", token=TOKEN) as nodes:
        assert (await nodes.a.ask("GET", "/health")).status == 200
        assert (await nodes.a.ask("GET", "/daemons")).status == 200
        assert (await nodes.a.ask("GET", "/peer/tunnel/b/health")).status == 401


@pytest.mark.parametrize(
    "path", ["/ports/a/x/1/8888/aaaaaaaaaaaaaaaa", "/trees/00", "/jobs/x/files/weights.bin", "/download/best"]
)
async def test_job_ports_and_files_need_the_token_on_loopback(tmp_path: Path, path: str) -> None:
    async with boxes(tmp_path, "a", token=TOKEN) as nodes:
        assert (await nodes.a.ask("GET", path)).status == 401
        assert (await nodes.a.ask("GET", path, headers={"Authorization": f"Bearer {TOKEN}"})).status == 404


SPEAKS_FOR_OTHERS = ("Forwarded", "X-Forwarded-For", "X-Forwarded-Proto", "x-forwarded-host", "X-Real-IP", "Via")


@pytest.mark.parametrize("header", SPEAKS_FOR_OTHERS)
async def test_request_through_a_local_proxy_needs_the_token(tmp_path: Path, header: str) -> None:
    async with boxes(tmp_path, "a", token=TOKEN) as nodes:
        passed_on = {header: "203.0.113.7"}
        assert (await nodes.a.ask("GET", "/daemons", headers=passed_on)).status == 401
        assert (await nodes.a.ask("GET", "/health", headers=passed_on)).status == 200
        with_token = passed_on | {"Authorization": f"Bearer {TOKEN}"}
        assert (await nodes.a.ask("GET", "/daemons", headers=with_token)).status == 200


@pytest.mark.parametrize(("method", "path"), [("GET", "/daemons"), ("POST", "/jobs")])
async def test_node_without_a_token_rejects_proxied_requests(tmp_path: Path, method: str, path: str) -> None:
    """The proxy may run as the node's own user, or as root."""
    async with boxes(tmp_path, "a") as nodes:
        refused = await nodes.a.ask(method, path, headers={"X-Forwarded-For": "203.0.113.7"})
        assert (refused.status, "--auth-token-file" in refused.detail) == (401, True)


async def test_client_below_the_previous_release_gets_the_upgrade_step(tmp_path: Path) -> None:
    async with boxes(tmp_path, "a") as nodes:
        for level in (str(PREVIOUS_LEVEL), str(LEVEL + 1), "", "none", "9" * 5_000):
            assert (await nodes.a.ask("GET", "/health", headers={LEVEL_HEADER: level})).status == 200
        response = await nodes.a.ask("GET", "/health", headers={LEVEL_HEADER: str(PREVIOUS_LEVEL - 1)})
        assert (response.status, response.detail) == (403, too_old("the client"))
