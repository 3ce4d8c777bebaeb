"""The Slurm provider with scripts in place of Slurm's commands. tests/slurm/test_pool_provider.py has a real Slurm."""

from __future__ import annotations

import asyncio
import os
import shlex
import shutil
import subprocess
import sys

import pytest
from pydantic import ValidationError

from coordination.errors import InvalidInput
from coordination.pools.records import Listed, MachinePool, OfferedResources, Presence
from p2p.features.pools.providers import slurm, slurm_scripts
from p2p.features.pools.providers.base import ProviderError
from p2p.features.pools.providers.slurm import SlurmProvider
from p2p.features.pools.providers.slurm_options import SlurmOptions, sbatch_arguments
from p2p.features.slurm.commands import install
from tests.unit.coordination.pools.support import Leader, alerts_now_and_later, pool

NAME, LABEL = "hpc-0123abcd-1", "0123abcd"
SMALL = OfferedResources(cpus=1)
JOIN = shlex.join(["sh", "-c", 'exec "$@"', "sh", sys.executable, "-c", "import sys; print(*sys.argv[1:])", "token"])


def pool_of(resources=SMALL, wall_seconds=None, **options):
    return MachinePool(
        name="hpc", provider="slurm", resources=resources, max_nodes=2, options=options, wall_seconds=wall_seconds
    )


def provider_of(**options):
    return SlurmProvider(pool_of(**options), LABEL, {})


@pytest.fixture
def program(tmp_path, monkeypatch):
    """Returns a function that writes a program. PATH has these and a few tools, but not the machine's Slurm."""
    folder = tmp_path / "bin"
    folder.mkdir()
    for tool in ("bash", "cat", "date", "head", "ls", "mkdir", "tr"):
        (folder / tool).symlink_to(shutil.which(tool))
    monkeypatch.setenv("PATH", str(folder))
    monkeypatch.setenv("HOME", str(tmp_path))

    def write(name, text):
        (folder / name).write_text(f"#!/bin/sh\n{text}\n")
        (folder / name).chmod(0o755)

    return write


@pytest.mark.parametrize(
    ("extra", "expected", "absent"),
    [
        ([], ["--cpus-per-task=3", "--mem=500M", "--gres=gpu:2", "--time=11"], []),
        (["--gres=tmp:10G"], ["--gres=tmp:10G,gpu:2"], ["--gres=tmp:10G"]),
        (["--gres=gpu:a100:2"], ["--gres=gpu:a100:2"], ["--gres=gpu:2"]),
        (["--gpus-per-node=2", "--mem-per-cpu=1G"], ["--gpus-per-node=2"], ["--gres=gpu:2", "--mem=500M"]),
    ],
)
def test_request_follows_the_resources_unless_an_argument_replaces_them(extra, expected, absent):
    pool = pool_of(OfferedResources(cpus=2.5, memory_mb=500, gpus=2), wall_seconds=601)
    arguments = sbatch_arguments(NAME, pool, SlurmOptions(sbatch=extra))
    assert set(expected) <= set(arguments) and not set(absent) & set(arguments)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"sbatch": "--job=x"}, "must not set --job-name"),
        ({"sbatch": "--time=10"}, "use the pool's wall time"),
        ({"sbatch": "-J x"}, "one long option"),
        ({"sbatch": "--qos=a --nice"}, "one long option"),
        ({"setup": "#SBATCH --qos=a"}, "use the option sbatch"),
        ({"output_folder": "logs/%j"}, "must be a path"),
        ({"ssh": "-p 22 login"}, "pattern"),
        ({"ssh_option": "-p 22"}, "such as Port=2222"),
    ],
)
def test_invalid_option_is_rejected(options, message):
    with pytest.raises(ValidationError, match=message):
        provider_of(**options)


@pytest.mark.parametrize(
    ("pool", "message"), [(pool_of(wall_seconds=120), "grace_seconds"), (pool_of(ssh_option="Port=1"), "option ssh")]
)
def test_contradictory_pool_is_rejected(pool, message):
    with pytest.raises(InvalidInput, match=message):
        SlurmProvider.check(pool)


