"""The indexes from which the layouts are installed."""

from __future__ import annotations

import os
import sys

import pytest

from tests.support.servers.package_index import Index, make_source_package, make_wheel
from tests.unit.p2p.features.environments.layouts.channels import make_channel
from tests.unit.p2p.features.environments.layouts.comparison import PASSWORD, USER, Comparison

# A build backend for projects with a [project] table, whose code is in src. See `comparison.BUILD_SYSTEM`.
_BACKEND = """
import os, tomllib, zipfile
def build_wheel(folder, config_settings=None, metadata_directory=None, editable=False):
    with open("pyproject.toml", "rb") as file:
        project = tomllib.load(file)["project"]
    stem = project["name"].replace("-", "_") + "-" + project["version"]
    lines = ["Metadata-Version: 2.1", "Name: " + project["name"], "Version: " + project["version"]]
    lines += ["Requires-Dist: " + dependency for dependency in project.get("dependencies", ())]
    for extra, needs in project.get("optional-dependencies", {}).items():
        lines += ["Provides-Extra: " + extra, *(f"Requires-Dist: {need}; extra == '{extra}'" for need in needs)]
    with zipfile.ZipFile(f"{folder}/{stem}-py3-none-any.whl", "w") as wheel:
        if editable:
            wheel.writestr(stem + ".pth", os.path.abspath("src"))
        wheel.writestr(stem + ".dist-info/METADATA", "\\n".join(lines) + "\\n")
        wheel.writestr(stem + ".dist-info/WHEEL", "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any\\n")
        wheel.writestr(stem + ".dist-info/RECORD", "".join(f"{name},,\\n" for name in wheel.namelist()))
    return stem + "-py3-none-any.whl"
def build_editable(folder, config_settings=None, metadata_directory=None):
    return build_wheel(folder, editable=True)
"""


@pytest.fixture(scope="module")
def indexes(tmp_path_factory):
    """The public and the private index."""
    top = tmp_path_factory.mktemp("indexes")
    (public := top / "public").mkdir()
    (private := top / "private").mkdir()
    for version in ("1.0", "2.0"):
        for name in ("tiny", "other", "plots", "checks"):
            make_wheel(public, name, version=version)
        make_wheel(public, "model", version=version, needs="tiny")
    make_wheel(public, "tiny_build", code=_BACKEND)
    make_wheel(public, "inhouse", version="9.0")  # an outsider's package with the name of a private one
    make_wheel(public, "plots", version="3.0rc1")
    make_wheel(public, "capped")
    make_wheel(public, "capped", version="2.0", python="<3.1")
    make_wheel(public, "jit", version="0.1", needs="tiny")  # as with numba, only the old versions lack a limit
    make_wheel(public, "jit", needs="tiny<2")
    make_wheel(public, "clusters", needs="jit")
    make_wheel(public, "flavoured", version="0.5")
    make_source_package(public)
    make_wheel(private, "inhouse")
    make_wheel(private, "model", version="2.0+cu121", needs="tiny")
    with Index(public) as first, Index(private, login=f"{USER}:{PASSWORD}") as second:
        yield first, second


@pytest.fixture(scope="module")
def channel(tmp_path_factory):
    """The URL of the conda channel lab. The channel empty is beside it."""
    make_channel((top := tmp_path_factory.mktemp("channels")) / "empty")
    return make_channel(top / "lab", "solver 1.0 h1_0", "solver 2.0 h1_0", "mesh 1.0 h1_0 solver")


@pytest.fixture
def comparison(node, indexes, tmp_path, monkeypatch):
    public, private = indexes
    for name in ("PIP_FIND_LINKS", "PIP_EXTRA_INDEX_URL", "UV_CACHE_DIR"):
        monkeypatch.delenv(name, raising=False)
    for name in ("PIP_INDEX_URL", "UV_DEFAULT_INDEX"):
        monkeypatch.setenv(name, public.url)
    # uv starts each of pyenv's shims when it looks for a Python, which takes seconds.
    folders = [folder for folder in os.environ["PATH"].split(os.pathsep) if not folder.endswith("/shims")]
    monkeypatch.setenv("PATH", os.pathsep.join([f"{sys.base_prefix}/bin", *folders]))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))  # without this machine's other indexes
    node.restart()
    login = private.url.replace("//", f"//{USER}:{PASSWORD}@")
    return Comparison(node, tmp_path / "project", {"@PUBLIC@": public.url, "@PRIVATE@": private.url, "@LOGIN@": login})
