"""The parts of the join command that run on a pool's machine. tests/cluster/features/pools/test_nodes.py runs the
whole."""

import io
import os
import subprocess
import sys
import threading
import zipfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import pytest
import yaml

from p2p.access.token_delivery import may_fetch
from p2p.deploy.onhost.protocol import OrderError
from p2p.features.pools.machine import install, node_files, release_cache
from p2p.worker.machine import job_environment
from p2p.worker.machine.resources import detect
from tests.support.nodes import ROOT
from tests.support.patience import HUNG

pytestmark = pytest.mark.system


def wheel(version="1", requirement="pytest>=1"):
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        archive.writestr(
            zipfile.ZipInfo(f"p2p_orchestrator-{version}.dist-info/METADATA"), f"Requires-Dist: {requirement}\n"
        )
    return packed.getvalue()


class FakePip:
    def __init__(self):
        self.reused, self.before = [], lambda reuse: None

    def __call__(self, host, release, requirement, extras, reuse, wheelhouse):
        self.reused.append(reuse)
        self.before(reuse)
        (host.releases / release / "bin").mkdir(parents=True)
        for name in (".complete", "bin/python"):
            (host.releases / release / name).touch()


@pytest.fixture
def pip(monkeypatch):
    monkeypatch.setattr(release_cache.installation, "install", fake := FakePip())
    monkeypatch.setattr(release_cache, "_own_packages_only", nullcontext)  # it changes the whole process
    monkeypatch.setattr(release_cache.metadata, "version", lambda name: "9.1")
    return fake


def environment(folder, version="1"):
    return release_cache.environment(wheel(version), [], cache=folder / "cache", fallback=folder)


def installations(folder):
    return [path for path in folder.glob("cache/*/*.*") if path.is_dir()]


def test_installation_needs_only_the_standard_library():
    subprocess.run([sys.executable, "-S", "-c", "import p2p.features.pools.machine.install"], cwd=ROOT, check=True)


def test_concurrent_machines_install_a_release_once(tmp_path, pip):
    with ThreadPoolExecutor(3) as threads:
        assert len(set(threads.map(environment, [tmp_path] * 3))) == 1
    assert pip.reused == [True]


def test_machines_agree_on_one_environment_without_file_locks(tmp_path, pip, monkeypatch):
    monkeypatch.setattr(release_cache, "_locked", lambda path: nullcontext())
    all_installing = threading.Barrier(3)
    pip.before = lambda reuse: all_installing.wait(HUNG)
    with ThreadPoolExecutor(3) as threads:
        (found,) = set(threads.map(environment, [tmp_path] * 3))
    assert (found / ".complete").exists() and len(installations(tmp_path)) == 1


def test_failed_reuse_falls_back_to_a_full_installation_and_a_failure_leaves_nothing(tmp_path, pip):
    def fail(reuse):
        raise OrderError("broken")

    pip.before = fail
    with pytest.raises(OrderError):
        environment(tmp_path)
    assert pip.reused == [True, False] and not installations(tmp_path)


def test_offline_machine_that_lacks_only_the_driver_of_the_hub_reuses_its_packages(tmp_path, pip, capsys):
    def fail_to_download(reuse):
        if not reuse:
            raise OrderError("pip cannot find a dependency")

    pip.before = fail_to_download
    release_cache.environment(wheel(requirement="huggingface-hub>=10"), [], cache=tmp_path, fallback=tmp_path)
    assert pip.reused == [False, True]
    assert "are used instead: pip cannot find" in capsys.readouterr().out


def test_purged_environment_is_installed_again_and_unused_ones_are_deleted(tmp_path, pip):
    (environment(tmp_path) / "bin/python").unlink()
    old, recent = environment(tmp_path), environment(tmp_path, "2")
    assert (old / "bin/python").exists()
    os.utime(old.parent.parent, (0, 0))
    environment(tmp_path, "3")
    assert not old.exists() and recent.exists()


def test_unusable_cache_is_replaced_by_the_nodes_own_folder(tmp_path, pip, capsys):
    (tmp_path / "file").touch()
    found = release_cache.environment(wheel(), [], cache=tmp_path / "file", fallback=tmp_path)
    assert found.is_relative_to(tmp_path / "cache") and "cannot use the cache" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("requirement", "is_met"),
    [("a>=9.1.0", True), ("a<10,>=9", True), ("a>=9.10", False), ("a<9.1", False), ("a~=9.1", False)],
)
def test_installed_package_is_reused_only_within_its_bounds(pip, requirement, is_met):
    assert release_cache._is_installed(requirement) is is_met


@pytest.mark.parametrize(("given", "before"), [({}, ""), ({"LD_LIBRARY_PATH": "/own"}, "/own:")])
def test_node_and_its_jobs_find_the_driver_that_gke_mounts(tmp_path, monkeypatch, given, before):
    monkeypatch.setattr(os, "environ", {"PATH": "/bin", "HOME": "/"})
    monkeypatch.setattr(install, "DRIVER_FOLDERS", {"LD_LIBRARY_PATH": str(tmp_path), "PATH": f"{tmp_path}/absent"})
    install._set_environment(given)
    for env in (os.environ, job_environment.environment(os.environ)):
        assert (env["LD_LIBRARY_PATH"], env["PATH"]) == (f"{before}{tmp_path}", "/bin")


def write(folder, *arguments):
    (folder / "config").mkdir()
    plan = {"node": "n", "cluster_token": None, "certificate": None, "settings": {"work": {}}, "managed": ["peers"]}
    gpus = [{"model": model, "memory_mb": 8, "uuid": f"GPU-{model * 12}"} for model in "abc"]
    plan |= {"resources": {"gpus": gpus}, "options": vars(install.parse_options(arguments))}
    node_files.write(folder, plan)[1].close()
    return yaml.safe_load((folder / "config/cluster.yaml").read_text()), detect(
        folder, folder / "config/resources.yaml"
    )


@pytest.mark.parametrize(("given", "models"), [("", ""), ("none", ""), ("2,0", "ac"), ("GPU-bbbbbbbb", "b")])
def test_node_offers_only_the_given_gpus(tmp_path, given, models):
    reading = write(tmp_path, "--gpus", given)[1].look()
    assert "".join(gpu.model for gpu in reading.gpus) == models and reading.error is None


def test_absent_gpu_is_reported(tmp_path):
    assert "has no GPU 7" in write(tmp_path, "--gpus", "0,7")[1].look().error


def test_node_is_outbound_only_on_a_free_port_and_takes_typed_settings(tmp_path):
    settings, _ = write(tmp_path, "--set", "work.max_jobs=4", "--set", "work.memory_policy=off")
    assert settings["work"] == {"max_jobs": 4, "memory_policy": "off"}
    assert (settings["advertise"], settings["host"]) == ("none", "127.0.0.1") and settings["port"]


def test_machine_cannot_change_a_setting_of_its_pool(tmp_path):
    with pytest.raises(OrderError, match="the pool decides"):
        write(tmp_path, "--set", "peers=a:1")


@pytest.mark.parametrize(("name", "allowed"), [("pool rented", False), ("pool-host", True)])
def test_certificate_of_a_pool_cannot_fetch_a_rotated_token(name, allowed):
    assert may_fetch("any", {"subject": ((("commonName", name),),)}, {}) is allowed
