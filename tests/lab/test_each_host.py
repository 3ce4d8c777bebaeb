"""Tasks that depend on a host's user, home or Python.

``box-3`` differs most from the nodes of tests/cluster: its user is not root, and its Python is conda-forge's.
"""

from __future__ import annotations

from contextlib import contextmanager

import pytest

from tests.lab import disk, packages
from tests.lab.lab import eventually
from tests.lab.users import as_member

# A shell with a trap does not pass SIGTERM on, so the runner has to signal the trainer itself.
WRAPPED_TRAINER = {
    "run.sh": "trap 'echo trapped' TERM\npython train.py\n",
    "train.py": (
        "import signal, sys\nsignal.signal(signal.SIGTERM, lambda *_: sys.exit('saved'))\n"
        "print('training')\nsignal.pause()\n"
    ),
}


@pytest.fixture
def host(lab):
    return lab["box-3"]


@pytest.fixture
def submit(host):
    return f"p2pctl submit --node {host.name} --max-attempts 1"


def node_pid(host):
    return host.path(f"p2p-fleet/data/{host.name}/node.lock").read_text().strip()


@contextmanager
def without_packages(host):
    """Points the host's pip and uv at a folder that has no wheels."""
    settings = {file: file.read_text() for file in map(host.path, ("/etc/pip.conf", "/etc/uv/uv.toml"))}
    try:
        for file, text in settings.items():
            file.write_text(text.replace(disk.WHEELS, "/srv"))
        yield
    finally:
        for file, text in settings.items():
            file.write_text(text)


def test_a_job_runs_as_the_user_of_each_host_and_expands_that_users_home(lab, project):
    for host in lab.hosts.values():
        host.write({"bin/who": '#!/bin/sh\necho "$(id -un)@$(hostname)"\n'})
    output = project.run("p2pctl submit --wait --nodes 3 --max-attempts 1 --no-cwd -- '~/bin/who'")
    assert {line.partition("| ")[2] for line in output.splitlines()} == {"ubuntu@box-1", "admin@box-2", "ml@box-3"}


def test_a_write_to_a_mounted_input_is_private(project, submit):
    project.write({"images/train/a": "original\n"})
    project.run("p2pctl files put images data/mounted")
    script = "stat -f -c %T data/mounted; find data -type f; cat data/mounted/train/a; echo new > data/mounted/train/a"
    for _ in range(2):
        out = project.run(f"{submit} --wait --input data/mounted --env P2P_INPUT_MODE=overlay -- sh -ec '{script}'")
        assert out == "overlayfs\ndata/mounted/train/a\noriginal\n"


@as_member
def test_an_environment_is_built_once_and_copied_to_hosts_without_a_package_index(lab, project):
    packages.download("six")
    project.write({"requirements.txt": "six\n"})
    submit = "p2pctl submit --wait --max-attempts 1 --working-dir . --environment requirements.txt"
    check = "python -c 'import six; print(six.__name__)'"
    assert project.run(f"{submit} --node box-1 -- {check}") == "six\n"
    for name in ("box-2", "box-3"):
        with without_packages(lab[name]):
            assert project.run(f"{submit} --node {name} -- {check}") == "six\n"


@pytest.mark.campaign("hosts")
def test_setup_builds_an_environment_and_leaves_the_nodes_own_alone(project, host, submit):
    packages.download("six")
    project.write({"requirements.txt": "six\n"})
    setup = "uv pip install -r requirements.txt"
    check = "python -c 'import six; print(six.__name__)'"
    assert project.run(f"{submit} --wait --working-dir . --setup '{setup}' -- {check}") == "six\n"
    host.run("p2p-fleet/current/bin/python -c 'import six'", code=1)


@pytest.mark.campaign("hosts")
def test_a_trainer_under_a_shell_script_receives_sigterm(lab, project, submit):
    project.write(WRAPPED_TRAINER)
    job = project.run(f"{submit} --working-dir . --grace 12 -- bash run.sh").strip()
    lab.wait_for_log(job, "training")
    assert "saved" in project.attempt(f"p2pctl cancel {job}; p2pctl logs -f {job} 2>&1").stdout


@pytest.mark.campaign("hosts")
def test_a_killed_node_is_restarted_and_keeps_its_job(lab, project, host, submit):
    host.run("rm -f gate; mkfifo gate")
    job = project.run(f"{submit} --no-cwd -- sh -c 'cat ~/gate'").strip()
    lab.wait_for(job, "running")
    before = node_pid(host)
    host.run(f"kill -KILL {before}")
    eventually(lambda: node_pid(host) not in ("", before))
    ready = "curl --fail --cacert p2p-fleet/config/ca.pem https://127.0.0.1:8770/ready"
    eventually(lambda: host.attempt(ready).returncode == 0)
    host.run("echo survived > gate")
    assert lab.wait_for(job, "completed")["attempt"] == 1
    assert project.run(f"p2pctl logs {job}") == "survived\n"


@pytest.mark.campaign("hosts")
def test_a_manually_started_node_starts_and_stops(host):
    shell = "PATH=~/p2p-fleet/current/bin:$PATH; export P2P_URL=127.0.0.1:9000"
    host.run(f"{shell}; p2pctl node start --no-populate --node-id own --port 9000")
    try:
        assert host.run(f"{shell}; p2pctl submit --wait -- pwd") == f"{host.spec.home}\n"
    finally:
        host.run(f"{shell}; p2pctl node stop --node-id own")
    host.run("curl -s http://127.0.0.1:9000/ready", code=7)  # connection refused
