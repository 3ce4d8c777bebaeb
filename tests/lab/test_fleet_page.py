"""The pages that need a checkout on the laptop, on new hosts that install all dependencies themselves."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Iterator

import numpy as np
import pytest

from config.access import WORKER_PREFIX
from tests.lab import packages, programs, training
from tests.lab.checkouts import clone
from tests.lab.lab import Lab, eventually
from tests.lab.spec import Spec
from tests.support.patience import HUNG
from tests.support.platforms.fake_driver import H100
from tests.support.sources.documents import Page

RENTED = (
    Spec(name="box-1", number=11),
    Spec(name="box-2", number=12),
    Spec(name="box-3", number=13, conda=True),
    Spec(name="gpu-1", number=14, gpus=(H100,)),
    Spec(name="gpu-2", number=15, ssh_port=40022, mapped_ports={40770: 8770}),
)
INVENTORY = ".config/p2p/fleet/hosts.yaml"
SHELL = "cd checkout; . .venv/bin/activate"


@pytest.mark.campaign("workloads")
def test_training_page():
    with Lab(RENTED[:2]) as lab:
        clone(lab.laptop, "checkout")
        lab.laptop.run("checkout/scripts/setup examples")
        lab.inventory["defaults"] = {"extras": ["examples"]}
        lab.write_inventory()
        blocks = "\n".join(Page("examples/README.md").take("bash"))
        trained = lab.laptop.run(f"{SHELL}\np2pctl fleet up --inventory ~/config/hosts.yaml\n{blocks}")
    assert "network.npz" in trained and "newest_against_first" in trained


@pytest.mark.campaign("power-cuts")
def test_runs_survive_a_power_cut_and_their_models_come_home():
    """After the README's commands, its training and two public trainers share the machine that fails."""
    trainers, python = (programs.LIGHTNING, programs.TRANSFORMERS), f"{packages.frameworks()}/bin/python"
    variables = ("SAVES=50", *training.VARIABLES)
    with Lab(RENTED[:3]) as lab:
        clone(lab.laptop, "checkout")
        lab.laptop.write({".profile": "PATH=~/.local/bin:$PATH\n"})
        (block,) = [block for block in Page("README.md").take("bash") if "fleet up" in block]
        lab.laptop.run(
            f"cd checkout\n{block}\nmv examples/spirals/out ~/undisturbed\n"
            "p2pctl nodes cordon box-2; p2pctl nodes cordon box-3"
        )
        runs = {lab.laptop: (f"cd checkout; {block.splitlines()[-1]} --pause 20", "epoch 2:")}
        for program in trainers:
            options, _, arguments = program.submit.partition(" --output out ")[2].partition(" -- python ")
            options += "".join(f" --env {variable}" for variable in variables)
            project = training.new_project(lab.laptop, program.name, program.files)
            runs[project] = f"p2pctl run --cpus 0.4 {options} -- {python} {arguments}", "steps done: 30"
        processes = [
            folder.start(f"{command} > ~/{n}.log 2>&1") for n, (folder, (command, _)) in enumerate(runs.items())
        ]
        logs = [lab.laptop.path(f"{n}.log") for n in range(len(runs))]
        for log, (_, saved) in zip(logs, runs.values(), strict=True):
            eventually(lambda log=log, saved=saved: log.exists() and saved in log.read_text())
        lab.laptop.run("p2pctl nodes uncordon box-2; p2pctl nodes uncordon box-3")
        lab["box-1"].cut_power()
        for name in ("box-2", "box-3"):
            lab[name].run("touch hurry")
        assert [process.wait(12 * HUNG) for process in processes] == [0, 0, 0], [log.read_text() for log in logs]

        assert all("moved from box-1" in log.read_text() and "warning: job" not in log.read_text() for log in logs)
        assert "resuming after epoch" in logs[0].read_text()
        with np.load(lab.laptop.path("checkout/examples/spirals/out/model.npz")) as model:
            undisturbed = np.load(lab.laptop.path("undisturbed/model.npz"))
            assert all(np.array_equal(model[name], undisturbed[name]) for name in undisturbed)
        for program, project, log in zip(trainers, list(runs)[1:], logs[1:], strict=True):
            assert log.read_text().count("steps done: 0\n") == 1
            command = f"{' '.join(variables)} {python} {program.submit.partition(' -- python ')[2]}"
            undisturbed, file = (
                training.undisturbed(lab, program.name, program.files, command),
                program.weights.format(steps=500),
            )
            assert project.path(file).read_bytes() == undisturbed.path(file).read_bytes()


