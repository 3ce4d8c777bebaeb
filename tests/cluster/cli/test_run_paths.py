"""``p2pctl run`` with programs that use absolute paths, for an admin and for a member."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.cli import Said
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess
from tests.support.platforms import containers
from tests.support.secured import TOKEN
from tests.support.servers import registry


class Site(NamedTuple):
    node: NodeProcess
    tokens: dict[str, str]
    image: str

    def p2pctl(self, role: str, folder: Path, *words: object) -> Said:
        said = p2pctl(*words, via=self.node, cwd=folder, P2P_TOKEN=self.tokens[role])
        assert said.code == 0, said.err
        return said

    def follow_advice(self, role: str, folder: Path, text: str) -> dict[str, str]:
        """Runs the suggested command in a new folder, and returns the files that it has fetched."""
        found = re.search(r"p2pctl (fetch .*)\$\(p2pctl (.*)\)", text)
        assert found, text
        folder.mkdir()
        job = self.p2pctl(role, folder, *shlex.split(found[2])).out.strip()
        self.p2pctl(role, folder, *shlex.split(found[1]), job)
        return {path.name: path.read_text() for path in folder.rglob("*.txt")}


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    folder = tmp_path_factory.mktemp("paths")
    for name in ("home", "registry", "node/config"):
        (folder / name).mkdir(parents=True)
    (token := folder / "node/config/token").touch(mode=0o600)
    token.write_text(TOKEN)
    registry.publish(folder / "registry", "tools:1", [registry.busybox_layer({"tmp/old": "of the image\n"})])
    node = NodeProcess(folder / "node", ["--no-populate", "--host", "127.0.0.1"], {"auth_token_file": str(token)})
    with containers.engine("podman") as engine, containers.registry_of(folder / "registry") as public:
        node.token = TOKEN
        node.environment |= engine.variables | {"HOME": str(folder / "home")}
        with node:
            assert node.request("POST", "/confinement", {"enabled": True})[0] == 200
            users = [{"name": role, "role": role} for role in ("admin", "member")]
            tokens = {user["name"]: node.request("POST", "/users", user)[1]["token"] for user in users}
            yield Site(node, tokens, f"{public}/tools:1")


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (tmp_path / "project").mkdir()
    return tmp_path / "project"


@pytest.mark.parametrize("role", ["admin", "member"])
def test_files_outside_the_project_are_named_and_can_be_fetched(site: Site, project: Path, role: str) -> None:
    temporary = project.parent / "results" if role == "admin" else "${TMPDIR:-/tmp}/results"
    script = f"mkdir -p ~/results ~/.cache {temporary}; echo a > ~/results/a.txt; echo b > {temporary}/b.txt"
    (project / "train.sh").write_text(f"{script}; echo c > ~/.cache/c.txt")
    said = site.p2pctl(role, project, "run", "--", "sh", "train.sh")
    assert "results/a.txt" in said.err and "on node n1" in said.err
    assert site.follow_advice(role, project.parent / "fetched", said.err) == {"a.txt": "a\n", "b.txt": "b\n"}


@pytest.mark.parametrize(("role", "expected"), [("admin", "private\n"), ("member", "")])
def test_ignored_files_are_copied_with_the_jobs_own_rights(site: Site, project: Path, role: str, expected: str) -> None:
    (project / ".gitignore").write_text("rows")
    (project / "rows").write_text("private\n")
    (project / "read.sh").write_text('cat "$1/rows" || true')
    assert site.p2pctl(role, project, "run", "--", "sh", "read.sh", project).out == expected


def test_files_that_a_job_left_in_its_container_can_be_fetched(site: Site, project: Path, tmp_path: Path) -> None:
    (project / "train.sh").write_text("mkdir /tmp/results; echo a > /tmp/results/a.txt")
    said = site.p2pctl("member", project, "run", "--image", site.image, "--", "sh", "train.sh")
    message = " ".join(said.err.split())
    assert "'/tmp/results/a.txt' (to keep such files" in message
    (script,) = re.findall(r"An admin can fetch them with: p2pctl fetch .*? -- sh (\S+)\)", message)
    subprocess.run(["sh", script], env={**os.environ, "P2P_OUTPUT_DIR": str(tmp_path)}, check=True)
    assert (tmp_path / "a.txt").read_text() == "a\n"


def test_files_in_the_container_of_a_job_without_outputs_are_named(site: Site, project: Path) -> None:
    script = "mkdir /opt; echo weights > /opt/model.pt"
    said = site.p2pctl("admin", project, "submit", "--wait", "--image", site.image, "--", "sh", "-c", script)
    assert "'/opt/model.pt' (to keep such files" in " ".join((said.out + said.err).split())


@pytest.mark.parametrize(("role", "has_image"), [("admin", False), ("member", False), ("member", True)])
def test_stored_path_of_an_earlier_run_leads_into_the_project(
    site: Site, project: Path, role: str, has_image: bool
) -> None:
    (project / "track.sh").write_text("""
        test -e tracker.txt || echo "$(pwd -P)/artifacts" > tracker.txt
        mkdir -p "$(cat tracker.txt)"; echo weights > "$(cat tracker.txt)/$1$P2P_ATTEMPT.pt"
        test "$1$P2P_ATTEMPT" != second1""")
    options = [
        "--continue",
        "--max-attempts",
        2,
        *(["--image", site.image, "--image-mode", "plain"] if has_image else []),
    ]
    for name in ("first", "second", "third"):
        said = site.p2pctl(role, project, "run", *options, "--", "sh", "track.sh", name)
        assert "not kept" not in said.err and "another path" not in said.err
    expected = ["first1.pt", "second1.pt", "second2.pt", "third1.pt"]
    assert sorted(path.name for path in (project / "artifacts").iterdir()) == expected


@pytest.mark.parametrize("has_image", [False, True])
def test_confined_job_fails_only_if_it_reads_the_withheld_input(site: Site, project: Path, has_image: bool) -> None:
    run = ["run", *(["--image", site.image] if has_image else []), "--"]
    options = {"via": site.node, "cwd": project, "stdin": "rows\n", "P2P_TOKEN": site.tokens["member"]}
    assert p2pctl(*run, "true", **options).code == 0
    assert (said := p2pctl(*run, "wc", **options)).code and "has read its standard input" in said.err, said.err
