"""A submission says in advance if the job's environment will be empty, or will not follow a lock file."""

from __future__ import annotations

import shlex

import pytest

from p2p.cli.submit.local_files import environment_warnings
from p2p.transfer.sending.working_dir import WorkingDir

BARE = '[project]\nname = "a"\n'
PROJECT = BARE + 'dependencies = ["numpy"]\n'
POETRY = '[tool.poetry.dependencies]\npython = "^3.10"\nnumpy = "*"\n'
EXTRAS = BARE + 'optional-dependencies.train = ["numpy"]\n'
CONDA = "channels: [conda-forge]\ndependencies:\n  - pip:\n    - torch==2.1.0+cu121\n"
TOML = "pyproject.toml"
CASES = {  # files, the environment file or a command, part of the warning
    "Poetry's table under uv run": ({TOML: POETRY}, "uv run a.py", "uv does not install the packages of [tool.poetry]"),
    "Poetry's lock under uv run": ({TOML: POETRY, "poetry.lock": ""}, "uv run a.py", "poetry.lock is not used"),
    "two locks": ({TOML: PROJECT + POETRY, "poetry.lock": "", "uv.lock": ""}, TOML, "--environment poetry.lock"),
    "uv.lock left by uv run": ({TOML: POETRY, "poetry.lock": "", "uv.lock": ""}, TOML, None),
    "PDM": ({TOML: PROJECT, "pdm.lock": ""}, TOML, "pdm export"),
    "Pipenv": ({TOML: "[tool.black]", "Pipfile.lock": ""}, TOML, "pipenv requirements"),
    "pylock": ({TOML: PROJECT, "pylock.toml": ""}, TOML, "--environment pylock.toml"),
    "pylock exported by uv": ({TOML: PROJECT, "pylock.toml": "", "uv.lock": ""}, TOML, None),
    "Rye": ({TOML: PROJECT, "requirements.lock": ""}, TOML, "--environment requirements.lock"),
    "only settings": ({TOML: "[tool.black]", "setup.py": ""}, TOML, "--environment setup.py"),
    "only settings under uv run": ({TOML: "", "requirements.txt": "a"}, "uv run a.py", "also has requirements.txt"),
    "no packages needed": ({TOML: BARE}, "uv run a.py", None),
    "inline dependencies": ({TOML: POETRY, "a.py": "# /// script\n"}, "uv run a.py", None),
    "only extras": ({TOML: EXTRAS}, TOML, "To add train, start the command with `uv run --extra NAME`"),
    "chosen extra": ({TOML: EXTRAS}, "uv run --python 3.12 --extra train a.py", None),
    "option of the program": ({TOML: EXTRAS}, "uv run --frozen a.py --extra train", "lists no dependencies"),
    "only Poetry's extras": ({TOML: POETRY.replace('"*"', "{optional = true}")}, TOML, "poetry install --extras"),
    "Hatch": ({TOML: PROJECT + '[tool.hatch.envs.default]\ndependencies = ["b"]'}, TOML, "hatch dep show"),
    "empty requirements": ({"requirements.txt": "# later\n"}, "requirements.txt", "lists no packages"),
    "ignored lock": ({TOML: POETRY, "poetry.lock": "", ".p2pignore": "*.lock"}, TOML, "add !/poetry.lock to"),
    "conda-lock": ({"e.yml": "channels: [a]", "conda-lock.yml": ""}, "e.yml", "--environment conda-lock.yml"),
    "no channels": ({"r.txt": "numpy=1.26.4=py311_0\n"}, "r.txt", "names no channels"),
    "CUDA build without its index": ({"e.yml": CONDA}, "e.yml", "download.pytorch.org/whl/cu121"),
    "CUDA build with an index": ({"e.yml": CONDA + "    - --extra-index-url x\n"}, "e.yml", None),
    "URLs for macOS": ({"s.txt": "@EXPLICIT\nfile:///c/osx-arm64/a-1-0.conda\n"}, "s.txt", "only for osx-arm64"),
    "pixi for macOS": ({"pixi.toml": '[workspace]\nplatforms = ["osx-64"]'}, "pixi.toml", "platform add linux-64"),
    "tables of other types": ({TOML: "project = 1\ntool.poetry = 2\ntool.pixi = [3]"}, TOML, "lists no dependencies"),
}


@pytest.mark.parametrize(("files", "how", "expected"), CASES.values(), ids=CASES)
def test_difference_from_the_projects_own_tool_is_named(tmp_path, files, how, expected):
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    job = {"command": shlex.split(how)} if " " in how else {"environment": how, "command": ["python"]}
    found = environment_warnings(WorkingDir(tmp_path), [job, job])
    assert [expected in notice for notice in found] == [True] if expected else found == [], found
