"""Clients with several URLs continue through another node when the first one is killed, and can resend a submit."""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from coordination.errors import OutcomeUnknown
from coordination.http.endpoint import Endpoint, exchange
from coordination.work_queue import get_work_queue
from p2p import AsyncClient, Client
from tests.support.cli import DONE, UNKNOWN, UNREACHABLE, begin
from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses, NodeProcess, queue_of
from tests.support.patience import HUNG
from tests.support.servers.scripted_node import CRASH, Request, reply, scripted


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    """Three voters, of which only n3 runs jobs."""
    idle = {"n1": ["--no-worker"], "n2": ["--no-worker"]}
    with ClusterProcesses(tmp_path_factory.mktemp("failover"), flags=["--no-populate"], each=idle) as made:
        yield made.start(voters=3)


def forward(node: NodeProcess, request: Request) -> bytes:
    with closing(Endpoint.parse(node.url).connect(HUNG)) as connection:
        headers = {name: value for name, value in request.headers.items() if name != "Host"}
        status, body = exchange(connection, request.method, request.path, headers, request.body)
    return reply(status, **(body or {}))


def losing_submits(node: NodeProcess, request: Request) -> bytes:
    """A proxy that goes down after it has passed on a submit."""
    response = forward(node, request)
    return CRASH if request.path == "/jobs" else response


def jobs_named(node: NodeProcess, name: str) -> list[str]:
    return [id for id, job in queue_of(node, consistency="linearizable").items() if job["name"] == name]


@pytest.mark.quick
def test_p2pctl_resends_with_the_key_that_it_printed(cluster: ClusterProcesses) -> None:
    node, words = cluster["n2"], ["--name", "cli", "--no-cwd", "--cpus", "0.1", "--", "true"]
    with scripted(lambda request: losing_submits(node, request)) as proxy:
        lost = p2pctl("submit", *words, P2P_URL=proxy.url, patience=0.0)
    lost.refused(UNKNOWN, f"--idempotency-key {proxy.keys[0]}")
    again = p2pctl("submit", "--idempotency-key", proxy.keys[0], *words, via=node)
    assert jobs_named(node, "cli") == [again.id]


@pytest.mark.parametrize("size", [1, 2 << 20], ids=["arguments inline", "arguments as files"])
@pytest.mark.quick
def test_client_resends_with_the_key_of_the_error(cluster: ClusterProcesses, size: int) -> None:
    node, name, argument = cluster["n2"], f"sdk-{size}", os.urandom(size)
    with scripted(lambda request: losing_submits(node, request)) as proxy:
        client = Client(proxy.url, working_dir=None, name=name, cpus=0.1)
        client.connection.policy = replace(client.connection.policy, retry=0.0, resend=0.0)
        with pytest.raises(OutcomeUnknown) as caught:
            client.submit(len, argument)
    client = Client(node.url, working_dir=None, name=name, cpus=0.1)
    job = client.submit(len, argument, idempotency_key=caught.value.idempotency_key)
    assert (jobs_named(node, name), job.result(HUNG)) == ([job.id], size)


def test_work_queue_resends_with_a_key(cluster: ClusterProcesses, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("P2P_URL", cluster["n2"].url)
    ids = {get_work_queue().add_job(command=["true"], name="api", idempotency_key="k") for _ in range(2)}
    assert jobs_named(cluster["n2"], "api") == list(ids)


def test_upload_starts_again_on_the_next_node(cluster: ClusterProcesses, tmp_path: Path) -> None:
    (tmp_path / "data").write_text("only the first node had this")
    with scripted(lambda request: reply(missing="") if request.path == "/trees" else CRASH) as first:
        said = p2pctl("files", "put", tmp_path, "moved", P2P_URL=f"{first.url},{cluster['n2'].url}")
    assert said.code == DONE, said.err
    assert "/keep" in first.requests[-1].path


@pytest.mark.quick
def test_all_clients_survive_the_death_of_the_first_node(
    cluster: ClusterProcesses, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    urls, gate, folder = ",".join(node.url for node in cluster.all), tmp_path / "gate", tmp_path / "folder"
    folder.mkdir()
    (folder / "input").write_text("payload")
    monkeypatch.setenv("P2P_URL", urls)
    client = Client(working_dir=folder, cpus=0.1)
    script = f"echo before; until [ -e {gate} ]; do sleep 0.05; done; echo after"
    job = client.submit(["sh", "-c", script])
    lines = client.logs(job, follow=True)
    assert next(lines) == "before\n"
    with begin("logs", "-f", job.id, "--url", urls, via=cluster["n1"]) as logs:
        events = begin("cluster", "events", "-f", "--job", job.id, "--url", urls, via=cluster["n1"])
        try:
            assert logs.stdout is not None and events.stdout is not None
            assert logs.stdout.readline() == b"before\n"
            seen = [events.stdout.readline()]
            cluster["n1"].kill()
            gate.touch()
            assert (list(lines), logs.stdout.read(), logs.wait(HUNG)) == (["after\n"], b"after\n", DONE)
            while seen[-1] and b"WORK_COMPLETED" not in seen[-1]:
                seen.append(events.stdout.readline())
        finally:
            logs.kill()
            events.kill()
            events.communicate()
    names = [word for line in seen for word in line.split() if word.startswith(b"WORK_")]
    assert len(names) == len(set(names)) and names[-1] == b"WORK_COMPLETED"
    client.wait(job, HUNG)
    cluster.wait_voters(3)

    async def copy() -> str:
        job = await AsyncClient(working_dir=folder).submit(["sh", "-c", "cp input $P2P_OUTPUT_DIR"], cpus=0.1)
        await job
        return job.id

    copied = asyncio.run(copy())
    assert (Client().fetch(copied, tmp_path / "sdk") / "input").read_text() == "payload"
    said = p2pctl("fetch", copied, tmp_path / "cli", P2P_URL=urls, XDG_STATE_HOME=str(tmp_path / "state"))
    assert (tmp_path / "cli/input").read_text() == "payload"
    assert f"{cluster['n1'].url} is unavailable; using {cluster['n2'].url}" in said.err
    assert get_work_queue().list_jobs(limit=1)[0]["id"] == copied
    p2pctl("nodes", "daemons", "stop", "queue_populator", P2P_URL=urls).refused(UNREACHABLE, cluster["n1"].url)
    report = json.loads(p2pctl("cluster", "doctor", "--json", P2P_URL=urls).out)
    assert report["asked"] == cluster["n2"].address
    assert any(cluster["n1"].url in finding["says"] for finding in report["findings"])
