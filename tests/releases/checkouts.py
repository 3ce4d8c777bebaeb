"""Checkouts that combine the tests, documentation and examples of a release with the code of this build."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from functools import cache
from importlib.util import cache_from_source
from pathlib import Path

import pytest

from p2p.startup.code_digest import code_digest
from tests.releases import release_plugin
from tests.releases.adaptation import adapt, edited
from tests.releases.results import Results
from tests.releases.selection import COMMITS, FOLDERS, Suite
from tests.support.platforms.builds import unpack
from tests.support.repository import GIT, ROOT

BUILD = ("p2p", "coordination", "config", "scripts", "app.py", "constraints.txt", "SECURITY.md")
TEST_CODE = (
    "*.py",
    "support/**/*.py",
    "cluster/**/*.py",
    "runbook/*.py",
    "unit/**/file*/*.py",
    "unit/p2p/transfer/*.py",
    "unit/p2p/worker/**/*.py",
)
WHOLE_MESSAGES = ("-o", "truncation_limit_lines=0", "-o", "truncation_limit_chars=0")
OPTIONS = ("-q", "--tb=short", "--no-summary", "--continue-on-collection-errors", *WHOLE_MESSAGES)
PYTEST_SETTINGS = re.compile(r"^\[tool\.pytest\.ini_options\]\n.*?(?=^\[|\Z)", re.MULTILINE | re.DOTALL)


def run_release(commit: str, folder: Path, arguments: Sequence[str] = (), *, sample: str | None = None) -> Results:
    """Runs the release's tests with these arguments of pytest, in a checkout in `folder`."""
    prepare(commit, folder, sample=sample)
    _run_pytest(folder, [*arguments, *FOLDERS])
    results = Results(commit)
    results.read(folder / release_plugin.RESULTS)
    assert results.states.pop(release_plugin.BUILD_TEST) == "ran"
    return results


def prepare(commit: str, folder: Path, *, sample: str | None = None) -> None:
    """With `sample`, the checkout has only that test file, and runs it even if it is unchanged."""
    suite = Suite(unpack(commit, folder))
    covered: set[str] = set()
    if sample is None:
        covered = covered.union(*map(_fingerprints, (None, *COMMITS[: COMMITS.index(commit)])))
    else:
        files = {path for name in FOLDERS for path in (folder / name).rglob("test_*.py")}
        for path in files - {folder / sample}:
            path.unlink()
    _write_plan(suite, covered)
    for pattern in TEST_CODE:
        for path in (folder / "tests").glob(pattern):
            if path.with_name("__init__.py").exists():  # the others are programs that the tests submit
                adapt(suite, commit, path)
    _replace_build(folder)
    for page, text in suite.pages.items():  # the guide for coding agents is inside a package
        page.parent.mkdir(parents=True, exist_ok=True)
        page.write_text(edited(commit, text))
    _share_history(folder)
    shutil.copy(release_plugin.__file__, folder)
    shutil.copy(Path(__file__).with_name("this_build.py"), folder / release_plugin.BUILD_TEST.partition("::")[0])
    (folder / "digest").write_text(code_digest())


def _run_pytest(folder: Path, arguments: Sequence[str]) -> None:
    """Its failures are in `release_plugin.RESULTS`."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    environment.pop("CI", None)  # it changes the format of pytest's messages
    environment |= _own_home(folder)
    environment["PYTHONPATH"] = str(_expose_tests(folder))
    command = [sys.executable, "-m", "pytest", "-p", "release_plugin", *OPTIONS, *arguments]
    code = subprocess.run(command, cwd=folder, env=environment, check=False).returncode
    assert code in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED), f"pytest exited with {code}"


def _own_home(folder: Path) -> dict[str, str]:
    """Some tests store logins in it, or offer it to their node. Package managers keep their settings and caches."""
    home = folder / ".home"
    settings = home / ".config"
    settings.mkdir(parents=True)
    for tool in ("pip", "uv"):
        (settings / tool).symlink_to(Path(os.environ.get("XDG_CONFIG_HOME", Path.home() / ".config"), tool))
    places = {"XDG_CACHE_HOME": ".cache", "XDG_DATA_HOME": ".local/share"}
    kept = {name: os.environ.get(name, str(Path.home() / place)) for name, place in places.items()}
    return kept | {"HOME": str(home), "XDG_CONFIG_HOME": str(settings)}


def _expose_tests(folder: Path) -> Path:
    """A folder with only the package `tests`. A job that unpickles a test's function must find the release's own."""
    path = folder / ".path"
    path.mkdir()
    (path / "tests").symlink_to(folder / "tests")
    return path


@cache
def _fingerprints(commit: str | None) -> set[str]:
    """The tests that run elsewhere: the black-box tests of a commit, or with None all tests of this checkout."""
    if commit is None:
        return {test.fingerprint for test in Suite(ROOT).tests().values()}
    with tempfile.TemporaryDirectory() as folder:
        tests = Suite(unpack(commit, Path(folder))).tests()
    return {test.fingerprint for test in tests.values() if test.is_black_box}


def _write_plan(suite: Suite, covered: set[str]) -> None:
    tests = suite.tests()
    omitted = {}
    for name, test in tests.items():
        if test.fingerprint in covered:
            omitted[name] = "unchanged later"
        elif not test.is_black_box:
            omitted[name] = "not black-box"
    use_run = [name for name, test in tests.items() if test.uses_run]
    (suite.root / release_plugin.PLAN).write_text(json.dumps({"omitted": omitted, "use_run": use_run}))


def _replace_build(folder: Path) -> None:
    """Ignored files, such as a developer's settings and tokens, are not copied."""
    for name in BUILD:
        if (folder / name).is_dir():
            shutil.rmtree(folder / name)
    for name in _git("ls-files", "--cached", "--others", "--exclude-standard", *BUILD).splitlines():
        for file in (name, cache_from_source(name)):  # the bytecode saves seconds
            if (ROOT / file).exists():
                (folder / file).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(ROOT / file, folder / file)
    project = folder / "pyproject.toml"
    (settings,) = PYTEST_SETTINGS.findall(project.read_text())
    project.write_text(PYTEST_SETTINGS.sub("", (ROOT / "pyproject.toml").read_text()) + "\n" + settings)


def _share_history(folder: Path) -> None:
    """A release's upgrade tests take still earlier releases from git."""
    subprocess.run(["git", "init", "--quiet", folder], check=True)
    objects = _git("rev-parse", "--path-format=absolute", "--git-path", "objects")
    (folder / ".git/objects/info/alternates").write_text(objects)


def _git(*arguments: str) -> str:
    return subprocess.check_output([*GIT, *arguments], text=True)
