"""The real wheel, installed beside another package whose modules have the same names as ours."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import sysconfig
import zipfile
from collections.abc import Iterator
from io import BytesIO
from pathlib import Path

import pytest

from p2p.deploy import package, wheels
from p2p.startup.code_digest import code_digest
from tests.support.cli import environment
from tests.support.nodes import ROOT, wait_until
from tests.support.platforms.checkout import end
from tests.support.ports import free_port

UV = shutil.which("uv", path=f"{Path(sys.executable).parent}:{os.environ['PATH']}")
pytestmark = pytest.mark.skipif(UV is None, reason="needs uv, which scripts/setup brings where it can")
NAMES = ("app.py", "config/__init__.py", "config/settings.py", "examples/__init__.py")
THEIRS = dict.fromkeys(NAMES, "WHOSE = 'theirs'\n")
PROGRAM = """
import json, os, sys
import app, config.settings
print(json.dumps([app.WHOSE, config.WHOSE, config.settings.WHOSE, __spec__.name, sys.prefix, sys.path, os.getcwd()]))
"""
# The documented imports work, and the old names refer to the same modules.
DOCUMENTED = """
import app.coordination.work_queue, config.settings, coordination.work_queue, p2p.loops, scripts.p2p.loops
assert app.coordination.work_queue is coordination.work_queue and scripts.p2p.loops is p2p.loops
"""


class Environment:
    """A virtual environment, and a `project` directory with folders named like our packages."""

    def __init__(self, folder: Path) -> None:
        self.project = folder / "project"
        for name in ("app", "config", "scripts"):
            (self.project / name).mkdir(parents=True)
        (self.project / "scripts/train.py").write_text(PROGRAM)
        subprocess.run([str(UV), "venv", "--quiet", "--python", sys.executable, folder / "venv"], check=True)
        self.bin = folder / "venv/bin"
        (self.packages,) = (folder / "venv/lib").glob("python*/site-packages")
        (self.packages / "lent.pth").write_text(sysconfig.get_path("purelib"))  # our dependencies

    def uv(self, order: str, what: object) -> None:
        options = ["--no-deps", "--no-index"] if order == "install" else []
        uv = [str(UV), "pip", order, "--quiet", "--python", self.bin / "python", *options]
        subprocess.run([*uv, str(what)], check=True)

    def run(self, *command: str) -> str:
        env = environment(PATH=f"{self.bin}:/usr/bin:/bin", VIRTUAL_ENV=str(self.bin.parent), PYTHONPATH="")
        done = subprocess.run(
            [self.bin / command[0], *command[1:]], cwd=self.project, env=env, capture_output=True, text=True
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def files(self) -> dict[str, str]:
        """The installed source files, without bytecode."""
        found = (path for path in self.packages.rglob("*") if path.suffix in (".py", ".pth"))
        return {str(path.relative_to(self.packages)): path.read_text() for path in found}


def build_wheel(folder: Path, package_name: str, modules: dict[str, str]) -> Path:
    info = f"{package_name}-1.dist-info"
    files = modules | {
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {package_name}\nVersion: 1\n",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nGenerator: a test\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    files[f"{info}/RECORD"] = "".join(f"{name},,\n" for name in (*files, f"{info}/RECORD"))
    with zipfile.ZipFile(folder / f"{package_name}-1-py3-none-any.whl", "w") as wheel:
        for name, text in files.items():
            wheel.writestr(name, text)
    return Path(str(wheel.filename))


@pytest.fixture(scope="module")
def theirs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A third-party wheel with the same generic top-level names."""
    return build_wheel(tmp_path_factory.mktemp("wheel"), "somebodys", THEIRS)


@pytest.fixture(scope="module")
def ours() -> Path:
    """What `p2pctl fleet` sends to its hosts."""
    return package.find(None).wheel()


@pytest.fixture
def place(tmp_path: Path) -> Environment:
    return Environment(tmp_path)


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory, ours: Path, theirs: Path) -> Iterator[tuple[Environment, str]]:
    """An environment with their wheel and then ours, and the address of a node that runs in it."""
    folder, port = tmp_path_factory.mktemp("running"), str(free_port())
    place = Environment(folder)
    place.uv("install", theirs)
    place.uv("install", ours)
    try:
        place.run("p2pctl", "node", "start", "--no-populate", "--port", port)
        yield place, f"localhost:{port}"
        place.run("p2pctl", "node", "stop", "--port", port)
    finally:
        wait_until(lambda: not end(folder))


def test_wheel_has_all_source_files_in_its_own_package(ours: Path) -> None:
    files = [name for name in zipfile.ZipFile(ours).namelist() if ".dist-info/" not in name]
    folder = "p2porchestrator/"
    found = {name.removeprefix(folder) for name in files if name.startswith(folder)}
    assert {name for name in files if not name.startswith(folder)} == {"p2p_orchestrator.pth", "hydra_plugins/p2p.py"}
    wanted = set(wheels.sources(ROOT)) - {"pyproject.toml", "README.md", "LICENSE"}
    for_a_checkout = {name for name in wanted if name.startswith("scripts/") and not name.endswith(".py")}
    assert found == wanted - for_a_checkout - {"p2p/installed.py", "p2p/installed.pth"} | {"__init__.py"}


