"""Common tasks on every host. The hosts differ in user, home, network interface and Python."""

from __future__ import annotations

import pytest

from tests.lab import packages
from tests.lab.lab import eventually
from tests.lab.spec import HOSTS

# A shell with a trap does not pass SIGTERM on, so the runner has to signal the trainer itself.
WRAPPED_TRAINER = {
    "run.sh": "trap 'echo trapped' TERM\npython train.py\n",
    "train.py": (
        "import signal, sys\nsignal.signal(signal.SIGTERM, lambda *_: sys.exit('saved'))\n"
        "print('training')\nsignal.pause()\n"
    ),
}


@pytest.fixture(params=[spec.name for spec in HOSTS])
def host(lab, request):
    return lab[request.param]


@pytest.fixture
def submit(host):
    return f"p2pctl submit --node {host.name} --max-attempts 1"


def node_pid(host):
    return host.path(f"p2p-fleet/data/{host.name}/node.lock").read_text().strip()


def test_a_job_runs_as_the_user_of_the_host_and_expands_that_users_home(project, host, submit):
    host.write({"bin/who": '#!/bin/sh\necho "$(id -un)@$(hostname)"\n'})
    assert project.run(f"{submit} --wait --no-cwd -- '~/bin/who'") == f"{host.spec.user}@{host.name}\n"


def test_an_input_is_found_without_a_working_directory(project, submit):
    project.write({"model/weights": "1 2 3\n"})
    project.run("p2pctl files put model models/small")
    assert project.run(f"{submit} --wait --input models/small -- cat models/small/weights") == "1 2 3\n"


def test_a_write_to_a_mounted_input_is_private(project, submit):
    project.write({"images/train/a": "original\n"})
    project.run("p2pctl files put images data/mounted")
    script = "stat -f -c %T data/mounted; find data -type f; cat data/mounted/train/a; echo new > data/mounted/train/a"
    for _ in range(2):
        out = project.run(f"{submit} --wait --input data/mounted --env P2P_INPUT_MODE=overlay -- sh -ec '{script}'")
        assert out == "overlayfs\ndata/mounted/train/a\noriginal\n"


def test_an_input_is_downloaded_from_a_url(lab, project, submit):
    project.write({"served/données.txt": "from the laptop\n"})
    serve = f"cd served; timeout 600 python -u -m http.server -b {lab.laptop.address} 0 > ../log 2>&1 & echo $!"
    server = project.run(serve).strip()
    try:
        port = eventually(lambda: project.attempt("grep -oP '(?<=port )[0-9]+' log").stdout.strip())
        url = f"http://{lab.laptop.address}:{port}/données.txt"
        assert project.run(f"{submit} --wait --no-cwd --input data={url} -- cat data") == "from the laptop\n"
    finally:
        project.run(f"kill {server}")


def test_setup_builds_an_environment_and_leaves_the_nodes_own_alone(project, host, submit):
    packages.download("six")
    project.write({"requirements.txt": "six\n"})
    setup = "uv pip install -r requirements.txt"
    check = "python -c 'import six; print(six.__name__)'"
    assert project.run(f"{submit} --wait --working-dir . --setup '{setup}' -- {check}") == "six\n"
    for installer in ("~/p2p-fleet/current/bin/python -m pip install", "uv pip install --python ~/p2p-fleet/current"):
        project.run(f"{submit} --wait --working-dir . -- sh -c '{installer} six'", code=2)
    host.run("p2p-fleet/current/bin/python -c 'import six'", code=1)


def test_outputs_are_fetched_and_a_dropped_one_is_reported(project, submit):
    leave = "cd $P2P_OUTPUT_DIR; echo 42 > answer; ln -s /etc/hostname outside"
    job = project.run(f"{submit} --no-cwd -- sh -c '{leave}'").strip()
    waited, fetched = project.attempt(f"p2pctl wait {job}"), project.attempt(f"p2pctl fetch {job} results")
    assert project.path("results/answer").read_text() == "42\n"
    assert "outside" in waited.stdout + waited.stderr
    assert "outside" in fetched.stdout + fetched.stderr


def test_a_trainer_under_a_shell_script_receives_sigterm(project, submit):
    project.write(WRAPPED_TRAINER)
    job = project.run(f"{submit} --working-dir . --grace 12 -- bash run.sh").strip()
    eventually(lambda: "training" in project.attempt(f"p2pctl logs {job}").stdout)
    assert "saved" in project.attempt(f"p2pctl cancel {job}; p2pctl logs -f {job} 2>&1").stdout


def test_a_killed_node_is_restarted_and_keeps_its_job(lab, project, host, submit):
    host.run("rm -f gate; mkfifo gate")
    job = project.run(f"{submit} --no-cwd -- sh -c 'cat ~/gate'").strip()
    lab.wait_for(job, "running")
    before = node_pid(host)
    host.run(f"kill -KILL {before}")
    eventually(lambda: node_pid(host) not in ("", before))
    eventually(lambda: project.attempt("p2pctl fleet status --inventory ~/config/hosts.yaml").returncode == 0)
    host.run("echo survived > gate")
    assert lab.wait_for(job, "completed")["attempt"] == 1
    assert project.run(f"p2pctl logs {job}") == "survived\n"


def test_a_manually_started_node_starts_and_stops(host):
    shell = "PATH=~/p2p-fleet/current/bin:$PATH; export P2P_URL=127.0.0.1:9000"
    host.run(f"{shell}; p2pctl node start --no-populate --node-id own --port 9000")
    try:
        assert host.run(f"{shell}; p2pctl submit --wait -- pwd") == f"{host.spec.home}\n"
    finally:
        host.run(f"{shell}; p2pctl node stop --node-id own")
    host.run("curl -s http://127.0.0.1:9000/ready", code=7)  # connection refused