@pytest.fixture(scope="module")
def rented() -> Iterator[Lab]:
    """Empty hosts, and a laptop with uv and a fresh clone."""
    with Lab(RENTED) as lab:
        clone(lab.laptop, "checkout")
        lab.laptop.write({".profile": "PATH=~/.local/bin:$PATH\n"})  # as uv's installer does
        yield lab


@pytest.fixture(scope="module")
def three_commands(rented) -> tuple[str, float]:
    """The output and the duration of the README's block for real machines."""
    (block,) = [block for block in Page("README.md").take("bash") if "fleet up" in block]
    assert len(block.splitlines()) == 3
    began = time.monotonic()
    return rented.laptop.run(f"cd checkout; exec 2>&1\n{block}"), time.monotonic() - began


def test_readme_brings_a_model_home_with_three_commands(rented, three_commands, capsys):
    output, seconds = three_commands
    with capsys.disabled():
        print(f"\nthe README's three commands took {seconds:.0f} s")
    assert "box-2: other nodes reach it at 203.0.113.12:8770 (its ssh address)" in output
    assert rented.laptop.path("checkout/examples/spirals/out/model.npz").stat().st_size
    assert len(rented.json("jobs")["jobs"]) == 1, "there are no example jobs"
    assert [row["ready"] for row in rented.json("fleet status")["nodes"]] == [True] * 3  # from another folder


@pytest.mark.campaign("hosts")
@pytest.mark.usefixtures("three_commands")
def test_fleet_page(rented):
    run, inventory = rented.laptop.run, rented.laptop.path(INVENTORY)
    with Page("docs/operating/fleet.md") as page:
        hosts, _ = page.take("yaml")  # tests/cluster/deploy/test_fleet.py runs the blocks about hosts without internet
        first, up, tunnel, use, _ = page.take("bash")
    listed = inventory.read_text()
    assert "nothing to do" in run(first)
    assert "no host was added" in run("p2pctl fleet up gpu-1 bxo-4 2>&1", code=3)
    assert inventory.read_text() == listed

    # The other hosts know neither the alias nor its HostName, which only the jump host resolves.
    rented["box-1"].path("/etc/hosts").write_text("127.0.0.1 localhost\n203.0.113.14 inner\n")
    run("sed -i 's/HostName 203.0.113.14/HostName inner\\n HostKeyAlias 203.0.113.14\\n ProxyJump box-1/' .ssh/config")
    assert "gpu-1: other nodes reach it at 203.0.113.14:8770 (its address on eth0)" in run("p2pctl fleet up gpu-1 2>&1")

    inventory.write_text(hosts)
    assert len(re.findall(r"^(box|gpu)-\d +ok +nohup .* yes\b", run(up), re.MULTILINE)) == 5

    pid = run(f": > ~/tunnel.log; {tunnel.partition('#')[0]} > ~/tunnel.log 2>&1 & echo $!").strip()
    eventually(lambda: "/dashboard" in rented.laptop.path("tunnel.log").read_text())
    assert "GPU 0: NVIDIA H100" in run(use)
    assert run("p2pctl --url 127.0.0.1:8770 submit --wait --no-cwd --node gpu-2 -- hostname") == "gpu-2\n"
    run(f"kill {pid}")


@pytest.mark.campaign("hosts")
@pytest.mark.usefixtures("three_commands")
def test_machine_joins_with_one_pasted_line(rented):
    """docs/operating/join.md."""
    guest = rented.add_host(Spec(name="gpu-7", number=17, user="ann"))
    line = rented.laptop.run("p2pctl fleet invite gpu-7")
    assert "gpu-7 is ready" in guest.run(line)
    assert rented.laptop.run("p2pctl submit --wait --no-cwd --node gpu-7 -- whoami") == "ann\n"
    assert guest.path("p2p-fleet/config/token").read_text().startswith(WORKER_PREFIX)
    (invite,) = json.loads(rented.laptop.run("p2pctl fleet invites --json"))["invites"]
    assert (invite["state"], invite["by"], invite["used_from"]) == ("used", "dev", "203.0.113.17")
