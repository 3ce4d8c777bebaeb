"""Real nodes start the first job of a large environment from its build's directory."""

from __future__ import annotations

import pytest

from p2p.features.environments.installation import LARGE_BYTES
from tests.cluster.features.test_job_setup import output, send
from tests.support.nodes import ClusterProcesses, wait_until
from tests.support.servers.package_index import make_wheel

pytestmark = pytest.mark.campaign("crashes")

SHOW = "python -c 'import tiny; print(tiny.NAME)'"
PATCH = 'for file in .venv/lib/*/site-packages/tiny.py; do echo "NAME = 2" >> $file; done'


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ClusterProcesses(tmp_path_factory.mktemp("cluster"), flags=["--no-populate"], settings={}) as cluster:
        yield cluster.start(voters=3)


@pytest.fixture
def fields(cluster, tmp_path):
    make_wheel(tmp_path, "tiny")
    make_wheel(tmp_path, "large", code="#" * LARGE_BYTES)
    (project := tmp_path / "project").mkdir()
    (project / "requirements.txt").write_text(f"--no-index\n--find-links {tmp_path}\ntiny\nlarge\n")
    return {"working_dir": send(cluster["n1"], project), "environment": "requirements.txt", "max_attempts": 1}


def builds(cluster):
    return sum(len(list(node.data.glob("setup/[0-9a-f]*/log"))) for node in cluster.all)


def test_gang_builds_once_and_no_member_sees_the_patch_of_another(cluster, fields):
    before = builds(cluster)
    job = cluster["n1"].submit(command=["sh", "-ec", f"{SHOW}; {PATCH}"], nodes=3, **fields)
    assert cluster["n1"].wait_for(job, "completed", "failed")["exit_code"] == 0
    assert [output(node, job) for node in cluster.all] == ["tiny\n"] * 3
    assert builds(cluster) == before + 1


def test_first_job_keeps_its_environment_when_its_node_is_killed(cluster, fields, tmp_path):
    script = f"echo $P2P_NODE_ID > {tmp_path}/new; mv {tmp_path}/new {tmp_path}/node; "
    script += f"until [ -e {tmp_path}/go ]; do sleep 0.1; done; {SHOW}"
    job = cluster["n1"].submit(command=["sh", "-ec", script], **fields)
    wait_until((tmp_path / "node").exists)
    node = cluster[(tmp_path / "node").read_text().strip()]
    node.kill()
    (remains := node.data / "setup/interrupted/installed").mkdir(parents=True)
    node.start()
    wait_until(lambda: not remains.exists())
    assert node.wait_for(node.submit(command=["tiny"], **fields), "completed", "failed")["exit_code"] == 0
    (tmp_path / "go").touch()
    node.wait_for(job, "completed", "failed")
    assert output(node, job) == "tiny\n"
