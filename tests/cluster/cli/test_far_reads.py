"""The connections and sequential round trips of the commands that read. Two round trips are the handshakes."""

from __future__ import annotations

import pytest

from tests.support.cli import command, environment, p2pctl
from tests.support.nodes import ROOT, wait_until
from tests.support.secured import log_of
from tests.support.terminals import OnTerminal

PRINT = "echo out; echo err >&2"


@pytest.fixture(scope="module")
def jobs(far_laptop):
    """The ids of a failed job, two arrays and a running job."""
    node = far_laptop.node
    as_user = {"P2P_TLS_CA": node.settings["tls_ca"], "RINGRIFT_CLUSTER_AUTH_TOKEN": node.token}

    def submit(name, script, *options):
        return p2pctl("submit", "--name", name, *options, "--", "sh", "-c", script, via=node, **as_user).id

    ids = {"failed": submit("broken", f"{PRINT}; exit 1", "--max-attempts", 1)}
    ids |= {name: submit(name, PRINT, "--array", "0-1") for name in ("grid", "sweep")}
    for id in ids.values():
        wait_until(lambda id=id: node.job(id)["state"] in ("completed", "failed"))
    ids["running"] = submit("train", f"{PRINT}; exec sleep infinity")
    node.wait_for(ids["running"], "running")
    wait_until(lambda: log_of(node, ids["running"]) and log_of(node, ids["running"], "stderr"))
    return ids


def test_one_request_counts_as_three_round_trips(far_laptop):
    said, counts = far_laptop.p2pctl("cluster", "leader")
    assert (said.code, counts.connections, counts.round_trips) == (0, 1, 3), counts.trace


@pytest.mark.parametrize(
    ("text", "connections", "round_trips"),
    [("{failed}", 2, 4), ("1", 2, 5), ("train", 3, 5), ("last", 3, 5), ("sweep.1", 4, 5)],
)
def test_logs_takes_at_most_five_round_trips(far_laptop, jobs, text, connections, round_trips):
    said, counts = far_laptop.p2pctl("logs", text.format(**jobs))
    assert said.out == "out\n" and said.err.endswith("err\n")
    assert counts.connections <= connections and counts.round_trips <= round_trips, counts.trace


@pytest.mark.parametrize(("text", "expected"), [("broken", "is failed"), ("train", "last stderr: err")])
def test_why_takes_at_most_five_round_trips(far_laptop, jobs, text, expected):
    said, counts = far_laptop.p2pctl("why", text)
    assert expected in said.out
    assert counts.connections <= 6 and counts.round_trips <= 5, counts.trace


@pytest.mark.parametrize(("word", "expected"), [("status", "n1 leads"), ("jobs", "sweep")])
def test_overview_takes_at_most_four_round_trips(far_laptop, jobs, word, expected):
    said, counts = far_laptop.p2pctl(word)
    assert expected in said.out
    assert counts.connections <= 4 and counts.round_trips <= 4, counts.trace


def test_status_on_a_terminal_reads_the_warnings_of_all_arrays_in_one_round_trip(far_laptop, jobs):
    counts = far_laptop.proxy.start_counting()
    with OnTerminal(command(["status"]), cwd=ROOT, env=environment(**far_laptop.variables)) as terminal:
        assert terminal.end() == 0
    assert counts.connections <= 10 and counts.round_trips <= 5, counts.trace