def test_conflicting_package_is_installed_after_ours(place: Environment, ours: Path, theirs: Path) -> None:
    before = place.files()
    place.uv("install", ours)
    place.run("python", "-c", DOCUMENTED)
    digest = "from p2p.startup.code_digest import code_digest; print(code_digest())"
    assert place.run("python", "-c", digest).strip() == code_digest(), "a checkout and its wheel have the same digest"
    older = place.project / "older/scripts"  # as `p2pctl fleet` leaves it with `reuse_packages`
    older.mkdir(parents=True)
    (older / "__init__.py").write_text("raise SystemExit('an older release')")
    (reused := place.packages / "p2p_reused_packages.pth").write_text(str(older.parent))
    assert "--node-id" in place.run("python", "-P", "-m", "scripts.p2p_orchestrator", "--help")
    reused.unlink()
    place.uv("install", theirs)
    assert json.loads(place.run("python", "-m", "scripts.train"))[:3] == ["theirs"] * 3
    assert "Usage: p2pctl" in place.run("p2pctl", "node", "--help")
    place.uv("uninstall", "p2p-orchestrator")
    assert place.files() == before | THEIRS
    assert not list(place.packages.glob("*p2p*"))


def test_conflicting_package_is_installed_before_ours(running: tuple[Environment, str]) -> None:
    """A node and its jobs work, and a job prints the same as in the user's shell."""
    place, address = running
    assert place.files().items() >= THEIRS.items()
    p2pctl = ("p2pctl", "--url", address)
    told = place.run("python", "-m", "scripts.train")
    assert json.loads(told)[:4] == ["theirs", "theirs", "theirs", "scripts.train"]
    assert place.run(*p2pctl, "submit", "--wait", "--", "python", "-m", "scripts.train") == told
    tools = "p2pctl --help && p2p-python -m examples.learner.fleet --help"
    said = place.run(*p2pctl, "submit", "--wait", "--", "sh", "-c", tools)
    assert "Usage: p2pctl" in said and "tournament" in said


@pytest.mark.campaign("variants")
def test_installed_package_ships_itself(place: Environment, ours: Path, tmp_path: Path) -> None:
    """The rebuilt wheel is the same release as the original, and a host can install it."""
    program = "from p2p.deploy.package import find; import shutil; p = find(None); shutil.copy(p.wheel(), '.')"
    place.uv("install", ours)
    (place.packages / "p2porchestrator/config/token").write_text("a secret")
    release = place.run("python", "-c", f"{program}; print(p.release)").strip()
    assert release == package.of_wheel(ours).release
    (tmp_path / "host").mkdir()
    host = Environment(tmp_path / "host")
    host.uv("install", place.project / ours.name)
    assert host.files() == place.files()
    assert "Usage: p2pctl" in host.run("p2pctl", "--help")


def test_jobs_cannot_install_into_the_environment_of_their_node(
    running: tuple[Environment, str], tmp_path: Path
) -> None:
    """The node runs in its user's activated environment, which is therefore first on the PATH of its jobs."""
    (place, address), modules = running, {"extra.py": ""}
    (place.bin / "pip").write_text(f"#!{place.bin}/python\nimport runpy; runpy.run_module('pip', run_name='__main__')")
    (place.bin / "pip").chmod(0o755)
    before = place.files()
    submit = ("p2pctl", "--url", address, "submit", "--wait", "--max-attempts", "1", "--working-dir", ".")
    install = f"install -q --no-index {build_wheel(tmp_path, 'extra', modules)}"
    installers = ("pip", "uv pip", "python -m pip", "python -I -mpip", f"UV_PYTHON={place.bin}/python uv -q pip")
    accidents = [f"{installer} {install} 2>&1; " for installer in installers]
    own = f"uv venv -q && uv pip {install} && uv pip {install} --target lib && ls lib/extra.py .venv/lib/*/*/extra.py"
    setup = f"({''.join(accidents[:3])}) > said; true"
    said = place.run(*submit, "--setup", setup, "--", "sh", "-c", f"cat said; {''.join(accidents)} {own}")
    assert said.count("would change the Python environment that the node runs in") == 8, said
    assert said.count("/extra.py\n") == 2, said
    assert place.files() == before
    place.run(*submit, "--", "sh", "-c", f"env -u P2P_NODE_PREFIX uv pip {install}")
    assert place.files() == before | modules


@pytest.mark.campaign("variants")
def test_wheel_of_the_running_code_has_the_files_of_the_built_wheel_and_rebuilds_itself_when_installed(ours, tmp_path):
    def contents(wheel):
        with zipfile.ZipFile(wheel) as archive:
            return {name: archive.read(name) for name in archive.namelist() if ".dist-info/" not in name}

    wheel = wheels.running().content
    assert contents(BytesIO(wheel)) == contents(ours)
    zipfile.ZipFile(BytesIO(wheel)).extractall(tmp_path)
    paths = [str(tmp_path / "p2porchestrator"), str(tmp_path)]
    program = f"import sys; sys.path[:0] = {paths}; from p2p.deploy import wheels as w; "
    program += f"assert str(w.ROOT) == {paths[0]!r}; sys.stdout.buffer.write(w.running().content)"
    assert subprocess.run([sys.executable, "-I", "-c", program], capture_output=True, check=True).stdout == wheel
