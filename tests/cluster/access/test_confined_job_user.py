"""A member's work on a root node, with ``work.job_user`` and with a Docker daemon. The lab has neither."""

from __future__ import annotations

import os
import pwd
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from p2p.features.environments.installation import LARGE_BYTES
from tests.cluster.access.test_job_user import USER, needs_root, public, public_python
from tests.support import cli
from tests.support.nodes import NodeProcess, wait_until
from tests.support.pauses import paused_by_parent
from tests.support.platforms import containers, kernels
from tests.support.secured import TOKEN, log_of, secured_node
from tests.support.servers import registry
from tests.support.servers.package_index import Index, make_wheel
from tests.support.windows import check_two_starts

__all__ = ["public"]
pytestmark = [needs_root, pytest.mark.campaign("libraries")]

# The first attempt saves and fails, and the second one resumes.
TRAIN = """
touch ~/file "${TMPDIR:-/tmp}/file" /dev/shm/file; echo > /dev/stderr; p2pctl cluster whoami > /dev/null; mkdir -p out
if [ -e out/model ]; then cat made >> out/model; else id -u > out/model; exit 1; fi
"""


class Site(NamedTuple):
    node: NodeProcess
    token: str
    image: str
    uid: int

    def p2pctl(self, *words: object, **more: Any) -> Any:
        return cli.p2pctl(*words, via=self.node, P2P_TOKEN=self.token, P2P_TLS_CA=self.node.settings["tls_ca"], **more)


SITES = [("podman", USER, ""), ("docker", USER, ""), ("docker", None, "")]
SITES += [("podman", None, "22.04"), ("docker", USER, "22.04"), ("docker", None, "22.04")]


@pytest.fixture(scope="module", params=SITES, ids=str)
def site(request: Any, public: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    (name, user, ubuntu), folder = request.param, tmp_path_factory.mktemp("served")
    own = public / f"{name}-{user}{ubuntu}"
    registry.publish(folder / "registry", "tools:1", [registry.busybox_layer()], Env=["PATH=/bin"])
    (folder / "index").mkdir()
    make_wheel(folder / "index", "tiny_data")
    node = secured_node(own / "installation", work={"job_user": user})
    node.prefix = ["sh", "-c", f'shift; exec {public_python(own / "venv")} "$@"', "sh"]
    with (
        containers.engine(name) as engine,
        containers.registry_of(folder / "registry") as address,
        Index(folder / "index") as index,
    ):
        node.environment = engine.variables | {"XDG_STATE_HOME": str(own), "HOME": str(public / "private")}
        node.environment |= {"UV_DEFAULT_INDEX": index.url}
        node.environment |= {"LD_PRELOAD": str(kernels.UBUNTU_22_04.library(public))} if ubuntu else {}
        with node:
            assert node.request("POST", "/confinement", {"enabled": True})[0] == 200
            token = node.request("POST", "/users", {"name": "ann", "role": "member"})[1]["token"]
            yield Site(node, token, f"{address}/tools:1", pwd.getpwnam(user).pw_uid if user else os.getuid())


@pytest.mark.parametrize("place", ["environment", "image"])
def test_job_runs_its_setup_resumes_and_brings_its_files_back(site: Site, tmp_path: Path, place: str) -> None:
    (tmp_path / "requirements.txt").write_text("tiny-data\n")
    options = ("--image", site.image) if place == "image" else ("--environment", "requirements.txt")
    script = TRAIN + "python -c 'import tiny_data'" * (place == "environment")
    options += ("--setup", "echo built > made", "--max-attempts", "2", "--retry-backoff", "0", "--gpus", "0")
    said = site.p2pctl("run", *options, "--", "sh", "-ec", script, cwd=tmp_path)
    assert said.code == 0, said.err
    assert (tmp_path / "out/model").read_text() == f"{site.uid}\nbuilt\n"


@pytest.mark.parametrize("place", ["host", "image"])
def test_window_passes_to_the_next_job_of_the_member(site: Site, tmp_path: Path, place: str) -> None:
    check_two_starts(site.p2pctl, tmp_path, *(("--image", site.image) if place == "image" else ()))


@pytest.mark.parametrize("place", ["host", "image"])
def test_first_job_of_a_large_result_changes_only_its_own_copy(site: Site, tmp_path: Path, place: str) -> None:
    (tmp_path / "note").touch()
    setup = "echo building; mkdir e; touch e/pyvenv.cfg; echo built | tee made > e/made; "
    setup += f"head -c {LARGE_BYTES} /dev/zero > e/large"
    options = (
        "--working-dir",
        ".",
        "--max-attempts",
        "1",
        "--setup",
        setup,
        *("--image", site.image) * (place == "image"),
    )
    for builds in (1, 0):
        said = site.p2pctl(
            "submit",
            "--wait",
            *options,
            "--",
            "sh",
            "-ec",
            "cat made e/made; echo mine | tee made > e/made",
            cwd=tmp_path,
        )
        assert (said.code, said.out, said.err.splitlines().count("building")) == (0, "built\nbuilt\n", builds), said.err


@pytest.mark.parametrize("place", ["host", "image"])
def test_job_links_files_between_folders_unless_its_node_reports_otherwise(site: Site, place: str) -> None:
    options = ("--image", site.image) * (place == "image")
    script = "cd $P2P_JOB_DIR; mkdir a b; touch a/file; ln a/file b/file"
    said = site.p2pctl("submit", "--wait", "--max-attempts", "1", "--no-cwd", *options, "--", "sh", "-ec", script)
    report = " ".join(site.p2pctl("cluster", "doctor").out.split())
    is_reported = "in Docker or Podman, members' jobs cannot rename files between folders" in report
    assert (said.code != 0) == (is_reported and place == "image"), said.err


@pytest.mark.parametrize("place", ["host", "image"])
def test_exec_is_confined_after_a_restart_of_the_node(site: Site, place: str) -> None:
    node, options = site.node, ("--image", site.image) * (place == "image")
    script = "echo $$ > /dev/shm/pid; echo ready; exec sleep 100000"
    job = site.p2pctl("submit", "--no-cwd", *options, "--", "sh", "-c", script).out.strip()
    wait_until(lambda: "ready" in log_of(node, job))
    node.kill()
    node.start()
    look = f"id -u; kill -0 $(cat /dev/shm/pid) && echo own; cat {node.settings['auth_token_file']}"
    look += f"; cat /proc/{node.process.pid}/environ > /dev/null && echo node"
    said = site.p2pctl("jobs", "exec", job, "--", "sh", "-c", look)
    assert said.out == f"{site.uid}\nown\n" and TOKEN not in said.err, said.err
    assert site.p2pctl("cancel", job).code == 0
    record = node.wait_for(job, "cancelled")
    assert (record["attempt"], record["unconfined_on"]) == (1, [])


@pytest.mark.parametrize("place", ["host", "image"])
def test_job_is_paused_by_its_parent(site: Site, place: str) -> None:
    node, options = site.node, ("--image", site.image) * (place == "image")
    job = site.p2pctl("submit", "--no-cwd", *options, "--", "sh", "-c", "echo ready; exec sleep 100000").out.strip()
    wait_until(lambda: "ready" in log_of(node, job))
    with paused_by_parent(node, job, image=site.image * (place == "image"), user=USER if site.uid else None):
        assert site.p2pctl("cancel", job).code == 0
        node.wait_for(job, "cancelled")
