"""A registry on the lab's laptop, and the images that the lab's tests run in."""

from __future__ import annotations

import re
import subprocess
import tempfile
from pathlib import Path

from tests.lab import packages
from tests.lab.lab import Lab, eventually
from tests.lab.spec import REGISTRY
from tests.support.servers import registry

STORAGE = "registry"  # in the laptop's home
_SYSTEM_LIBRARY = re.compile(r"(ld-linux.*|lib(c|m|dl|rt|util|pthread|resolv|gcc_s|stdc\+\+|z))\.so\.")


def serve(lab: Lab) -> None:
    """Starts the registry unless it runs. It stops with the laptop."""
    laptop = lab.laptop
    if not laptop.path(STORAGE).exists():
        settings = registry.configuration(f"{laptop.spec.home}/{STORAGE}", REGISTRY)
        program = (registry.tools() / "usr/bin/docker-registry").read_bytes()
        laptop.write({f"{STORAGE}/settings.yaml": settings, f"{STORAGE}/serve": program})
        laptop.run(f"cd {STORAGE}; chmod +x serve; setsid ./serve serve settings.yaml > log 2>&1 &")
        eventually(lambda: laptop.attempt(f"curl --fail http://{REGISTRY}/v2/").returncode == 0)


def publish_busybox(lab: Lab) -> str:
    serve(lab)
    layer = registry.busybox_layer({"etc/marker": "in the image\n"})
    registry.publish(lab.laptop.path(STORAGE), "busybox:1", [layer], Env=["PATH=/bin"])
    return f"{REGISTRY}/busybox:1"


def publish_python(lab: Lab, site_packages: Path) -> str:
    """An image like PyTorch's own: conda's Python in /opt/conda, with these packages."""
    serve(lab)
    prefix = packages.CONDA_PREFIX.lstrip("/")
    loader = next(Path("/").glob("lib*/ld-linux*"))
    system = [loader, *(file for file in loader.resolve().parent.iterdir() if _SYSTEM_LIBRARY.match(file.name))]
    contents = (
        ["--dereference", "--hard-dereference", loader, f"--transform=s,^.*-gnu/,lib/{loader.resolve().parent.name}/,"],
        ["--directory", packages.conda(), f"--transform=s,^[.],{prefix},S", "."],
        ["--directory", site_packages, "--transform=s,^[.],opt/packages,S", "--hard-dereference", "."],
    )
    contents[0].extend(system[1:])
    with tempfile.TemporaryDirectory() as folder:
        layers = [Path(folder, f"{number}.tar") for number in range(len(contents))]
        for layer, content in zip(layers, contents, strict=True):
            tar = ["tar", "--create", "--owner=0", "--group=0", "--file", layer, *content]
            subprocess.run(tar, check=True, capture_output=True)
        env = [f"PATH=/{prefix}/bin:/bin", "PYTHONPATH=/opt/packages"]
        registry.publish(lab.laptop.path(STORAGE), "python:1", [registry.busybox_layer(), *layers], Env=env)
    return f"{REGISTRY}/python:1"


def containers(lab: Lab) -> list[str]:
    """The containers that an engine or a runner knows on any running host, and the processes of Apptainer's."""
    script = "ls p2p-fleet/data/*/runner/containers; pgrep --list-full -f 'containers[.]init' || true"
    hosts = [host for host in lab.hosts.values() if host.is_on]
    listed = [host.run(script + "; podman ps --all --quiet" * (host.spec.engine == "podman")) for host in hosts]
    return [line for text in listed for line in text.splitlines()]
