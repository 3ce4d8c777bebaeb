"""``run`` from a far laptop: its connections and sequential round trips, and what it does while the laptop is offline.

Two round trips are the handshakes. The others are the cluster's GPUs (3), the upload (4, 5), the submission (6), the
job's record (7), its output (8), the listings (9), the files (10), and the report that they were fetched (11). On a
busy node, one of the two concurrent uploads can fall behind by a round trip.
"""

from __future__ import annotations

import math
import socket
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from config import contexts
from coordination.jobs.states import FINISHED
from p2p.cli.run.offline import NOTICE
from tests.support.cli import environment
from tests.support.far_proxy import FarLaptop, FarProxy
from tests.support.nodes import ROOT, wait_until
from tests.support.patience import HUNG
from tests.support.secured import TOKEN, secured_node
from tests.support.terminals import OnTerminal

RECORD = 7
OUTPUT = 8
LISTINGS = 9
FILES = 10
SLOW = pytest.mark.campaign("interfaces")
IMPATIENT = """
import sys
from p2p.cli import follow
follow.PATIENCE_SECONDS = follow.BRIEF_SECONDS = 0
from p2p.cli.main import main
from p2p.cli.run import offline
from p2p.transfer import download
offline.NOTICE_SECONDS = download.PAUSE_SECONDS = 0
offline.PAUSE_SECONDS = 0.05
sys.exit(main())
"""


class Route(FarProxy):
    """Holds the responses until all jobs have finished, so that a job's duration does not change the count. From the
    round trip `breaks_at` on, it closes every connection."""

    breaks_at = math.inf

    def _relay_until_idle(self):
        super()._relay_until_idle()
        wait_until(lambda: all(job["state"] in FINISHED for job in self._nodes[0].request("GET", "/jobs")[1]["jobs"]))
        if self._counts.round_trips + 1 >= self.breaks_at:
            for connection in self._connections:
                with suppress(OSError):
                    connection.up.source.shutdown(socket.SHUT_RDWR)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with secured_node(tmp_path_factory.mktemp("far")) as node:
        yield node


@pytest.fixture
def laptop(node, tmp_path):
    variables = {f"XDG_{kind}_HOME": str(tmp_path / kind.lower()) for kind in ("CONFIG", "STATE", "CACHE")}
    with Route([node]) as route:
        contexts.save("far", route.urls, TOKEN, Path(node.settings["tls_ca"]).read_text(), env=variables)
        yield FarLaptop(node, route, variables)


@pytest.fixture
def project(tmp_path):
    top = tmp_path / "project"
    top.mkdir()
    (top / "a").write_text(f"the content of {top}")
    return top


@pytest.mark.campaign("variants")
def test_run_after_an_edit_takes_at_most_twelve_round_trips(laptop, project):
    for text in ("first", "edited"):
        (project / "a").write_text(text)
        said, counts = laptop.p2pctl("run", "--", "cp", "a", "b", cwd=project)
        assert (said.code, (project / "b").read_text()) == (0, text)
        assert counts.connections <= 5 and counts.round_trips <= 12, counts.trace


@pytest.mark.campaign("variants")
def test_round_trips_of_submit_wait_and_fetch(laptop, project):
    def check(*words, connections, round_trips):
        said, counts = laptop.p2pctl(*words, cwd=project)
        assert said.code == 0, said.err
        assert counts.connections <= connections and counts.round_trips <= round_trips, counts.trace

    check("submit", "--wait", "--working-dir=.", "--output=b", "--", "cp", "a", "b", connections=3, round_trips=8)
    job = laptop.node.request("GET", "/jobs")[1]["jobs"][0]["id"]
    check("wait", job, connections=1, round_trips=3)
    check("fetch", job, "./out", connections=1, round_trips=6)


def run_until_offline(laptop, project, round_trip, prefix=()):
    laptop.proxy.breaks_at = round_trip
    laptop.proxy.start_counting()
    words = [*prefix, sys.executable, "-c", IMPATIENT, "run", "--", "sh", "-c", "cp a b; cat a"]
    return OnTerminal(words, width=500, cwd=project, env=environment(PYTHONPATH=str(ROOT), **laptop.variables))


@SLOW
@pytest.mark.parametrize("round_trip", [FILES, RECORD, OUTPUT, LISTINGS])
def test_run_on_a_terminal_waits_while_offline_and_brings_the_files(laptop, project, round_trip):
    with run_until_offline(laptop, project, round_trip) as terminal:
        wait_until(lambda: NOTICE in terminal.raw, seconds=HUNG)
        laptop.proxy.breaks_at = math.inf
        assert terminal.end() == 0, terminal.raw
    assert (project / "b").read_text() == (project / "a").read_text()
    assert terminal.raw.count("the content of") == 1
    assert "retrying" not in terminal.raw


@SLOW
@pytest.mark.parametrize("round_trip", [RECORD, OUTPUT, FILES])
def test_ctrl_c_detaches_while_offline(laptop, project, round_trip):
    with run_until_offline(laptop, project, round_trip) as terminal:
        wait_until(lambda: NOTICE in terminal.raw, seconds=HUNG)
        terminal.press("\x03")
        assert terminal.end() == 130
    assert "run --attach" in terminal.raw


@SLOW
@pytest.mark.parametrize("round_trip", [RECORD, FILES])
def test_script_exits_with_3_while_offline(laptop, project, round_trip):
    with run_until_offline(laptop, project, round_trip, ["sh", "-c", '"$@" 2> ../errors', "sh"]) as terminal:
        assert terminal.end() == 3
    assert "run --attach" in (project.parent / "errors").read_text()
