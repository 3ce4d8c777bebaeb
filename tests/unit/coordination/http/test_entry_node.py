"""Which node of a login a client uses."""

from __future__ import annotations

import socket

import pytest

from config import contexts
from coordination.errors import NodeUnreachable
from coordination.http import observations
from coordination.http.connection import Connection, ConnectionPolicy
from coordination.http.endpoint import Endpoint
from coordination.http.observations import NEARER_SECONDS, SILENT_SECONDS, Observations
from coordination.http.target import resolve
from tests.support.patience import HUNG
from tests.support.ports import free_port
from tests.support.servers.kept_node import kept_node, silent_url

A = Endpoint("a", 1)
B = Endpoint("b", 1)
C = Endpoint("c", 1)
NODES = [A, B, C]
MB = 1_000_000
PATIENT = ConnectionPolicy(connect=100 * HUNG)


@pytest.fixture
def log_in(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    env = {"XDG_CONFIG_HOME": str(tmp_path)}

    def log_in(*urls, named=None):
        contexts.save("team", urls, None, None, env=env)
        return resolve(named, env=env)

    return log_in


def test_near_first_address_gets_the_only_connection(log_in, monkeypatch):
    monkeypatch.setattr(observations, "NEARER_SECONDS", HUNG)
    with kept_node() as first, kept_node() as second:
        Connection(log_in(first.url, second.url)).get("/x")
    assert (first.requests, len(first.connections), second.connections) == ([(0, "/x")], 1, [])


def test_silent_first_address_is_not_awaited_and_the_next_command_skips_it(log_in):
    with silent_url() as first, kept_node() as second:
        target = log_in(first, second.url)
        Connection(target, policy=PATIENT).get("/x")
    assert second.requests == [(0, "/x")]
    assert Connection(target).url == second.url


def test_named_urls_and_node_specific_requests_ignore_the_choice(log_in):
    with kept_node() as first, kept_node() as second:
        target = log_in(first.url, second.url)
        observations.stored_for(target.nodes).choose(target.nodes[1])
        Connection(target).get("/daemons")
        for named in ([first.url], target.urls):
            Connection(log_in(*target.urls, named=named)).get("/x")
    assert second.connections == []


def test_stopped_node_is_reported_and_tried_again_by_the_next_command(log_in, monkeypatch):
    monkeypatch.setattr(observations, "NEARER_SECONDS", HUNG)
    stopped = f"http://127.0.0.1:{free_port()}"
    said = []
    with kept_node() as second:
        target = log_in(stopped, second.url)
        Connection(target, on_failover=said.append).get("/x")
    assert said == [f"the node at {stopped} is unavailable; using {second.url}"]
    assert Connection(target).url == stopped


def test_node_that_never_completes_its_handshake_is_skipped_by_the_next_command(log_in):
    with socket.create_server(("127.0.0.1", 0)) as frozen, kept_node() as second:
        target = log_in(f"https://127.0.0.1:{frozen.getsockname()[1]}", second.url)
        Connection(target, policy=ConnectionPolicy(connect=0.5)).get("/x")
    assert Connection(target).url == second.url


def test_error_names_each_address_and_each_reason_once(log_in):
    with silent_url() as first, silent_url() as second, pytest.raises(NodeUnreachable) as caught:
        Connection(log_in(first, second, first), policy=ConnectionPolicy(connect=0.01, advice="")).get("/x")
    assert str(caught.value).endswith(f"'team': no node responds at {first}, {second}: no response in time")


def test_observations_are_forgotten_with_time(tmp_path):
    def after(seconds):
        return Observations(NODES, tmp_path / "seen", lambda: 1e9 + seconds)

    after(0).observe_upload(A, 30 * MB, 24)
    after(1).observe_upload(B, 30 * MB, 1)
    after(1).choose(B)
    assert after(60).entrants() == [(B, 0), (A, SILENT_SECONDS), (C, SILENT_SECONDS)]
    assert after(3600).entrants() == [(B, 0), (A, SILENT_SECONDS), (C, NEARER_SECONDS)]
    for seconds in (-60, 8 * 86400):
        assert after(seconds).entry == A
        assert after(seconds).candidates(A, 30 * MB) == []


def test_local_end_of_a_tunnel_does_not_count_as_near(tmp_path):
    tunnel = Endpoint("127.0.0.1", 1)
    assert Observations([A, tunnel], tmp_path / "seen").entrants() == [(A, 0), (tunnel, SILENT_SECONDS)]


def test_client_with_a_slow_link_tries_each_node_once(tmp_path):
    seen = Observations(NODES, tmp_path / "seen")
    used = [A]
    for seconds in (24, 20, 30, 22, 33):
        seen.observe_upload(used[-1], 30 * MB, seconds)
        better = [node for node, most_bytes in seen.candidates(used[-1], 30 * MB) if most_bytes >= 30 * MB]
        used.append(better[0] if better else used[-1])
    assert used == [A, B, C, C, C, C]


def test_nodes_that_were_slow_get_another_chance_when_the_fast_one_becomes_slow(tmp_path):
    seen = Observations(NODES, tmp_path / "seen")
    for node, seconds in ((A, 24), (B, 24), (C, 1), (C, 24)):
        seen.observe_upload(node, 30 * MB, seconds)
    assert [node for node, most_bytes in seen.candidates(C, 30 * MB) if most_bytes >= 30 * MB] == [A, B]


@pytest.mark.parametrize(("seconds", "size"), [(24, MB), (1, 9000 * MB)], ids=["short upload", "fast node"])
def test_no_other_node_is_asked_without_need(tmp_path, seconds, size):
    seen = Observations(NODES, tmp_path / "seen")
    seen.observe_upload(A, 30 * MB, seconds)
    assert seen.candidates(A, size) == []


@pytest.mark.parametrize(
    "content",
    [
        b"\xff\0",
        b"[]",
        b'{"entry": "elsewhere:1", "chosen_at": 5, "uploads": []}',
        b'{"entry": "a:1", "chosen_at": 5, "uploads": [["a:1", 0, 5], ["b:1", NaN, 5], ["c:1", "x", 5]]}',
    ],
)
def test_corrupt_file_is_ignored(tmp_path, content):
    (tmp_path / "seen").write_bytes(content)
    seen = Observations(NODES, tmp_path / "seen", lambda: 10)
    assert (seen.entry, seen.candidates(A, 30 * MB)) == (A, [])


def test_unwritable_cache_is_ignored(tmp_path):
    (tmp_path / "file").touch()
    seen = Observations(NODES, tmp_path / "file/seen")
    seen.choose(B)
    assert seen.entry == B
