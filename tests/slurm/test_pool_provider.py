"""The Slurm provider on a real Slurm, locally and over ssh, with a script in place of the node."""

from __future__ import annotations

import asyncio
import json
import shlex
import sys

import pytest

from coordination.pools.records import Listed, MachinePool, OfferedResources, Presence
from p2p.features.pools.providers.base import ProviderError
from p2p.features.pools.providers.slurm import SlurmProvider
from tests.slurm.pool_site import Site, running_site
from tests.support.nodes import wait_until

pytestmark = pytest.mark.campaign("slurm")

LABEL = "0123abcd"
SMALL = OfferedResources(cpus=1)
NODE = """\
import json, os, signal, sys
with open(os.environ["REPORT"] + ".new", "w") as file:
    json.dump({"arguments": sys.argv[1:], "visible": open("/proc/self/cmdline").read(), "env": dict(os.environ)}, file)
os.rename(file.name, os.environ["REPORT"])
signal.pause()
"""


@pytest.fixture(scope="module")
def site():
    with running_site() as site:
        yield site


class Machine:
    """The first machine of a pool."""

    def __init__(self, site: Site, folder, pool, resources=SMALL, *, ssh=False, **options):
        options = {**site.options(folder, ssh=ssh), **options}
        record = MachinePool(
            name=pool, provider="slurm", resources=resources, max_nodes=1, options=options, wall_seconds=600
        )
        self.provider = SlurmProvider(record, LABEL, {"SSH_KEY": site.key.read_text().strip()} if ssh else {})
        self.name, self._report = f"{pool}-{LABEL}-1", folder / "report"

    def up(self):
        """Like a join command, this one moves its secret from the arguments to the environment."""
        words = [
            "sh",
            "-c",
            'export REPORT="$1"; shift; exec "$@"',
            "sh",
            str(self._report),
            sys.executable,
            "-c",
            NODE,
        ]
        asyncio.run(self.provider.up(self.name, shlex.join(words)))

    def report(self):
        wait_until(self._report.exists)
        return json.loads(self._report.read_text())

    def listed(self) -> Listed | None:
        return asyncio.run(self.provider.list()).get(self.name)

    def wait_for(self, presence):
        wait_until(lambda: (listed := self.listed()) and listed.presence is presence)

    def explain(self):
        return asyncio.run(self.provider.explain(self.name))

    def release(self):
        wait_until(lambda: asyncio.run(self.provider.down(self.name)) or self.listed() is None)


@pytest.mark.parametrize("ssh", [False, True], ids=["local", "ssh"])
def test_node_gets_its_allocation_and_nothing_of_the_leader(site, tmp_path, monkeypatch, ssh):
    leader = {"SBATCH_PARTITION": "no", "SQUEUE_NAMES": "no", "SCANCEL_STATE": "PENDING", "LEADER": "1"}
    other = site.run("sbatch", "--parsable", "--gres=gpu:1", "-w", "n1", "-o", "/dev/null", "--wrap=sleep 600").strip()
    wait_until(lambda: site.run("squeue", "-h", "-j", other, "-o", "%T").strip() == "RUNNING")
    for name, value in leader.items():
        monkeypatch.setenv(name, value)
    resources = OfferedResources(cpus=2, memory_mb=300, gpus=1)
    machine = Machine(site, tmp_path, "a", resources, ssh=ssh, sbatch="--nodelist=n1", setup="export JOB=$SLURM_JOB_ID")
    machine.up()
    report = machine.report()
    end = site.run("env", "SLURM_TIME_FORMAT=%s", "squeue", "-h", "-j", report["env"]["JOB"], "-o", "%e").strip()
    expected = f"--foreground --cpus 2 --gpus 1 --memory-mb 300 --set work.ends_at={end} --folder {tmp_path}/nodes "
    assert " ".join(report["arguments"]).startswith(expected)
    assert str(tmp_path / "report") not in report["visible"], "the join command's arguments are in the process list"
    assert not [name for name in report["env"] if name in leader or name.startswith(("SLURM", "SSH_KEY"))]
    assert machine.listed().presence is Presence.RUNNING

    machine.release()
    assert site.run("squeue", "-h", "-o", "%i").split() == [other]
    site.run("scancel", other)
    wait_until(lambda: not site.run("squeue", "-h"))


def test_failed_setup_is_listed_as_ended_and_explained(site, tmp_path):
    machine = Machine(site, tmp_path, "b", setup=["module load nothing", "true"])
    machine.up()
    machine.wait_for(Presence.ENDED)
    explanation = machine.explain()
    assert "is FAILED (NonZeroExitCode)" in explanation
    assert "module: command not found\nthe option setup failed with exit code 127" in explanation
    machine.release()
    assert machine.explain() == explanation


def test_queued_allocation_has_the_reason_and_is_cancelled(site, tmp_path):
    machine = Machine(site, tmp_path, "c", sbatch="--begin=now+1hour")
    machine.up()
    wait_until(lambda: machine.listed().message.endswith("is PENDING (BeginTime)"))
    assert machine.listed().presence is Presence.QUEUED
    machine.release()


def test_allocation_beyond_the_time_limit_of_its_partition_has_ended(site, tmp_path):
    site.run("scontrol", "create", "PartitionName=short", "Nodes=ALL", "MaxTime=5", "Hidden=YES")
    machine = Machine(site, tmp_path, "d", partition="short")
    machine.up()
    machine.wait_for(Presence.ENDED)
    assert machine.explain().endswith("can never start (PartitionTimeLimit)")
    machine.release()


def test_rejected_request_has_the_message_of_sbatch(site, tmp_path):
    with pytest.raises(ProviderError, match=r"sbatch on 127\.0\.0\.1 exited with code 1: .*invalid partition"):
        Machine(site, tmp_path, "e", ssh=True, partition="nothing").up()


def test_output_folder_that_the_compute_node_lacks_is_explained(site, tmp_path):
    machine = Machine(site, tmp_path, "f", sbatch="--hold")
    machine.up()
    (tmp_path / "outputs").rmdir()
    site.run("scontrol", "release", f"jobname={machine.name}")
    wait_until(lambda: machine.listed() is None)
    assert "it has no output file" in machine.explain()


def test_unknown_login_host_is_an_error(site, tmp_path):
    machine = Machine(site, tmp_path, "g", ssh=True, ssh_option=f"Port={site.login.port}")
    with pytest.raises(ProviderError, match="Host key verification failed"):
        machine.listed()
