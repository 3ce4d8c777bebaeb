"""A registry on the lab's laptop, and the images that the lab's tests run in."""

from __future__ import annotations

from pathlib import Path

from tests.lab import packages
from tests.lab.lab import Lab, eventually
from tests.lab.spec import REGISTRY
from tests.support.platforms import dockerfiles
from tests.support.servers import registry

STORAGE = "registry"  # in the laptop's home
HOME_LINK = "/var/tmp/home"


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


def publish_bare_python(lab: Lab) -> str:
    """An image with conda's Python and no packages."""
    serve(lab)
    with dockerfiles.python_layers() as layers:
        env = [f"PATH={packages.CONDA_PREFIX}/bin:/bin"]
        registry.publish(lab.laptop.path(STORAGE), "python:bare", [registry.busybox_layer(), *layers], Env=env)
    return f"{REGISTRY}/python:bare"


def publish_python(lab: Lab, site_packages: Path, trainer: str) -> str:
    """An image like PyTorch's own: conda's Python in /opt/conda, with these packages. The tag ``trainer`` also has that
    program in its WORKDIR, and finds the packages only through its ENTRYPOINT."""
    serve(lab)
    with dockerfiles.python_layers(site_packages) as layers:
        env = [f"PATH={packages.CONDA_PREFIX}/bin:/bin", "PYTHONPATH=/opt/packages"]
        registry.publish(lab.laptop.path(STORAGE), "python:1", [registry.busybox_layer(), *layers], Env=env)
        files = {"app/train.py": trainer, "entry.sh": f'#!/bin/sh\nexport {env[1]}\nexec "$@"\n'}
        config = {"Env": env[:1], "WorkingDir": "/app", "Entrypoint": ["/bin/sh", "/entry.sh"]}
        registry.publish(lab.laptop.path(STORAGE), "python:trainer", [registry.busybox_layer(files), *layers], **config)
    return f"{REGISTRY}/python:1"


def link_homes(lab: Lab) -> str:
    """Return a path that leads to the user's home on every machine, so that a job in an image can find ``~/hurry``."""
    for machine in (lab.laptop, *lab.hosts.values()):
        machine.run(f'ln -sfn "$HOME" {HOME_LINK}')
    return HOME_LINK


def containers(lab: Lab) -> list[str]:
    """The containers that an engine or a runner knows on any running host, and the processes of Apptainer's."""
    script = "ls p2p-fleet/data/*/runner/containers; pgrep --list-full -f 'containers[.]init' || true"
    hosts = [host for host in lab.hosts.values() if host.is_on]
    listed = [host.run(script + "; podman ps --all --quiet" * (host.spec.engine == "podman")) for host in hosts]
    return [line for text in listed for line in text.splitlines()]
