"""The profile of ``fleet up --apparmor``, with Debian 13's AppArmor parser and Linux 6.12 in a virtual machine.

Only Ubuntu's kernels restrict programs that have no profile. Here the node is started under `RESTRICTED` instead, so
the real AppArmor denies it user namespaces. No profile is loaded outside the virtual machine.
"""

from __future__ import annotations

import json
import shlex
import shutil
import tempfile
from dataclasses import replace
from pathlib import Path

import pytest

from p2p.deploy import service
from p2p.deploy.onhost.apparmor import NAME_PREFIX
from tests.lab import disk, packages
from tests.lab.lab import Lab, eventually
from tests.lab.test_real_kernel import HOST, GuestNode
from tests.lab.virtual_machine import VirtualMachine, debian_kernel
from tests.support.platforms.kernels import UBUNTU_24_04
from tests.support.platforms.programs import needs

pytestmark = pytest.mark.campaign("qemu")

LINUX = "6.12"
RESTRICTED = """abi <abi/4.0>,
profile restricted /usr/local/bin/restricted flags=(attach_disconnected,mediate_deleted) {
  capability, network, unix, signal, ptrace, mount, umount, pivot_root,
  /{,**} rwlkm,
  /** pix,
}
"""
LIBRARIES = "/opt/apparmor/usr/lib/x86_64-linux-gnu"
PROGRAMS = {
    "apparmor_parser": f"exec {LIBRARIES}/ld-linux-x86-64.so.2 --library-path {LIBRARIES} "
    '/opt/apparmor/usr/sbin/apparmor_parser "$@"',
    "restricted": 'exec "$@"',
    "sudo": '[ "$1" != -n ] || shift; exec "$@"',  # it grants nothing, so tests call it as root
}
SOCKET = f"/run/user/{HOST.uid}/bus"
LISTEN = f"import signal, socket; server = socket.create_server({SOCKET!r}, family=socket.AF_UNIX); signal.pause()"
CONNECT = f"import socket; print(socket.socket(socket.AF_UNIX).connect_ex({SOCKET!r}) == 0)"
CALL = """
import json, pathlib, sys, types
from p2p.deploy.onhost import apparmor
print(json.dumps(getattr(apparmor, sys.argv[1])(types.SimpleNamespace(dir=pathlib.Path(sys.argv[2])))))
"""


def debian_13_parser() -> Path:
    """Return a folder with the parser and its C library. They are only unpacked, and apt's own lists do not change."""
    folder = packages.CACHE / "apparmor"
    with packages._locked(folder.name), tempfile.TemporaryDirectory(dir=packages.CACHE) as temporary:
        if not folder.exists():
            work = Path(temporary)
            mirror = packages._run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian").split()[0]
            keys = "/usr/share/keyrings/debian-archive-keyring.gpg"
            (work / "sources.list").write_text(f"deb [signed-by={keys}] {mirror} trixie main\n")
            (work / "lists/partial").mkdir(parents=True)
            apt = ["apt-get", "-o", f"Dir::Etc::SourceList={work}/sources.list", "-o", "Dir::Etc::SourceParts=-"]
            apt += ["-o", f"Dir::State::Lists={work}/lists", "-o", f"Dir::Cache={work}"]
            packages._run(*apt, "update")
            packages._run(*apt, "download", "apparmor", "libc6", cwd=work)
            for package in work.glob("*.deb"):
                packages._run("dpkg", "--extract", str(package), str(work / "unpacked"))
            (work / "unpacked").rename(folder)
    return folder


@pytest.fixture(scope="module")
def installed():
    """The disk of an open host, the users' tokens, and the command that ``fleet up`` has printed."""
    needs("qemu-system-x86_64")
    debian_kernel(LINUX)
    parser = debian_13_parser()
    with Lab([replace(HOST, kernel=UBUNTU_24_04)], preinstalled=True) as lab:
        host = lab[HOST.name]
        host.write({f"/usr/local/bin/{name}": f"#!/bin/sh\n{script}\n" for name, script in PROGRAMS.items()})
        lab.install()
        output = lab.up()
        added = lab.laptop.attempt("p2pctl cluster users add bob")
        assert "warning: box-1 is open" in output and "warning: box-1 is open" in added.stderr
        lab.laptop.run("p2pctl cluster confinement allow box-1")  # bob's jobs show whether it is open
        (command,) = [line for line in output.splitlines() if line.strip().startswith("sudo ")]
        shutil.copytree(parser, host.path("/opt/apparmor"), symlinks=True)
        shutil.copytree(parser / "etc/apparmor.d/abi", host.path("/etc/apparmor.d/abi"))
        host.path("/etc/ld.so.preload").unlink()
        host.run("sync --file-system .")
        host.destroy()
        eventually(lambda: not disk.is_mounted(host._image))
        yield host._image, {"admin": lab.token, "bob": added.stdout.strip()}, command


@pytest.fixture(scope="module")
def host(installed, tmp_path_factory):
    folder = tmp_path_factory.mktemp("guest")
    with VirtualMachine(HOST, installed[0], folder, has_user_namespaces=True, linux=LINUX) as guest:
        as_root(guest, "mount -t securityfs securityfs /sys/kernel/security")
        as_root(guest, f"echo {shlex.quote(RESTRICTED)} | apparmor_parser -rK")
        yield guest