@pytest.mark.parametrize(
    ("row", "presence"),
    [
        ("PENDING|gpu|Priority", Presence.QUEUED),
        ("PENDING|gpu|QOSMaxJobsPerUserLimit", Presence.QUEUED),
        ("PENDING|gpu|QOSMaxWallDurationPerJobLimit", Presence.ENDED),
        ("PENDING|short,long|PartitionTimeLimit", Presence.QUEUED),
        ("PENDING|gpu|QOSMinGRES", Presence.ENDED),
        ("PENDING|gpu|QOSMaxGRESPerNode", Presence.ENDED),
        ("PENDING|gpu|MaxMemPerLimit", Presence.ENDED),
        ("PENDING|gpu|AccountNotAllowed", Presence.ENDED),
        ("PENDING|gpu|InvalidAccount", Presence.QUEUED),
        ("COMPLETING|gpu|None", Presence.RUNNING),
        ("TIMEOUT|gpu|TimeLimit", Presence.ENDED),
    ],
)
def test_state_of_job_gives_its_presence(row, presence):
    assert slurm.parse_squeue(f"7|{row}|{NAME}\n")[NAME].listed.presence is presence


@pytest.mark.parametrize(
    ("reasons", "is_alert"),
    [
        ("Priority AssocGrpGRES QOSGrpCPURunMinutesLimit QOSMaxNodePerUserLimit MaxGRESPerAccount", False),
        ("InvalidQOS BadConstraints PartitionConfig JobHeldAdmin AssocGrpBillingMinutes ReasonOfNextYear", True),
    ],
)
def test_job_that_is_queued_for_an_unusual_reason_is_an_alert_after_a_minute(reasons, is_alert):
    for reason in reasons.split():
        leader = Leader(pool())
        name = leader.queued_machine()
        leader.listed[name] = slurm.parse_squeue(f"7|PENDING|gpu|{reason}|{name}")[name].listed
        now, later = alerts_now_and_later(leader)
        assert not now and (f"PENDING ({reason})" in later.get("pool_failing:a", "")) is is_alert


@pytest.mark.parametrize(("state", "expected"), [("PREEMPTED", True), ("NODE_FAIL", True), ("FAILED", False)])
def test_job_that_slurm_ended_does_not_count_against_the_pool(state, expected):
    assert slurm.parse_squeue(f"7|{state}|gpu|None|{NAME}")[NAME].listed.is_providers_doing is expected


def test_list_ignores_other_jobs_and_the_output_of_login_scripts(program):
    names = (NAME, "hpc-ffffffff-1", f"{NAME}|x", "two\nlines")
    program("squeue", "\n".join(f"echo '7|PENDING|gpu|Priority|{name}'" for name in names))
    provider = provider_of(login_setup=f"cat; printf '8|RUNNING|gpu|None|hpc-{LABEL}-2'")
    assert asyncio.run(provider.list()) == {NAME: Listed(Presence.QUEUED, "Slurm job 7 is PENDING (Priority)")}


@pytest.mark.parametrize(
    ("login_setup", "message"),
    [
        ("true", "squeue exited with code 1: Unable to contact"),
        ("exit 0", "did not run to its end"),
        (["false", "true"], "the option login_setup failed with exit code 1"),
    ],
)
def test_failed_list_is_an_error_and_not_empty(program, login_setup, message):
    program("squeue", "echo Unable to contact >&2; exit 1")
    with pytest.raises(ProviderError, match=message):
        asyncio.run(provider_of(login_setup=login_setup).list())


def test_imitation_of_sbatch_is_never_called(program, tmp_path, monkeypatch):
    (imitations := tmp_path / "imitations").mkdir()
    install._write(imitations / "sbatch")
    monkeypatch.setenv("PATH", f"{imitations}:{os.environ['PATH']}")
    with pytest.raises(ProviderError, match=r"Slurm's sbatch is not in the PATH .*sbatch is p2pctl's imitation"):
        asyncio.run(provider_of().up(NAME, JOIN))
    program("sbatch", "cat > script; echo '7;cluster'")
    asyncio.run(provider_of().up(NAME, JOIN))
    assert (tmp_path / ".p2p-slurm/script").exists()


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({"SLURM_JOB_END_TIME": "1900000000"}, "token --foreground --cpus 4 --gpus  --set work.ends_at=1900000000"),
        ({"SLURM_MEM_PER_CPU": "100"}, "token --foreground --cpus 4 --gpus  --memory-mb 400 --folder"),
    ],
)
def test_batch_script_reads_variables_that_debian_slurm_does_not_set(program, tmp_path, variables, expected):
    script = slurm_scripts.batch_script(NAME, pool_of(), SlurmOptions(), JOIN)
    env = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "SLURM_CPUS_ON_NODE": "4", **variables}
    assert (
        expected in subprocess.run(["bash", "-c", script], env=env, capture_output=True, text=True, check=True).stdout
    )
