"""``join.sh`` on a machine whose PATH has only basic tools, and scripts in place of Pythons and package managers."""

import json
import re
import shutil
import subprocess

import pytest

from p2p.access import join_script
from p2p.api.server.security import OPEN_BODY_BYTES
from p2p.features.pools import join_line
from tests.support.nodes import ROOT
from tests.support.pools.pool_machines import bare_path

# `make_python FOLDER` creates a suitable one.
MAKE = 'make_python() { mkdir -p "$1"; echo "#!/bin/sh" > "$1/python3"; chmod +x "$1/python3"; }'
UV = 'make_python "$UV_PYTHON_INSTALL_DIR/cpython/bin"'
CONDA = '[ "$8" = conda-forge ] && make_python "$5/bin"'
APT = '[ "$1" = update ] || make_python "$HOME/.local/bin"'
PIP = """[ "$2" = pip ] || exit 1; [ "$3" = install ] || exit 0
mkdir -p "$9/bin"; cat "$HOME/bin/new-uv" > "$9/bin/uv"; chmod +x "$9/bin/uv"
"""


def run(home, programs, mode="obtain"):
    folder = bare_path(home / "bin")
    for name, text in {"id": "echo 0", **programs}.items():
        (folder / name).unlink(missing_ok=True)
        (folder / name).write_text(f"#!/bin/sh\n{MAKE}\n{text}\n")
        (folder / name).chmod(0o755)
    script = (ROOT / "p2p/access/join.sh").read_text().replace("/opt/conda", f"{home}/absent")
    env = {"HOME": str(home), "PATH": str(folder), "TMPDIR": str(home)}
    command = [shutil.which("sh"), "-c", script, "sh", mode]
    done = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout.strip()


@pytest.mark.parametrize(
    ("programs", "ending"),
    [
        pytest.param({"python3": "exit 1", "python3.12": "", "uv": UV}, "bin/python3.12", id="installed"),
        pytest.param({"uv": UV}, "cpython/bin/python3", id="uv"),
        pytest.param({"python3": PIP, "new-uv": UV}, "cpython/bin/python3", id="uv from pip"),
        pytest.param({"uv": "exit 1", "conda": CONDA}, "conda/bin/python3", id="conda"),
        pytest.param({"apt-get": APT}, ".local/bin/python3", id="apt"),
    ],
)
def test_python_is_found_or_obtained(tmp_path, programs, ending):
    code, path = run(tmp_path, programs)
    assert code == 0 and path.endswith(ending)


def test_failure_says_what_was_tried_and_leaves_nothing(tmp_path):
    failing = {"uv": "echo no route; exit 2", "mamba": "echo solving; echo no channel; exit 1", "id": "echo 7"}
    assert run(tmp_path, failing, "find") == (1, "no Python 3.11 or newer with venv was found on this machine")
    code, message = run(tmp_path, failing)
    assert code == 1 and "uv python install exited with code 2: no route; mamba create exited with code 1" in message
    assert message.endswith("no channel; the system's packages need root")
    assert not list(tmp_path.glob(".cache/*/*"))


def test_long_report_fits_an_open_request_and_keeps_its_ends(monkeypatch):
    sent = []
    monkeypatch.setattr(join_script.JoinClient, "request", lambda *arguments: sent.append(arguments[-1]))
    noise = '"é\\\n ' * 2_000
    join_script.Reporter("a:1", "none", "key", "n" * 48).failure(f"first {noise} cause", f"{noise} last")
    assert len(sent[0]) <= OPEN_BODY_BYTES and re.fullmatch("first .* cause.* last", json.loads(sent[0])["error"])


def test_line_has_nothing_that_systemd_or_kubernetes_would_expand():
    line = join_line.line("~/my python", join_line.Digests("a", "b", "none"), ["[::1]:1"], token="t", name="n")
    assert not re.search(r"%|\$[${(]|\n", line) and " ~/'my python' " in line
