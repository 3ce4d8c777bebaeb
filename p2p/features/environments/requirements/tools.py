"""Runs uv and pip for a plan. Blocks.

Both get the file's lines in one generated file, and all settings as variables, since command lines are public.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from p2p.features.environments.requirements.plan import BINARY, SWITCHES, RequirementsPlan, load
from p2p.system.packages import pip_config, uv_config
from p2p.system.packages.requirement_files import INCLUDES, UNKNOWN, RequirementLine

VENV = ".venv"
KEPT_BYTES = 1 << 16  # of the end of a tool's output
UV_TIMEOUT_SECONDS = 30  # its default
_BUNDLED_PIP = (
    "import ensurepip, glob, sysconfig; "
    "folders = ensurepip.__path__[0] + '/_bundled', sysconfig.get_config_var('WHEEL_PKG_DIR') or '/none'; "
    "print(max(wheel for folder in folders for wheel in glob.glob(folder + '/pip-*.whl')))"
)


class ToolResult(NamedTuple):
    code: int
    output: str


class Tools:
    """Create at the top of the job's folder. `scratch` is outside it."""

    def __init__(self, plan: RequirementsPlan, env: Mapping[str, str], scratch: Path) -> None:
        self._plan, self._env, self._scratch = plan, env, scratch
        self.venv = Path(VENV).absolute()
        self._python = str(self.venv / "bin/python")

    @property
    def python_version(self) -> str:
        found = re.search(r"^version_info = (\S+)", load(str(self.venv / "pyvenv.cfg")), re.MULTILINE)
        return found[1] if found else ""

    def create(self) -> ToolResult:
        """The ``.python-version`` that counts is the nearest to the file, as with pyenv."""
        env = {name: value for name, value in self._env.items() if name != "UV_NO_CONFIG"}
        command = ["uv", "venv", "--quiet", "--allow-existing", f"--project={Path(self._plan.file).absolute().parent}"]
        return _run([*command, str(self.venv)], env, ".")

    def install_with_uv(self) -> ToolResult:
        return self.uv("install", *self.switches(), *self.files(self._plan.lines), is_shown=True)

    def install_with_pip(self) -> ToolResult:
        """pip's cache would keep wheels that were built with other variables."""
        settings = self._plan.settings | {"config-file": os.devnull, "no-input": "1", "disable-pip-version-check": "1"}
        if self._plan.uv_index is not None and (url := settings["index-url"]).startswith("http:"):
            host = pip_config.shown([url]).removeprefix("http://")
            settings["trusted-host"] = f"{settings.get('trusted-host', '')} {host}"  # uv needs no such setting
        # pip would count the packages in PYTHONPATH as installed.
        env = {name: value for name, value in self._env.items() if not name.startswith(("PIP_", "PYTHONPATH"))}
        env |= {f"PIP_{name.upper().replace('-', '_')}": value for name, value in settings.items()}
        env |= {"VIRTUAL_ENV": str(self.venv), "PATH": f"{self.venv}/bin{os.pathsep}{env['PATH']}"}
        command = [self._python, f"{self.venv}/bin/pip", "install", "--no-cache-dir", "--no-compile"]
        return _run([*command, "--progress-bar=off", *self.files(self._plan.lines)], env, self._plan.folder)

    def seed(self, *, needs_pip: bool = False) -> bool:
        """Adds what ``python -m venv`` would, as far as the sources have it. Returns whether there is a pip.

        Without one, a job's ``pip install`` would go to another Python. Later setuptools lack ``pkg_resources``."""
        is_old = re.match(r"3\.(\d|10|11)\b", self.python_version)
        wanted = {"pip": "pip"} | ({"setuptools": "setuptools<80"} if is_old else {})
        missing = [text for name, text in wanted.items() if not any(self.venv.glob(f"lib/*/site-packages/{name}-*"))]
        no_index = ["--no-index"] * ("--no-index" in self.switches())
        if missing and self.uv("install", *no_index, *missing, UV_HTTP_RETRIES="0").code and len(missing) > 1:
            for package in missing:
                self.uv("install", *no_index, package, UV_HTTP_RETRIES="0")
        if needs_pip and not (self.venv / "bin/pip").exists():
            bundled = _run([self._python, "-I", "-c", _BUNDLED_PIP], self._env, ".", is_shown=False)
            if not bundled.code:
                self.uv("install", "--no-index", bundled.output.strip())
        return (self.venv / "bin/pip").exists()

    def uv(self, command: str, *arguments: str, is_shown: bool = False, **more: str) -> ToolResult:
        """Runs ``uv pip COMMAND``."""
        words = ["uv", "pip", command, "--python", os.path.relpath(self.venv, self._plan.folder or "."), *arguments]
        return _run(words, self._uv_variables() | more, self._plan.folder, is_shown=is_shown)

    def switches(self) -> list[str]:
        return [switch for name, switch in SWITCHES.items() if pip_config.is_on(self._plan.settings.get(name))]

    def files(self, lines: Sequence[RequirementLine], more: Iterable[str] = ()) -> list[str]:
        """Writes the lines, and returns the options that name their files. The last is ``-r``."""
        binary = [f"--{name} {value}" for name in BINARY for value in self._plan.listed(name)]
        kept = [line for line in lines if line.option in ("", UNKNOWN, *BINARY) or _is_remote_file(line)]
        texts = [(f"--{line.option} {line.value}" if line.option in BINARY else line.text, line) for line in kept]
        files = {
            "-c": [text for text, line in texts if line.is_constraint],
            "-r": [*binary, *(text for text, line in texts if not line.is_constraint), *more],
        }
        options = []
        for option, name in (("-c", "constraints.txt"), ("-r", "requirements.txt")):
            if files[option] or option == "-r":
                (self._scratch / name).write_bytes(os.fsencode("\n".join(files[option])))
                options += [option, str(self._scratch / name)]
        return options

    def _uv_variables(self) -> dict[str, str]:
        plan, settings, env = self._plan, self._plan.settings, dict(self._env)
        if "index-url" in settings and (plan.uv_index is None or plan.uv_index.place):
            env = {name: value for name, value in env.items() if name not in uv_config.INDEX_VARIABLES}
            env |= {} if plan.uv_index else {"UV_DEFAULT_INDEX": settings["index-url"]}
        lists = {
            # Of equal versions, pip takes the one in the last index, and uv the one in the first.
            "UV_EXTRA_INDEX_URL": (" ", plan.listed("extra-index-url")[::-1]),
            "UV_FIND_LINKS": (",", plan.listed("find-links")),
            "UV_INSECURE_HOST": (" ", plan.listed("trusted-host")),
        }
        for name, (separator, values) in lists.items():
            env |= {name: separator.join(filter(None, [env.get(name), *values]))} if values else {}
        if proxy := settings.get("proxy"):
            env |= dict.fromkeys(("HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy"), proxy)
        seconds = settings.get("timeout", "").partition(".")[0]
        defaults = {
            # pip takes the best version of all indexes, and files with --extra-index-url rely on that.
            "UV_INDEX_STRATEGY": None if "index-strategy" in plan.needs_uv else "unsafe-best-match",
            "SSL_CERT_FILE": settings.get("cert"),
            "SSL_CLIENT_CERT": settings.get("client-cert"),
            "UV_HTTP_RETRIES": settings.get("retries"),
            "UV_HTTP_TIMEOUT": seconds if seconds.isdecimal() and int(seconds) > UV_TIMEOUT_SECONDS else None,
            "UV_KEYRING_PROVIDER": "subprocess" if settings.get("keyring-provider") == "subprocess" else None,
        }
        return env | {name: value for name, value in defaults.items() if value and not env.get(name)}


def _is_remote_file(line: RequirementLine) -> bool:
    return line.option in INCLUDES and line.path is None


def _run(command: Sequence[str], env: Mapping[str, str], folder: str, *, is_shown: bool = True) -> ToolResult:
    output, cwd = b"", Path(folder).absolute()
    with subprocess.Popen(
        command, env={**env, "PWD": str(cwd)}, cwd=cwd, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    ) as process:
        assert process.stdout is not None
        while chunk := os.read(process.stdout.fileno(), KEPT_BYTES):
            output = (output + chunk)[-KEPT_BYTES:]
            if is_shown:
                sys.stderr.buffer.write(chunk)
                sys.stderr.buffer.flush()
    code = process.returncode
    return ToolResult(code if code >= 0 else 128 - code, output.decode(errors="replace"))
