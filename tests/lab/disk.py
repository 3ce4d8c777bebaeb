"""A machine's root file system: an ext4 image with a fresh /etc and home. Only /usr comes from this machine."""

from __future__ import annotations

import fcntl
import os
import shutil
import struct
import subprocess
import uuid
from pathlib import Path

from tests.lab.packages import APPTAINER_PREFIX, CONDA_PREFIX
from tests.lab.spec import DRIVER, REGISTRY, Spec
from tests.support.servers.sshd import keygen

WHEELS = "/srv/wheels"
SYSTEM_PATH = "/usr/local/bin:/usr/bin:/bin"
# The files of /etc that programs in /usr depend on, and that describe no particular machine.
SHARED_ETC = (
    *("alternatives", "bash.bashrc", "debian_version", "inputrc", "ld.so.cache", "mime.types", "os-release"),
    *("protocols", "python3*", "services", "terminfo"),
)
HOSTS_FILE = """\
127.0.0.1	localhost
127.0.1.1	{name}

::1	localhost ip6-localhost ip6-loopback
ff02::1	ip6-allnodes
ff02::2	ip6-allrouters
"""
_EXT4_IOC_SHUTDOWN, _WITHOUT_FLUSHING = 0x8004587D, 2


def make_image(spec: Spec, folder: Path, authorized_key: str) -> Path:
    """Create the disk of a newly installed machine in `folder`."""
    tree, image = folder / "tree", folder / "disk.img"
    _make_folders(tree)
    for name, text in _files(spec, authorized_key).items():
        file = tree / name.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        file.chmod(0o755 if text.startswith("#!") else 0o644)
    if spec.kernel:
        (tree / "etc/ld.so.preload").write_text(f"/usr/local/lib/{spec.kernel.library(tree / 'local/lib').name}\n")
    subprocess.run(["chmod", "-R", "a+rX", tree], check=True)  # whatever the caller's umask is
    keygen(tree / "etc/ssh/ssh_host_ed25519_key")
    subprocess.run(["chown", "-R", f"{spec.uid}:{spec.uid}", tree / spec.home.lstrip("/")], check=True)
    make = ["mkfs.ext4", "-q", "-m0", "-E", "lazy_itable_init=1,lazy_journal_init=1", "-d", tree]
    make += ["-N", str(spec.inodes)] if spec.inodes else []
    subprocess.run([*make, image, f"{spec.disk_gb}G"], check=True, capture_output=True)
    shutil.rmtree(tree)
    return image


def stop_writing(root: Path) -> None:
    """Stop a mounted disk as a power cut does: data that has not been flushed to it is lost."""
    descriptor = os.open(root, os.O_RDONLY)
    try:
        fcntl.ioctl(descriptor, _EXT4_IOC_SHUTDOWN, struct.pack("I", _WITHOUT_FLUSHING))
    finally:
        os.close(descriptor)


def is_mounted(image: Path) -> bool:
    return bool(subprocess.run(["losetup", "--associated", image], check=True, capture_output=True).stdout)


def search_path(spec: Spec) -> str:
    return f"{CONDA_PREFIX}/bin:{SYSTEM_PATH}" if spec.conda else SYSTEM_PATH


def _make_folders(tree: Path) -> None:
    for name in ("dev", "etc", "proc", "run", "sys", "tmp", "usr", "var/tmp", "var/log", "local/bin", "local/lib"):
        (tree / name).mkdir(parents=True)
    for name in ("tmp", "var/tmp"):
        (tree / name).chmod(0o1777)
    for name in ("bin", "sbin", "lib", "lib64"):
        (tree / name).symlink_to(f"usr/{name}")
    shared = [path for pattern in SHARED_ETC for path in Path("/etc").glob(pattern)]
    subprocess.run(["cp", "-a", *shared, tree / "etc"], check=True)


def _files(spec: Spec, authorized_key: str) -> dict[str, str]:
    files = {
        "/etc/hostname": f"{spec.name}\n",
        "/etc/hosts": HOSTS_FILE.format(name=spec.name),
        "/etc/machine-id": f"{uuid.uuid4().hex}\n",
        "/etc/nsswitch.conf": "passwd: files\ngroup: files\nhosts: files\n",
        "/etc/passwd": (
            "root:*:0:0::/:/bin/bash\nsshd:*:100:65534::/run/sshd:/usr/sbin/nologin\n"
            f"{spec.user}:*:{spec.uid}:{spec.uid}::{spec.home}:/bin/bash\n"
        ),
        "/etc/group": f"root:x:0:\ntty:x:5:\nnogroup:x:65534:\n{spec.user}:x:{spec.uid}:\n",
        "/etc/profile": "PS1='\\u@\\h:\\w\\$ '\n",
        "/etc/ssh/sshd_config": (
            f"Port {spec.ssh_port}\nHostKey /etc/ssh/ssh_host_ed25519_key\nPasswordAuthentication no\n"
            f"KbdInteractiveAuthentication no\nSubsystem sftp internal-sftp\nSetEnv PATH={search_path(spec)}\n"
        ),
        "/etc/pip.conf": f"[global]\nno-index = true\nfind-links = {WHEELS}\n",
        "/etc/uv/uv.toml": f'no-index = true\nfind-links = ["{WHEELS}"]\npython-downloads = "never"\n',
        f"{spec.home}/.ssh/authorized_keys": authorized_key,
    }
    if spec.gpus:  # /local is mounted at /usr/local
        lines = [f"echo 'GPU {index}: {gpu.model}'\n" for index, gpu in enumerate(spec.gpus)]
        files["/local/bin/nvidia-smi"] = "#!/bin/sh\n" + "".join(lines)
        files["/local/bin/use-gpu"] = f'#!/bin/sh\nexec {DRIVER}/use-gpu "$@"\n'
        files["/etc/ld.so.conf"] = f"{DRIVER}\n"
    return files | _engine_files(spec)


def _engine_files(spec: Spec) -> dict[str, str]:
    """Every machine has the Podman in /usr, so it is hidden from those that should have none."""
    if spec.engine == "podman":
        return {
            **dict.fromkeys(("/etc/subuid", "/etc/subgid"), f"{spec.user}:100000:65536\n"),
            "/etc/containers/policy.json": '{"default": [{"type": "insecureAcceptAnything"}]}\n',
            "/etc/containers/registries.conf": f'[[registry]]\nlocation = "{REGISTRY}"\ninsecure = true\n',
            "/etc/containers/containers.conf": '[engine]\nruntime = "runc"\ncgroup_manager = "cgroupfs"\n'
            'events_logger = "none"\n',
            f"{spec.home}/.config/containers/storage.conf": '[storage]\ndriver = "overlay"\n',
        }
    files = {"/local/bin/podman": "#!/bin/sh\necho 'not installed' >&2; exit 127\n"}
    if spec.engine == "apptainer":
        start = f'APPTAINER_NOHTTPS=1 PATH=$PATH:{APPTAINER_PREFIX}/bin exec {APPTAINER_PREFIX}/bin/apptainer "$@"'
        files |= {"/local/bin/apptainer": f"#!/bin/sh\n{start}\n", "/etc/resolv.conf": "", "/etc/localtime": ""}
    return files
