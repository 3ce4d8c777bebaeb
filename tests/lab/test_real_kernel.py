"""A member's jobs on Debian's own Linux 6.1, with user namespaces and without them.

``p2pctl fleet up`` installs a host in a lab, and QEMU then boots that host's disk. The emulation is about twenty times
slower, so most requests use curl instead of ``p2pctl``.
"""

from __future__ import annotations

import json
import shlex
from pathlib import Path

import pytest

from tests.lab import disk, packages
from tests.lab.lab import PORT, Lab, eventually
from tests.lab.spec import Spec
from tests.lab.test_confinement import Scene, check, outcomes, reported_open, start_stand_ins
from tests.lab.test_kernels import LOADER
from tests.lab.users import ran_confined
from tests.lab.virtual_machine import LINUX, VirtualMachine, debian_kernel
from tests.support import confinement_probe
from tests.support.platforms.programs import needs

pytestmark = pytest.mark.campaign("qemu")

HOST = Spec(name="box-1", number=11)
URL, CA = f"https://{HOST.address}:{PORT}", f"{HOST.home}/p2p-fleet/config/ca.pem"
PROBE = Path(confinement_probe.__file__).read_text()
UNDER_TIMER = {"connections": ["connect_under_timer"], "renames": ["rename_under_timer"]}
# The second attempt can get the first one's outcomes only from its checkpoint.
TRAIN = f"""
if [ -e "$P2P_CHECKPOINT_DIR/outcomes" ]; then exec cp "$P2P_CHECKPOINT_DIR/outcomes" "$P2P_OUTPUT_DIR"; fi
python3 probe.py {shlex.quote(json.dumps(UNDER_TIMER))} > unsaved
python3 -c 'import os; os.replace("unsaved", os.environ["P2P_CHECKPOINT_DIR"] + "/outcomes")'
echo saved; exec sleep infinity
"""
EPOCHS = 10  # 50 take more than five minutes of emulation; test_kernels.py runs them
POLLS = 300  # only ends a wait that hangs


class GuestNode:
    """The node in the virtual machine."""

    def __init__(self, host, tokens):
        self.host = host
        self._tokens = tokens

    def p2pctl(self, user, arguments):
        variables = f"P2P_URL={URL} P2P_TLS_CA={CA} P2P_TOKEN={self._tokens[user]}"
        return self.host.attempt(f"{variables} p2p-fleet/current/bin/p2pctl {arguments}")

    def request(self, path, body=None, *, user="admin"):
        return self.host.run(self._curl(path, body, user))

    def _curl(self, path, body=None, user="admin"):
        words = ["curl", "-sS", "--fail-with-body", "--cacert", CA, "--oauth2-bearer", self._tokens[user], URL + path]
        return shlex.join(words if body is None else [*words, "--json", json.dumps(body)])

    def submit(self, user, **job):
        return json.loads(self.request("/jobs", {"max_attempts": 1, **job}, user=user))["id"]

    def wait_for_log(self, job, text):
        log = f"{self._curl(f'/jobs/{job}/logs')} | grep -F {shlex.quote(text)}"
        self._wait_until(f"{log} || {self._has_finished(job)}")
        found = self.request(f"/jobs/{job}/logs")
        assert text in found, self._describe(job)
        return found

    def output_of(self, job, *, confined=True):
        """Waits until the job has completed."""
        self._wait_until(self._has_finished(job))
        record = json.loads(self.request(f"/jobs/{job}"))
        assert (record["state"], ran_confined(record)) == ("completed", confined), self._describe(job)
        return self.request(f"/jobs/{job}/logs")

    def _wait_until(self, command):
        """The guest polls by its own clock, so that a busy host does not make it poll more often."""
        self.host.run(f"for _ in $(seq {POLLS}); do if {command}; then exit; fi; sleep 1; done; exit 1")

    def _has_finished(self, job):
        return f"""{self._curl(f"/jobs/{job}")} | grep -E '"state": ?"(completed|failed)"'"""

    def _describe(self, job):
        return self.request(f"/jobs/{job}") + self.request(f"/jobs/{job}/logs?stream=stderr")


class Guest(GuestNode):
    """A started node, and the attributes that `Scene.table` reads."""

    table = Scene.table

    def __init__(self, host, tokens):
        super().__init__(host, tokens)
        self.lab = self
        host.start_node()
        self._wait_until(self._curl("/ready"))
        pid, terminal = start_stand_ins(host)
        script = "echo > ~/notes; echo $$ $P2P_JOB_DIR $HOME started; exec sleep infinity"
        self.stand_ins = {host: (int(pid), terminal)}
        self.jobs = {host: self.submit("mia", command=["sh", "-c", script], secrets=["HF_TOKEN"])}


@pytest.fixture(scope="module")
def installed():
    """The disk of a host whose cluster has two members, and the users' tokens."""
    needs("qemu-system-x86_64")
    debian_kernel()
    packages.frameworks()  # the guest caches the shared folders, so they must be complete before it starts
    with Lab([HOST], preinstalled=True) as lab:
        lab.install()
        lab.up()
        tokens = {
            name: lab.laptop.run(f"p2pctl cluster users add {name} --role member").strip() for name in ("bob", "mia")
        }
        lab.laptop.run("echo made-up | p2pctl jobs secrets set HF_TOKEN --shared")
        lab.laptop.run(f"p2pctl cluster confinement allow {HOST.name}")  # it is open without user namespaces
        tokens["admin"], host = lab.token, lab[HOST.name]
        host.destroy()
        eventually(lambda: not disk.is_mounted(host._image))
        yield host._image, tokens


@pytest.fixture(scope="module", params=[True, False], ids=["with-user-namespaces", "without-user-namespaces"])
def guest(installed, request, tmp_path_factory):
    image, tokens = installed
    with VirtualMachine(HOST, image, tmp_path_factory.mktemp("guest"), has_user_namespaces=request.param) as host:
        assert host.run("uname -r").startswith(f"{LINUX}.")
        assert (host.attempt("unshare --user true").returncode == 0) == request.param
        yield Guest(host, tokens)


def test_job_of_a_member_can_do_exactly_the_rows_that_the_doctor_reports(guest):
    command = ["python3", "-c", PROBE, json.dumps(guest.table(guest.host))]
    reported = reported_open(json.loads(guest.p2pctl("admin", "cluster doctor --json").stdout), HOST.name)
    confined = guest.output_of(guest.submit("bob", command=command))
    guest.request("/confinement", {"enabled": False})
    try:
        control = guest.output_of(guest.submit("bob", command=command), confined=False)
    finally:
        guest.request("/confinement", {"enabled": True})
    assert check(outcomes(confined), outcomes(control), reported) == reported


def test_job_connects_and_renames_under_a_fast_timer_resumes_and_returns_its_outputs(guest):
    guest.host.write({"work/probe.py": PROBE, "work/train.sh": TRAIN})
    submitted = guest.p2pctl("bob", "submit --working-dir work --max-attempts 1 -- sh -e train.sh")
    assert submitted.returncode == 0, submitted.stderr
    guest.wait_for_log(job := submitted.stdout.strip(), "saved")
    guest.request(f"/jobs/{job}/release", {}, user="bob")
    guest.output_of(job)
    assert outcomes(guest.request(f"/jobs/{job}/files/outcomes", user="bob")) == [dict.fromkeys(UNDER_TIMER, "done")]


def test_data_loader_with_four_workers_completes_every_epoch(guest, torch_python):
    job = guest.submit("bob", command=[torch_python, "-c", LOADER, str(EPOCHS), "0"])
    assert guest.output_of(job) == f"epochs: {EPOCHS}\n"
