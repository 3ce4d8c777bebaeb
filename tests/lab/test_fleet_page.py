"""The pages that need a checkout on the laptop, on new hosts that install all dependencies themselves."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterator

import pytest

from tests.lab.lab import Lab, eventually
from tests.lab.spec import H100, Spec
from tests.support.documents import Page
from tests.support.nodes import ROOT
from tests.support.repository import GIT

RENTED = (
    Spec(name="box-1", number=11),
    Spec(name="box-2", number=12),
    Spec(name="box-3", number=13, conda=True),
    Spec(name="gpu-1", number=14, gpus=(H100,)),
    Spec(name="gpu-2", number=15, ssh_port=40022, mapped_ports={40770: 8770}),
)
SHELL = "cd checkout; . .venv/bin/activate"


def check_out(lab: Lab, extras: str = "") -> None:
    """Give the laptop the guides' prerequisite: a checkout in which ``scripts/setup`` has run."""
    listed = subprocess.check_output([*GIT, "ls-files", "-z", "--cached", "--others", "--exclude-standard"])
    names = [name for name in listed.decode().split("\0") if (ROOT / name).is_file()]
    lab.laptop.write({f"checkout/{name}": (ROOT / name).read_bytes() for name in names})
    lab.laptop.run(f"checkout/scripts/setup {extras}")


@pytest.mark.campaign("workloads")
def test_training_page():
    with Lab(RENTED[:2]) as lab:
        check_out(lab, "examples")
        lab.inventory["defaults"] = {"extras": ["examples"]}
        lab.write_inventory()
        blocks = "\n".join(Page("docs/how-to/training.md").take("bash"))
        trained = lab.laptop.run(f"{SHELL}\np2pctl fleet up --inventory ~/config/hosts.yaml\n{blocks}")
    assert "network.npz" in trained and "newest_against_first" in trained


@pytest.fixture(scope="module")
def rented() -> Iterator[Lab]:
    with Lab(RENTED) as lab:
        check_out(lab)
        yield lab


def test_fleet_page(rented):
    def run(script):
        return rented.laptop.run(f"{SHELL}\n{script}")

    with Page("docs/how-to/fleet.md") as page:
        hosts, _ = page.take("yaml")  # tests/cluster/test_fleet.py runs the blocks about hosts without internet
        login, up, tunnel, use, _ = page.take("bash")
    rented.laptop.write({"checkout/config/hosts.yaml": hosts})
    run(login)
    assert len(re.findall(r"^(box|gpu)-\d +ok +nohup .* yes ", run(up), re.MULTILINE)) == 5
    assert "nothing to do" in run(f"{up.strip()} 2>&1")

    pid = run(f"{tunnel.partition('#')[0]} > ~/tunnel.log 2>&1 & echo $!").strip()
    eventually(lambda: "/dashboard" in rented.laptop.path("tunnel.log").read_text())
    assert "GPU 0: NVIDIA H100" in run(use)
    assert run("p2pctl --url 127.0.0.1:8770 submit --wait --no-cwd --node gpu-2 -- hostname") == "gpu-2\n"
    run(f"kill {pid}")


def test_machine_joins_with_one_pasted_line(rented):
    """docs/how-to/join.md, on the cluster of the previous test."""
    guest = rented.add_host(Spec(name="gpu-7", number=17, user="ann"))
    line = rented.laptop.run(f"{SHELL}\np2pctl fleet invite gpu-7")
    assert "gpu-7 is ready" in guest.run(line)
    assert rented.laptop.run(f"{SHELL}\np2pctl submit --wait --no-cwd --node gpu-7 -- whoami") == "ann\n"
    (invite,) = json.loads(rented.laptop.run(f"{SHELL}\np2pctl fleet invites --json"))["invites"]
    assert (invite["state"], invite["by"], invite["used_from"]) == ("used", "dev", "203.0.113.17")
