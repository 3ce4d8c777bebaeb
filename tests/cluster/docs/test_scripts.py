"""Runs the shell sessions in ``scripts`` against a real node. They use documented features that have no example."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import forked_shell
from tests.support.nodes import NodeProcess, node_offering
from tests.support.sources.documents import run

pytestmark = pytest.mark.campaign("variants")

PRINTED = {
    "jobs.sh": (
        "3squaredis9",
        '"count":20',
        "code64isnotretried",
        '"retried":',
        "resumedfromstep15",
        '"dropped":"nightly"',
    ),
    "scheduling.sh": (
        "fitsonnonode,evenwhenidle:needs4096cores;thelargestnodehas8on",
        '"cordoned":true',
        '"drained":',
        '"jobs_left":',
    ),
    "job_files.sh": ("loss0.2inmodeexact", "--ZIP01234--COUNTRYNO"),
}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with node_offering(tmp_path_factory.mktemp("node"), {"cpus": 8, "memory_mb": 8_000}) as node:
        yield node


@pytest.mark.parametrize("name", PRINTED)
def test_session_prints_its_results_in_order(node: NodeProcess, tmp_path: Path, name: str) -> None:
    script = (Path(__file__).with_name("scripts") / name).read_text().replace("localhost:8770", node.address)
    output = run(script, tmp_path, P2P_URL=node.url, PATH=forked_shell.search_path()).replace(" ", "")
    assert re.search(".*".join(map(re.escape, PRINTED[name])), output, re.DOTALL), output
