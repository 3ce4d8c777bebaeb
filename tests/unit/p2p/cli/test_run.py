"""The decisions of ``p2pctl run`` that need no cluster."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from p2p.cli.run import earlier_runs, project
from p2p.cli.run.ledger import Brought, Ledger
from p2p.transfer.sending.choose import choose

DEPENDENCIES = '[project]\ndependencies = ["numpy"]\n'


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"pyproject.toml": "[tool.ruff]\n"}, None),
        ({"pyproject.toml": '[project]\nname = "a"\n', "requirements.txt": ""}, "requirements.txt"),
        ({"pyproject.toml": DEPENDENCIES, "requirements.txt": ""}, "pyproject.toml"),
        ({"pyproject.toml": DEPENDENCIES, "sub/environment.yml": ""}, "sub/environment.yml"),
    ],
)
def test_nearest_file_with_dependencies_is_the_environment(tmp_path: Path, files: dict, expected: str | None) -> None:
    (tmp_path / "sub").mkdir()
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    assert project.environment_file(tmp_path, tmp_path / "sub") == expected


@pytest.mark.parametrize(
    ("first", "second", "is_sent"),
    [
        ("python train.py --lr 1", "uv run ./train.py --lr 2", False),
        ("python train.py", "sh -c 'python -m train | tee log'", False),
        ("python train.py --out out", "python train.py --out=out --lr 2", False),
        ("fit --lr 1", "fit --lr 2", False),
        ("python train.py", "python train.py --resume=out/step-1/model", True),
        ("python train.py", "python eval.py", True),
        ("make data", "make train", True),
    ],
)
def test_program_gets_its_earlier_files_only_by_naming_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, first: str, second: str, is_sent: bool
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (model := tmp_path / "out/step-1/model").parent.mkdir(parents=True)
    model.write_text("1")
    ledger, chosen = Ledger(tmp_path), choose(tmp_path)
    ledger.files["out/step-1/model"] = Brought(1, model.stat().st_mtime_ns, "7", first, "out")
    (line,) = earlier_runs.revise(chosen, ledger, shlex.split(second), "", continues=False)
    assert "job 7" in line
    assert list(chosen.sizes) == [b"out/step-1/model" if is_sent else b"out"]
