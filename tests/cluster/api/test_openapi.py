"""Schemathesis checks a running node against its OpenAPI document.

``schemathesis.toml`` and `schemathesis_hooks` explain what is excluded. A node with a token gets one example per
operation, and a node without one gets more examples, boundary values and sequences of requests.
``P2P_CAMPAIGN=N`` runs N longer rounds, each with a different seed, which is printed on failure.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.nodes import ROOT, NodeProcess
from tests.support.patience import HUNG

ROUNDS = int(os.environ.get("P2P_CAMPAIGN", "0"))
SEED = int(os.environ.get("P2P_SEED", "0")) or 1
EXAMPLES = 15 if ROUNDS else 5
PHASES = "examples,coverage,fuzzing,stateful"
SECONDS = 3600.0  # far more than a run takes on any machine
TOKEN = "a-token-of-the-tests-and-of-nothing-else"
# Log text that indicates a bug, from Python and from `p2p.api.server.errors`.
TROUBLE = ("Traceback", "unexpected error")


@pytest.fixture(params=["token", "open"])
def described(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[NodeProcess]:
    """A node that runs no jobs, so that submitted jobs stay available for queries."""
    node = NodeProcess(tmp_path / "n1", ["--no-populate", "--no-worker"])
    if request.param == "token":
        node.token = TOKEN
        node.environment["RINGRIFT_CLUSTER_AUTH_TOKEN"] = TOKEN
    with node:
        yield node


def schemathesis(node: NodeProcess, folder: Path, seed: int) -> subprocess.CompletedProcess[str]:
    """Run schemathesis in a separate folder, because it leaves files behind. All checks are on by default."""
    config = (ROOT / "schemathesis.toml").read_text()
    if node.token:
        config += f'\n[auth.openapi.bearer]\nbearer = "{node.token}"\n'
    # A token does not change the responses, so one example per operation is enough.
    examples, phases = (EXAMPLES, PHASES) if ROUNDS or node.token is None else (1, "fuzzing")
    folder.mkdir()
    (folder / "schemathesis.toml").write_text(config)
    run = [
        str(Path(sys.executable).with_name("schemathesis")),
        *("--no-color", "--config-file", "schemathesis.toml", "run", f"{node.url}/openapi.json"),
        *("--max-examples", str(examples), "--seed", str(seed), "--continue-on-failure"),
        *("--generation-database", "none", "--phases", phases),
    ]
    return subprocess.run(
        run,
        cwd=folder,
        env=os.environ | {"PYTHONPATH": str(ROOT), "COLUMNS": "200"},
        capture_output=True,
        text=True,
        timeout=SECONDS,
    )


@pytest.mark.campaign("interfaces")
def test_schemathesis_finds_nothing_on_a_running_node(described: NodeProcess, tmp_path: Path) -> None:
    for seed in range(SEED, SEED + (ROUNDS or 1)):
        ended = schemathesis(described, tmp_path / f"seed{seed}", seed)
        print(f"seed {seed}:", ended.stdout[-1500:])
        assert ended.returncode == 0, f"seed {seed}:\n{ended.stdout}\n{ended.stderr}"
        assert "Selected: " in ended.stdout and " passed" in ended.stdout
    assert described.request("GET", "/ready")[0] == 200
    assert not [word for word in TROUBLE if word in described.log_text]
    assert described.request("POST", "/admin/shutdown", {}) == (200, {"shutting_down": True})
    assert described.process is not None
    assert described.process.wait(HUNG) == 0
