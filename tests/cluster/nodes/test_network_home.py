"""Real processes whose files are on NFS, or on a file system without locks."""

from __future__ import annotations

import errno
import os
import subprocess
import sys

import pytest

from p2p.startup import respawn
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess
from tests.support.patience import HUNG
from tests.support.platforms.network_home import nfs_variables
from tests.support.servers.package_index import Index, make_wheel

PROJECT = '[project]\nname = "mine"\nversion = "0"\nrequires-python = ">=3.11"\ndependencies = ["tiny-model"]\n'
DELETE_CACHES = """
from pathlib import Path
from p2p.filestore.freeing.package_caches import PackageCaches
print([part.delete() for part in PackageCaches([Path("uv")], Path("builds"), Path("builds.lock")).measure()])
"""


@pytest.fixture(scope="module")
def nfs(tmp_path_factory):
    return nfs_variables(tmp_path_factory.mktemp("library"))


def python(folder, variables, *arguments):
    command, env = [sys.executable, *arguments], os.environ | variables
    return subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, timeout=HUNG)


@pytest.mark.campaign("variants")
def test_environments_are_built_on_nfs(tmp_path, nfs):
    for name in ("index", "project"):
        (tmp_path / name).mkdir()
    make_wheel(tmp_path / "index", "tiny_model")
    files = {"pyproject.toml": PROJECT, "requirements.txt": "tiny-model", "train.py": "import tiny_model; print('ok')"}
    for name, text in files.items():
        (tmp_path / "project" / name).write_text(text)
    node = NodeProcess(tmp_path / "node", ["--no-populate"])
    with Index(tmp_path / "index") as index:
        node.environment = nfs | {"UV_DEFAULT_INDEX": index.url}
        with node:
            for words in (["--environment=requirements.txt", "--", "python"], ["--", "uv", "run"]):
                submit = ["submit", "--wait", "--max-attempts=1", "--working-dir=.", *words, "train.py"]
                done = p2pctl(*submit, via=node, cwd=tmp_path / "project")
                assert (done.code, done.out) == (0, "ok\n"), done.err


@pytest.mark.campaign("variants")
@pytest.mark.parametrize("has_locks", [True, False], ids=["nfs", "no-locks"])
def test_idle_package_caches_are_deleted_or_the_log_says_why_not(tmp_path, nfs, has_locks):
    for name in ("uv/.lock", "uv/wheels/one", "builds.lock", "builds/uv/one"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("x")
    variables = nfs if has_locks else nfs | {"FLOCK_ERRNO": str(errno.ENOLCK)}
    done = python(tmp_path, variables | {"PYTHONPATH": os.pathsep.join(sys.path)}, "-c", DELETE_CACHES)
    assert done.stdout == f"{[has_locks] * 2}\n", done.stderr
    assert ("No locks available" in done.stderr) != has_locks


def test_node_without_locks_names_the_cause(tmp_path, nfs):
    node = NodeProcess(tmp_path, settings={"start_wait_seconds": 0.1})
    node.environment = nfs | {"FLOCK_ERRNO": str(errno.ENOSYS)}  # as on Lustre without the option `flock`
    node.start(wait=False)
    assert node.process.wait(HUNG) == 1
    last = node.log_text.splitlines()[-1]
    assert all(part in last for part in ("cannot start", "node.lock", "Function not implemented", "--data-dir")), last


def test_keeper_without_locks_names_the_cause(tmp_path, nfs):
    (tmp_path / "run").mkdir()
    done = python(tmp_path, nfs | {"FLOCK_ERRNO": "524"}, "-I", respawn.__file__, tmp_path)  # as on Cray's DVS
    assert done.returncode == 1 and "keeper.lock: Unknown error 524" in done.stderr and "local disk" in done.stderr
