from __future__ import annotations

import base64
import shutil
from collections.abc import Iterator

import pytest

from tests.cluster import netns
from tests.kubernetes.control_plane import ControlPlane, control_plane
from tests.kubernetes.kubelet import Kubelet, running_kubelet
from tests.lab import packages
from tests.support.nodes import ROOT, wait_until
from tests.support.platforms.programs import lack


@pytest.fixture(scope="module")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    if why := netns.why_not():
        lack(why)
    if shutil.which("micromamba") is None:
        lack("micromamba is not on PATH; it installs Kubernetes from conda-forge")
    folder = tmp_path_factory.mktemp("kubernetes")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", str(packages.kubernetes()), prepend=":")
        patch.setenv("KUBECACHEDIR", str(folder / "cache"))
        with control_plane(folder) as started:
            patch.setenv("KUBECONFIG", str(started.kubeconfig))  # never the developer's own
            yield started


@pytest.fixture(scope="module")
def kubelet(plane: ControlPlane, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kubelet]:
    with running_kubelet(plane, tmp_path_factory.mktemp("kubelet")) as started:
        yield started


@pytest.fixture(scope="module")
def pool_kubeconfig(plane: ControlPlane) -> str:
    """A kubeconfig with only the permissions of pool.yaml."""
    plane.kubectl("apply", "--filename", ROOT / "config/kubernetes/pool.yaml")
    wait_until(lambda: "default" in plane.objects("p2p-pool", "serviceaccounts"))
    data = wait_until(lambda: plane.objects("p2p-pool", "secrets")["p2p-pool"].get("data"))
    return plane.kubeconfig_with(base64.b64decode(data["token"]).decode())
