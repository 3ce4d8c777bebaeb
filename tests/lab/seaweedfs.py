"""A real S3-compatible server on loopback: SeaweedFS from conda-forge."""

from __future__ import annotations

import http.client
import json
import socket
import subprocess
import sys
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path

from tests.lab import packages
from tests.support.nodes import wait_until
from tests.support.patience import HUNG
from tests.support.ports import free_port

BUCKET, KEY, SECRET = "archive", "test-key", "test-secret"


class SeaweedFS:
    """`environment` has the endpoint and credentials for a client, so that it queries no metadata service."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._process: subprocess.Popen[bytes] | None = None
        servers = ("master", "volume", "filer", "s3")
        self._ports = {f"{server}.port{kind}": free_port() for server in servers for kind in ("", ".grpc")}
        self.environment = {
            "AWS_ACCESS_KEY_ID": KEY,
            "AWS_SECRET_ACCESS_KEY": SECRET,
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{self._ports['s3.port']}",
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_MAX_ATTEMPTS": "1",
            "PYTHONPATH": str(packages.s3_driver()),
        }
        credentials = [{"accessKey": KEY, "secretKey": SECRET}]
        identity = {"name": "test", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List"]}
        (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))

    def start(self) -> None:
        command = [
            *(str(packages.seaweedfs()), "server", f"-dir={self._folder}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"),
            *("-s3", f"-s3.config={self._folder}/s3.json", "-s3.port.iceberg=0", "-master.telemetry=false"),
            *("-master.volumeSizeLimitMB=64", "-volume.max=100", "-volume.minFreeSpace=0"),
            *(f"-{name}={port}" for name, port in self._ports.items()),
        ]
        with (self._folder / "log").open("ab") as log:
            self._process = subprocess.Popen(command, cwd=self._folder, stdout=log, stderr=log)
        wait_until(self._listens)
        probe = f"s3.makedirs('{BUCKET}', exist_ok=True); s3.pipe_file('{BUCKET}/probe', b'1')"
        wait_until(lambda: self._python(probe).returncode == 0)

    def _listens(self) -> bool:
        assert self._process is not None
        assert self._process.poll() is None, (self._folder / "log").read_text()[-2_000:]
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self._ports["s3.port"])) == 0

    def stop(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()
        for port in self._ports.values():
            for path in Path("/tmp").glob(f"seaweedfs-*-{port}.sock"):
                path.unlink(missing_ok=True)

    def create(self, keys: Iterable[str]) -> None:
        """Create small objects through the filer's own API, which is much cheaper than through S3."""
        with closing(http.client.HTTPConnection("127.0.0.1", self._ports["filer.port"], timeout=HUNG)) as filer:
            for key in keys:
                filer.request("PUT", f"/buckets/{BUCKET}/{key}", b"1")
                response = filer.getresponse()
                body = response.read()
                assert response.status < 300, body

    def run(self, code: str) -> str:
        """Run Python code in which `s3` is an s3fs client, and return its output."""
        done = self._python(code)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def _python(self, code: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-c", f"import s3fs; s3 = s3fs.S3FileSystem(); {code}"]
        return subprocess.run(command, env=self.environment, capture_output=True, text=True)