def as_root(host, script):
    done = host.attempt(script, as_root=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def call(function, folder):
    return shlex.join(["p2p-fleet/current/bin/python", "-B", "-c", CALL, function, folder])


def install_stub(host, folder):
    """An installation whose node only prints its AppArmor label."""
    files = {
        f"{folder}/fleet/run": service.run_script(folder, f"{folder}/data"),
        f"{folder}/config/peers": "",
        "stub/bin/python": "#!/bin/sh\ncat /proc/self/attr/current\n",
    }
    host.write(files)
    host.run(f"chmod 700 {shlex.join(files)}; ln -s ~/stub {shlex.quote(folder)}/current")


def label_of_node(host, folder):
    """Starts it as the systemd unit and the keeper do."""
    return host.run(shlex.join(["/bin/sh", f"{folder}/fleet/run"])).strip()


@pytest.mark.parametrize(
    ("name", "similar"),
    [("a*", "ab"), ("b?[cd]{e,f}", "bxce"), ('it\'s "ü" $(id) @{HOME} #^\\x41\\', "it's")],
    ids=["star", "patterns", "quotes"],
)
def test_profile_attaches_to_exactly_its_path_until_it_is_removed(host, name, similar):
    folder = f"{HOST.home}/{name}"
    other = f"{HOST.home}/{similar}"
    install_stub(host, folder)
    install_stub(host, other)
    as_root(host, json.loads(host.run(call("examine_profile", folder)))["command"])
    as_root(host, f"apparmor_parser -rK /etc/apparmor.d/{NAME_PREFIX}*")  # as at boot
    assert label_of_node(host, folder).startswith(NAME_PREFIX)
    assert label_of_node(host, other) == "unconfined"
    assert json.loads(as_root(host, call("remove_profile", folder))) is None
    assert label_of_node(host, folder) == "unconfined"


def test_profile_is_installed_through_a_link_only_where_namespaces_are_denied(host):
    host.run("mkdir volume; ln -s volume linked")
    install_stub(host, folder := f"{HOST.home}/linked")
    install = call("install_profile", folder)
    assert json.loads(host.run(install)) == {"changed": False}
    assert json.loads(as_root(host, f"restricted {install}")) == {"changed": True}
    assert label_of_node(host, folder).startswith(NAME_PREFIX)


def test_node_starts_on_a_noexec_mount_and_the_obstacle_is_named(host):
    as_root(host, "mkdir /noexec; mount -t tmpfs -o noexec tmpfs /noexec")
    install_stub(host, "/noexec")
    remedy = json.loads(host.run(call("examine_profile", "/noexec")))
    assert "mounted with noexec" in remedy["obstacle"]
    as_root(host, remedy["command"])
    assert label_of_node(host, "/noexec") == "unconfined"


class Node(GuestNode):
    def start(self):
        self.host.run("restricted setsid python3 -I p2p-fleet/fleet/keeper.py ~/p2p-fleet > /dev/null 2>&1 &")
        self._wait_until(self._curl("/ready"))

    def restart(self):
        pid = int(self.host.run(f"cat p2p-fleet/data/{HOST.name}/node.lock"))
        self.host.run(f"kill {pid}")
        self._wait_until(f"[ ! -e /proc/{pid} ] && {self._curl('/ready')}")

    def is_open(self):
        """Also checks that the node's report agrees with what a member's job can do."""
        has_connected = self.output_of(self.submit("bob", command=["python3", "-c", CONNECT])) == "True\n"
        (row,) = json.loads(self.request("/confinement"))["nodes"]
        assert row["open"] == has_connected
        return has_connected

    def restart_during_a_job(self):
        """Returns whether the host is open while the runner from before the restart remains."""
        self.host.run("rm -f gate; mkfifo gate")
        job = self.submit("admin", command=["sh", "-c", f"echo started; cat {HOST.home}/gate"])
        self.wait_for_log(job, "started")
        self.restart()
        is_open = self.is_open()
        self.host.run("echo finished > gate")
        assert self.output_of(job, confined=False) == "started\nfinished\n"
        return is_open


def test_printed_command_closes_the_host_at_the_first_restart_without_jobs(host, installed):
    _, tokens, command = installed
    as_root(host, f"install -d -o {HOST.uid} {Path(SOCKET).parent}")
    host.run(f"setsid python3 -c {shlex.quote(LISTEN)} > /dev/null 2>&1 &")
    node = Node(host, tokens)
    node.start()
    assert node.is_open()
    as_root(host, command)
    assert node.restart_during_a_job(), "the runner lacks the profile"
    node.restart()
    assert not node.is_open()
    assert not node.restart_during_a_job(), "the runner has the profile"


def test_job_of_a_member_waits_until_its_open_host_is_allowed():
    with Lab([replace(HOST, kernel=UBUNTU_24_04)], preinstalled=True) as lab:
        lab.install()
        lab.up()
        job = lab.member.run("p2pctl submit --no-cwd -- true").strip()
        lab.laptop.run("p2pctl submit --no-cwd --wait -- true")
        assert "could leave its confinement on box-1" in lab.member.run(f"p2pctl why {job}")
        assert "box-1 is open" in lab.laptop.run("p2pctl cluster confinement allow box-1")
        lab.member.run(f"p2pctl wait {job}")
