"""A package index on loopback that counts its downloads, and tiny packages for it."""

from __future__ import annotations

import base64
import importlib.metadata
import io
import re
import tarfile
import zipfile
from collections import Counter
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any, Self


class Index(ThreadingHTTPServer):
    """Serves the packages in `folder` at `url` (PEP 503). Like PyPI it also serves each wheel's metadata, because uv
    otherwise reads a wheel twice. With a `login` (``USER:PASSWORD``), it rejects requests that lack it."""

    def __init__(self, folder: Path, host: str = "127.0.0.1", *, login: str = "") -> None:
        self.asked = Counter[str]()
        self.authorization = login and f"Basic {base64.b64encode(login.encode()).decode()}"
        for file in [*folder.glob("*.whl"), *folder.glob("*.tar.gz")]:
            page = folder / "simple" / re.sub(r"[_.]+", "-", file.name.partition("-")[0]).lower() / "index.html"
            page.parent.mkdir(parents=True, exist_ok=True)
            mark = ' data-core-metadata="true"' if file.suffix == ".whl" else ""
            with page.open("a") as links:
                links.write(f'<a{mark} href="../../{file.name.replace("+", "%2B")}">{file.name}</a>\n')
            if mark:
                with zipfile.ZipFile(file) as wheel:
                    name = next(
                        member for member in wheel.namelist() if re.fullmatch(r"[^/]+\.dist-info/METADATA", member)
                    )
                    Path(f"{file}.metadata").write_bytes(wheel.read(name))
        super().__init__((host, 0), partial(_Handler, directory=str(folder)))
        self.base = f"http://{host}:{self.server_port}"
        self.url = f"{self.base}/simple"
        self._thread = Thread(target=self.serve_forever, args=(0.05,))

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self._thread.join()
        self.server_close()

    def downloads(self) -> dict[str, int]:
        """How often each package file was requested."""
        return {path[1:]: count for path, count in self.asked.items() if path.endswith((".whl", ".tar.gz"))}


class _Handler(SimpleHTTPRequestHandler):
    def do_GET(self) -> None:
        self.server.asked[self.path] += 1  # type: ignore[attr-defined]
        super().do_GET()

    def send_head(self) -> Any:
        if (expected := self.server.authorization) and self.headers["Authorization"] != expected:  # type: ignore[attr-defined]
            return self.send_error(401)
        return super().send_head()

    def log_message(self, format: str, *args: Any) -> None: ...


def make_wheel(
    folder: Path, name: str, *, needs: str = "", version: str = "1.0", code: str = "", python: str = ""
) -> None:
    """Writes a wheel with the module `name`, and a program of that name which prints the path of its Python. Its
    metadata has the name of `folder` as its summary, which shows where an installed copy came from."""
    about = f"{name}-{version}.dist-info"
    more = f"Summary: {folder.name}\n" + (f"Requires-Dist: {needs}\n" if needs else "")
    more += f"Requires-Python: {python}\n" if python else ""
    files = {
        f"{name}.py": f"import sys\nNAME = {name!r}\ndef main(): print(sys.prefix)\n{code}",
        f"{about}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{more}",
        f"{about}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{about}/entry_points.txt": f"[console_scripts]\n{name} = {name}:main\n",
    }
    files[f"{about}/RECORD"] = "".join(f"{path},,\n" for path in (*files, f"{about}/RECORD"))
    with zipfile.ZipFile(folder / f"{name}-{version}-py3-none-any.whl", "w") as wheel:
        for path, text in files.items():
            wheel.writestr(path, text)


_BACKEND = """
import os, zipfile
def build_wheel(folder, config_settings=None, metadata_directory=None):
    with zipfile.ZipFile(f"{folder}/flavoured-1.0-py3-none-any.whl", "w") as wheel:
        wheel.writestr("flavoured.py", f"FLAVOUR = {os.environ.get('FLAVOUR')!r}")
        wheel.writestr("kernels.py", f"print({os.environ.get('CUDA_VISIBLE_DEVICES')!r})")
        wheel.write("PKG-INFO", "flavoured-1.0.dist-info/METADATA")
        wheel.writestr("flavoured-1.0.dist-info/WHEEL", "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\n")
        wheel.writestr("flavoured-1.0.dist-info/RECORD", "")
    return "flavoured-1.0-py3-none-any.whl"
"""


def make_pip_wheel(folder: Path) -> str:
    """Packs the tests' own pip, and returns the folder. Where no index has pip, a job gets the one that its Python
    bundles, and Debian 12's is too old for options on a requirement's line."""
    pip = importlib.metadata.distribution("pip")
    with zipfile.ZipFile(folder / f"pip-{pip.version}-py3-none-any.whl", "w") as wheel:
        for file in pip.files or ():
            if ".." not in file.parts and file.suffix != ".pyc":
                wheel.write(file.locate(), file)
    return str(folder)


def make_source_package(folder: Path) -> None:
    """Writes the package `flavoured`, whose build copies the variable FLAVOUR into its module. Its module
    `kernels` prints the GPUs that the build saw."""
    files = {
        "PKG-INFO": "Metadata-Version: 2.2\nName: flavoured\nVersion: 1.0\n",
        "pyproject.toml": '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n',
        "backend.py": _BACKEND,
    }
    with tarfile.open(folder / "flavoured-1.0.tar.gz", "w:gz") as archive:
        for path, text in files.items():
            member = tarfile.TarInfo(f"flavoured-1.0/{path}")
            member.size, member.mtime = len(text), 1_700_000_000
            archive.addfile(member, io.BytesIO(text.encode()))
