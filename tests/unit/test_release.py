"""What a release publishes, and the workflows that do it. The workflows themselves run only on GitHub."""

from __future__ import annotations

import re
import runpy
import shutil
from pathlib import Path

import pytest
from hatchling.builders.sdist import SdistBuilder

from tests.support.repository import ROOT

REPOSITORY = "https://example.org/repository"
WORKFLOWS = "\n".join(path.read_text() for path in (ROOT / ".github/workflows").iterdir())


def prepare(folder: Path, readme: str = "", tag: str = "v1.2.3", heading: str = "1.2.3 (2030-01-02)") -> str:
    """Runs the script in a checkout of version 1.2.3, and returns its README."""
    (folder / "pyproject.toml").write_text('[project]\nversion = "1.2.3"\n')
    (folder / "CHANGELOG.md").write_text(f"# Changelog\n\n## {heading}\n")
    (folder / "README.md").write_text(readme)
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        runpy.run_path(str(ROOT / ".ci/prepare-release"))["main"](tag, REPOSITORY)
    return (folder / "README.md").read_text()


def test_tag_must_be_the_version(tmp_path: Path) -> None:
    with pytest.raises(SystemExit, match=r"the tag is v1\.2\.4, but"):
        prepare(tmp_path, tag="v1.2.4")


@pytest.mark.parametrize("heading", ["1.2.3 (unreleased)", "1.2.30 (2030-01-02)"])
def test_changelog_must_have_the_dated_version(tmp_path: Path, heading: str) -> None:
    with pytest.raises(SystemExit, match="has no heading"):
        prepare(tmp_path, heading=heading)


def test_relative_links_and_pictures_point_at_the_tag(tmp_path: Path) -> None:
    kept = "[a](https://example.org/a) [b](#b) `c[0](d)`\n```python\ne[0](f)\n```\n"
    assert prepare(tmp_path, kept + "[`run`](docs/run.md#x) [![a page](a.png)](b.md)") == (
        f"{kept}[`run`]({REPOSITORY}/blob/v1.2.3/docs/run.md#x) "
        f"[![a page]({REPOSITORY}/raw/v1.2.3/a.png)]({REPOSITORY}/blob/v1.2.3/b.md)"
    )


def test_readme_has_no_link_that_would_break_on_pypi(tmp_path: Path) -> None:
    readme = prepare(tmp_path, (ROOT / "README.md").read_text())
    targets = re.findall(r'(?:\]\(|\]: |src="|href=")(\S+)', readme)
    assert targets and not [target for target in targets if not target.startswith(("https://", "#"))]


def test_sdist_has_no_private_files(tmp_path: Path) -> None:
    public = {"app.py", "config/jobs.yaml", "config/settings.py", "p2p/installed.pth"}
    for name in (*public, "config/hosts.yaml", "config/token", "config/tls/ca.pem", "logs/n.log", "data/db", "notes"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    packed = {file.distribution_path for file in SdistBuilder(str(tmp_path)).recurse_included_files()}
    assert packed == public


def test_every_action_is_pinned_to_a_commit() -> None:
    actions = re.findall(r"uses: (.*)", WORKFLOWS)
    assert actions and not [
        action for action in actions if not re.fullmatch(r"\S+@[0-9a-f]{40} # v\d+\.\d+\.\d+", action)
    ]


def test_files_that_the_workflows_run_exist() -> None:
    named = re.findall(r"(?<=\s)(?:tests|\.ci)/[\w./-]+", WORKFLOWS)
    assert named and not [name for name in named if not (ROOT / name).exists()]
