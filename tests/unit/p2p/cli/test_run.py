"""The decisions of ``p2pctl run`` that need no cluster."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from p2p.cli.run import defaults
from p2p.merge import afresh, brought_files
from p2p.merge.ledger import Brought, ProjectLedger
from p2p.system.errors import Usage
from p2p.transfer.sending.choose import choose

DEPENDENCIES = '[project]\ndependencies = ["numpy"]\n'
POETRY = '[tool.poetry.dependencies]\nnumpy = "*"\n'
PYTHON = ["python", "train.py"]


def decide(top: Path, files: dict, command: list[str] = PYTHON) -> tuple[str | None, str | None]:
    """The environment file of a run in the subfolder sub, and the line about it."""
    (top / "sub").mkdir()
    for name, text in files.items():
        (top / name).write_text(text)
    default = defaults.environment({"command": command}, top, top / "sub")
    return default.fields.get("environment"), default.line


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"pyproject.toml": "[tool.ruff]\n"}, None),
        ({"pyproject.toml": '[project]\nname = "a"\n', "requirements.txt": "a"}, "requirements.txt"),
        ({"pyproject.toml": DEPENDENCIES, "requirements.txt": "a"}, "pyproject.toml"),
        ({"pyproject.toml": DEPENDENCIES, "sub/environment.yml": ""}, "sub/environment.yml"),
        ({"pyproject.toml": POETRY, "requirements.txt": "a"}, "pyproject.toml"),
        ({"pyproject.toml": DEPENDENCIES, "poetry.lock": ""}, "poetry.lock"),
        ({"pyproject.toml": DEPENDENCIES, "poetry.lock": "", "uv.lock": ""}, "pyproject.toml"),
        ({"pyproject.toml": DEPENDENCIES, "pylock.toml": ""}, "pylock.toml"),
        ({"pyproject.toml": DEPENDENCIES, "requirements.lock": ""}, "requirements.lock"),
        ({"pyproject.toml": "[tool.ruff]\n", "uv.lock": "", "requirements.txt": "a"}, "requirements.txt"),
        ({"pyproject.toml": "[tool.ruff]\n", "setup.py": ""}, "setup.py"),
        ({"requirements.txt": "# none\n", "environment.yml": "name: a"}, "environment.yml"),
        ({"requirements.txt": "a", "environment.yml": "- -r requirements.txt"}, "environment.yml"),
        ({"environment.yml": "name: a", "conda-lock.yml": ""}, "conda-lock.yml"),
        ({"spec-file.txt": "@EXPLICIT"}, "spec-file.txt"),
    ],
)
def test_nearest_file_with_dependencies_is_the_environment(tmp_path: Path, files: dict, expected: str | None) -> None:
    assert decide(tmp_path, files)[0] == expected


def test_choice_of_packages_names_what_it_leaves_out(tmp_path: Path) -> None:
    more = "[tool.poetry.extras]\ngpu = []\n[tool.poetry.group.docs]\noptional = true\n"
    _, line = decide(tmp_path, {"pyproject.toml": POETRY + more, "poetry.lock": "", "environment.yml": "name: a"})
    assert line == (
        "packages from pyproject.toml and poetry.lock, with Poetry, not from environment.yml, "
        "without extra gpu, group docs (--environment FILE, or none); for more, add "
        "--environment pyproject.toml --setup 'poetry install --extras gpu --with docs'"
    )


def test_setup_names_the_file_that_it_leaves_uninstalled(tmp_path: Path) -> None:
    (tmp_path / "requirements.txt").write_text("a")
    job = {"command": PYTHON, "setup": "make"}
    assert "add --environment requirements.txt" in defaults.environment(job, tmp_path, tmp_path).line
    assert not defaults.environment(job | {"setup": "pip install -r requirements.txt"}, tmp_path, tmp_path).line


def test_lock_file_that_a_run_brought_back_is_uploaded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (lock := tmp_path / "uv.lock").write_text("1")
    ledger, chosen = ProjectLedger(tmp_path), choose(tmp_path)
    ledger.files["uv.lock"] = Brought(1, lock.stat().st_mtime_ns, "7", "uv run train.py", "")
    command = ["uv", "run", "train.py"]
    assert brought_files.revise(chosen, ledger, command, "", afresh.own_files(ledger, command)) == ([], [])
    assert list(chosen.sizes) == [b"uv.lock"]


def test_pixi_run_gets_the_environment_of_pixi(tmp_path: Path) -> None:
    files = {"sub/requirements.txt": "a", "pixi.toml": "[workspace]"}
    assert decide(tmp_path, files, ["pixi", "run", "train"])[0] == "pixi.toml"


def test_project_of_pipenv_is_rejected_with_the_command_that_converts_it(tmp_path: Path) -> None:
    with pytest.raises(Usage, match=r"Pipfile\.lock") as raised:
        decide(tmp_path, {"Pipfile": "", "Pipfile.lock": ""})
    assert "pipenv requirements" in raised.value.hint


@pytest.mark.parametrize(
    ("first", "second", "is_sent"),
    [
        ("python train.py --lr 1", "uv run ./train.py --lr 2", False),
        ("python train.py", "sh -c 'python -m train | tee log'", False),
        ("python train.py --out out", "python train.py --out=out --lr 2", False),
        ("fit --lr 1", "fit --lr 2", False),
        ("", "--lr 2", False),  # for an image's CMD and ENTRYPOINT
        ("", "python train.py", False),
        ("0.1", "0.2", False),
        ("python train.py", "python train.py --resume=out/step-1/model", True),
        ("python train.py", "python eval.py", True),
        ("make data", "make train", True),
        ("make", "make all LR=2", False),
        ("make all", "make", False),
        ("python train.py -o out/step-1", "python train.py --out out/step-1", False),
        ("python train.py --save out/step-1/model", "python train.py --resume out/step-1/model", True),
        ("python -m torch.distributed.run train.py", "python -m torch.distributed.run eval.py", True),
        ("python -m torch.distributed.run train.py", "python train.py", False),
    ],
)
def test_program_that_starts_afresh_gets_its_earlier_files_only_by_naming_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, first: str, second: str, is_sent: bool
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (model := tmp_path / "out/step-1/model").parent.mkdir(parents=True)
    model.write_text("1")
    ledger, chosen = ProjectLedger(tmp_path), choose(tmp_path)
    ledger.files["out/step-1/model"] = Brought(1, model.stat().st_mtime_ns, "7", first, "out")
    brought_files.revise(chosen, ledger, command := shlex.split(second), "", afresh.own_files(ledger, command))
    assert list(chosen.sizes) == [b"out/step-1/model" if is_sent else b"out"]
