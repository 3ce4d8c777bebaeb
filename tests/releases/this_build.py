"""A test that is copied among each release's tests. It uses that release's fixture to start the node."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from p2p.startup.code_digest import code_digest

CHECKOUT = Path(__file__).parents[2]
PRINT_DIGEST = "from p2p.startup.code_digest import code_digest; print(code_digest(), end='')"


def test_node_and_clients_are_this_build(node, tmp_path: Path) -> None:
    expected = (CHECKOUT / "digest").read_text()
    assert code_digest() == expected
    assert node.request("GET", "/status")[1]["peers"][node.node_id]["code"] == expected
    for folder in (CHECKOUT, tmp_path):  # p2pctl and programs import either the checkout or the installed package
        assert subprocess.check_output([sys.executable, "-c", PRINT_DIGEST], cwd=folder, text=True) == expected
