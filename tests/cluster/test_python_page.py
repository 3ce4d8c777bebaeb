"""docs/how-to/python.md with the real libraries, from PyPI: each block is a program that runs as it stands."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.documents import Page, run
from tests.support.libraries import python_with
from tests.support.nodes import node_offering

LIBRARIES = ("joblib", "scikit-learn", "optuna")
SAID = (
    "{'rate': 0.3, 'loss': 0.0}",
    "1048575",
    "the best of the grid: {'C': ",
    "the best rate: ",
)


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return python_with(tmp_path_factory.mktemp("libraries") / "venv", *LIBRARIES)


@pytest.mark.campaign("libraries")
def test_each_block_is_a_program(tmp_path: Path, python: Path) -> None:
    (tmp_path / "node").mkdir()
    with Page("docs/how-to/python.md") as page, node_offering(tmp_path / "node", {"cpus": 4}) as node:
        for number, (block, words) in enumerate(zip(page.take("python"), SAID, strict=True)):
            folder = tmp_path / str(number)
            folder.mkdir()
            (folder / "train.py").write_text(block)
            assert words in run(f"{python} train.py", folder, P2P_URL=node.url)
