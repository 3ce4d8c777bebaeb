"""On a cluster with a token, a job acts as its submitter with a credential of its own, and is given no other."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.accounts import NOBODY, SOMEBODY, as_user, needs_root
from tests.support.nodes import NodeProcess, wait_until
from tests.support.secured import log_of, secured_node

SHOW = "echo $P2P_TOKEN | sed 's/./& /'"  # with a space, so that it is not masked


def credential_in(line: str) -> str:
    return "".join(line.split()[:2])


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with secured_node(tmp_path_factory.mktemp("installation")) as node:
        yield node


def waiting_job(node: NodeProcess, **fields: object) -> tuple[str, dict[str, str]]:
    """Starts a job that runs until it is cancelled. Returns its id, and headers with its credential."""
    job = node.submit(command=["sh", "-c", f"{SHOW}; exec sleep 600"], requires={"cpus": 0.1}, **fields)
    node.wait_for(job, "running")
    return job, {"Authorization": f"Bearer {credential_in(wait_until(lambda: log_of(node, job)))}"}


def role(node: NodeProcess, headers: dict[str, str]) -> str | int:
    status, caller = node._led("GET", "/whoami", headers=headers)
    return caller["role"] if status == 200 else status


def test_sdk_and_sbatch_submit_as_the_owner_and_each_child_has_its_own_credential(node: NodeProcess) -> None:
    sdk = "from p2p import Client; print(Client().connection.get('/whoami')['via'])"
    script = f'{sys.executable} -c "$0" && {SHOW} && p2pctl slurm sbatch --job-name child --wrap "$1"'
    parent = node.submit(command=["sh", "-c", script, sdk, SHOW], user="zoe", max_attempts=1)
    assert node.wait_for(parent, "completed", "failed")["state"] == "completed", log_of(node, parent, "stderr")
    via, shown, *_ = log_of(node, parent).splitlines()
    credential = credential_in(shown)
    (listed,) = [job for job in node.request("GET", "/jobs")[1]["jobs"] if job["name"] == "child"]
    child = node.wait_for(listed["id"], "completed")
    assert (via, child["user"]) == ("job", "zoe")
    own = credential_in(log_of(node, child["id"]))
    assert own.startswith("p2pjob_") and own != credential
    assert role(node, {"Authorization": f"Bearer {credential}"}) == 401, "its attempt has finished"
    databases = [path for path in node.data.rglob("*.db*") if path.is_file()]
    assert databases and not [path for path in databases if credential.encode() in path.read_bytes()]


def test_credential_survives_a_restart_and_follows_the_role_of_its_user(node: NodeProcess) -> None:
    assert node.request("POST", "/users", {"name": "ann", "role": "admin"})[0] == 201
    job, headers = waiting_job(node, user="ann")
    assert role(node, headers) == "member"
    node.kill()
    node.start()
    assert role(node, headers) == "member"
    node.request("POST", "/users/ann", {"role": "viewer"})
    assert role(node, headers) == "viewer"
    node.request("DELETE", "/users/ann")
    assert role(node, headers) == 401
    node.request("POST", "/users", {"name": "ann"})
    new_job, new_headers = waiting_job(node, user="ann")
    assert (role(node, headers), role(node, new_headers)) == (401, "member")
    for id in (job, new_job):
        node.request("POST", f"/jobs/{id}/cancel")


def test_stopped_job_cannot_use_its_credential_in_its_grace_period(node: NodeProcess) -> None:
    node.request("POST", "/users", {"name": "sam"})
    script = f"trap 'touch term' TERM; echo $({SHOW}) $PWD; until [ -e end ]; do sleep 0.1; done"
    job = node.submit(command=["sh", "-c", script], requires={"cpus": 0.1}, user="sam", grace_seconds=600)
    node.wait_for(job, "running")
    shown = wait_until(lambda: log_of(node, job))
    credential, folder = credential_in(shown), shown.split()[2]
    headers = {"Authorization": f"Bearer {credential}"}
    assert node.request("POST", "/users/sam/stop", {})[1]["cancelled"] == 1
    wait_until(Path(folder, "term").exists)
    status, problem = node.request("POST", "/jobs", {"command": ["true"]}, headers=headers)
    Path(folder, "end").touch()
    assert (status, "p2pctl rerun" in problem["detail"]) == (401, True)


def test_credential_is_masked_in_logs_processes_and_results_also_after_a_restart(node: NodeProcess) -> None:
    script = (
        'echo "[\\"$P2P_TOKEN\\"]" > result.json; env; exec sh -c "until [ -e end ]; do sleep 0.1; done" $P2P_TOKEN'
    )
    job = node.submit(command=["sh", "-c", script], requires={"cpus": 0.1})
    assert "P2P_TOKEN=***" in wait_until(lambda: log_of(node, job)).splitlines()
    node.wait_for(job, "running")
    processes = str(node.request("GET", f"/jobs/{job}/processes")[1])
    assert "***" in processes and "p2pjob_" not in processes
    node.kill()
    node.start()
    (node.data / f"jobs/{job}.1/end").touch()
    assert node.wait_for(job, "completed")["result"] == ["***"]


def test_program_that_needs_a_log_file_gets_one_without_a_credential(node: NodeProcess) -> None:
    job = node.submit(command=[sys.executable, "-c", "import os; os.fsync(1); print(os.getenv('P2P_TOKEN'))"])
    assert node.wait_for(job, "completed", "failed")["state"] == "completed"
    assert log_of(node, job) == "None\n"


@needs_root
def test_credential_works_only_for_the_accounts_of_the_job(node: NodeProcess) -> None:
    """The job changes its account, as the entry point of an image may."""
    drop = f"setpriv --reuid {SOMEBODY} --regid {SOMEBODY} --clear-groups"
    job = node.submit(command=["sh", "-c", f'exec {drop} sh -c "$0; sleep 600"', SHOW], requires={"cpus": 0.1})
    headers = {"Authorization": f"Bearer {credential_in(wait_until(lambda: log_of(node, job)))}"}
    assert role(node, headers) == "member"
    assert [as_user(uid, lambda: role(node, headers)) for uid in (SOMEBODY, NOBODY)] == ["member", 401]
    node.request("POST", f"/jobs/{job}/cancel")


def test_no_folder_or_variable_of_a_job_leads_to_credentials(node: NodeProcess) -> None:
    job = node.submit(command=["sh", "-c", "pwd -P; env"])
    node.wait_for(job, "completed")
    folder, *variables = log_of(node, job).splitlines()
    storage = Path(folder).parents[1]
    assert not storage.is_relative_to(node.folder)
    assert not [path for path in storage.iterdir() if path.resolve().is_relative_to(node.folder)]
    assert not [line for line in variables if str(node.folder) in line or str(node.token) in line]


def test_job_requeues_itself_by_number_without_using_attempts(node: NodeProcess) -> None:
    """The job exits right after the request, as submitit and Lightning do, first with a failure and then with 0."""
    requeue = "p2pctl jobs release ${P2P_ARRAY_NUMBER}_$P2P_ARRAY_INDEX"
    command = ["sh", "-c", f'trap "" TERM; [ $P2P_ATTEMPT -gt 2 ] || {requeue}; exit $((P2P_ATTEMPT == 1))']
    member = node.submit(command=command, array="4", user="zoe", max_attempts=1) + ".4"
    job = node.wait_for(member, "completed", "failed")
    assert (job["state"], job["attempt"], job["failed_attempts"]) == ("completed", 3, 0)
    assert node.request("POST", f"/jobs/{member}/retry")[0] == 409
    assert node.request("POST", f"/jobs/{member}/rerun")[0] == 200
    assert node.wait_for(member, "completed")["attempt"] == 4
