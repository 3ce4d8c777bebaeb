"""What happens between a program's exit and its job's result. Links between nodes stall, so the steps cannot race."""

from __future__ import annotations

import json
import signal
from contextlib import contextmanager

import pytest
import yaml

from tests.support import cli
from tests.support.nodes import QUICK, ClusterProcesses, wait_until
from tests.support.patience import HUNG

TOKEN = "a-token-of-the-cluster-for-these-tests"
SIZE = 9_000_000
TRAIN = f"mkdir -p out; yes $P2P_ATTEMPT-$RANK | head -c {SIZE} > out/model$RANK"


class Site:
    """Three nodes, of which n1 and n2 have one GPU each, and a member's project."""

    def __init__(self, cluster, folder):
        self.cluster, self.entry, self.project = cluster, cluster["n3"], folder / "project"
        self.project.mkdir()
        (token := folder / "member").touch(mode=0o600)
        token.write_text(cluster.leader().request("POST", "/users", {"name": "ann", "role": "member"})[1]["token"])
        self.words, self.env = ["--token-file", token], {"XDG_STATE_HOME": str(folder / "state")}

    def p2pctl(self, *words):
        return cli.p2pctl(*self.words, *words, via=self.entry, cwd=self.project, **self.env)

    @contextmanager
    def attached(self, job):
        words = [*self.words, "run", "--attach", job]
        with cli.begin(*words, via=self.entry, cwd=self.project, more=self.env) as process:
            try:
                yield process
            finally:
                process.kill()

    def staged(self, *contents):
        """Waits until these contents are in the staging folder, and returns their files."""

        def paths():
            files = [path for path in self.project.glob(".p2p-fetch/*") if len(path.name) == 64]
            found = {path.read_bytes(): path for path in files}
            return found.keys() >= set(contents) and [found[content] for content in contents]

        return wait_until(paths)

    def lift_limits(self, *names):
        for node in map(self.cluster.nodes.get, names):
            node.kill()
            node.settings = node.settings | {"files": {}}
            node.start()

    @property
    def names(self):
        return sorted(path.name for path in self.project.iterdir())


@pytest.fixture
def site(tmp_path):
    (resources := tmp_path / "resources.yaml").write_text(
        yaml.safe_dump({"cpus": 4, "memory_mb": 8_000, "gpus": [{"model": "A100", "memory_mb": 40_000}]})
    )
    (token := tmp_path / "token").touch(mode=0o600)
    token.write_text(TOKEN)
    queue = {"lease_seconds": 10, "heartbeat_seconds": 1}
    settings = QUICK | {"auth_token_file": str(token), "files": {"bandwidth_mb": 0.005}, "queue": queue}
    flags = ["--no-populate", "--resources", str(resources)]
    with ClusterProcesses(tmp_path, flags=flags, settings=settings, each={"n3": ["--no-worker"]}) as cluster:
        for node in cluster.all:
            node.token = TOKEN
        yield Site(cluster.start(voters=3), tmp_path)


def model(attempt, rank=""):
    return (f"{attempt}-{rank}\n".encode() * SIZE)[:SIZE]


def test_gpu_and_files_are_available_before_the_second_copy_and_merged_only_after_it(site):
    job = site.p2pctl("run", "-d", "--node", "n1", "sh", "-c", TRAIN).id
    with site.attached(job) as first:
        (staged,) = site.staged(model(1))
        following = site.entry.submit(command=["sleep", "600"], requires={"gpus": 1, "node": "n1"})
        site.entry.wait_for(following, "running")
        assert site.entry.job(job)["state"] == "running"
        assert first.poll() is None
        first.send_signal(signal.SIGINT)
        assert b"detached from job" in first.communicate(timeout=HUNG)[1]
    assert site.names == [".p2p-fetch"]
    inode = staged.stat().st_ino
    with staged.open("rb"):  # so that no other file can get its inode
        site.lift_limits("n2", "n3")
        said = site.p2pctl("run", "--attach", job)
        assert said.code == 0, said.err
        assert (site.project / "out/model").stat().st_ino == inode, "it was downloaded again"
    assert (site.project / "out/model").read_bytes() == model(1)
    assert site.names == ["out"]


@pytest.mark.campaign("variants")
def test_files_of_an_attempt_that_is_lost_after_its_exit_are_replaced_by_those_of_the_next(site):
    job = site.p2pctl("run", "-d", "sh", "-c", TRAIN).id
    with site.attached(job) as run:
        site.staged(model(1))
        site.cluster[host := site.entry.job(job)["worker"]].destroy()
        site.lift_limits(*site.cluster.nodes.keys() - {host})
        site.entry.wait_for(job, "completed")
        assert run.wait(HUNG) == 0, run.stderr.read()
    assert (site.project / "out/model").read_bytes() == model(2)
    assert site.names == ["out"]


@pytest.mark.campaign("variants")
def test_files_of_all_members_of_a_gang_are_staged_and_a_cancelled_job_leaves_none_of_them(site):
    job = site.p2pctl("run", "-d", "--nodes", 2, "sh", "-c", TRAIN).id
    with site.attached(job) as run:
        site.staged(model(1, 0), model(1, 1))
        (record,) = json.loads(site.p2pctl("--json", "jobs").out)["jobs"]
        assert sorted((member["rank"], member["holds_resources"]) for member in record["storing"]) == [
            (0, False),
            (1, False),
        ]
        assert site.p2pctl("cancel", job).code == 0
        assert run.wait(HUNG) != 0
    assert site.names == []


@pytest.mark.campaign("variants")
def test_results_do_not_pile_up_behind_a_stalled_link(site):
    entry, command = site.entry, ["sh", "-c", f'cd "$P2P_OUTPUT_DIR"; {TRAIN}']
    jobs = [entry.submit(command=command, requires={"gpus": 1, "node": "n1"}) for _ in range(3)]

    def holding():
        return [member["holds_resources"] for job in jobs for member in entry.job(job).get("storing", ())]

    wait_until(lambda: holding() == [False, True])
    assert "waits for resources" in entry.job(jobs[2])["why_pending"]
    site.lift_limits("n2", "n3")
    assert [entry.wait_for(job, "completed", "failed")["state"] for job in jobs] == ["completed"] * 3
