"""The programs that the recipes of examples/pools call, connected to `cloud_services`. The account is a JSON file.

A real program runs in a network namespace whose only interface is loopback, where the service listens. The stand-ins
for ``sky`` and ``vastai`` need no installation. They accept only the options that the recipes use.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import threading
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

from tests.support.servers import cloud_services
from tests.support.servers.cloud_services import KEY, Account, Request, ServiceError

PORT = 8000  # free, because the namespace is new
URL = f"http://127.0.0.1:{PORT}"
SECRETS = {"VAST_API_KEY": KEY, "RUNPOD_API_KEY": KEY, "SKYPILOT_API_SERVER_ENDPOINT": URL}
ISOLATED = ["unshare", "--map-root-user", "--net"]
_PROGRAMS = {"skypilot": "sky", "vast": "vastai", "runpod": "curl"}
_SERVICE_URLS = re.compile(r"https://(api\.runpod\.io|console\.vast\.ai)")
_OFFLINE = dict.fromkeys(
    ("VASTAI_NO_UPDATE_CHECK", "SKYPILOT_DISABLE_USAGE_COLLECTION", "SKYPILOT_DISABLE_LOCAL_API_SERVER"), "1"
) | {"AWS_EC2_METADATA_DISABLED": "true", "NO_GCE_CHECK": "True", "VAST_URL": URL}


def install(folder: Path, service: str, real: str | Path | None = None, *, name: str = "") -> None:
    """Creates the service's program in a folder, which must then be the first in the PATH. It runs `real`, if given."""
    if not (folder / "account.json").exists():
        save(folder, Account())
    root = str(Path(__file__).parents[3])
    start = f"import sys; sys.path.insert(0, {root!r}); import {__name__} as m; m.main(*sys.argv[1:])"
    flags = "-Ic" if real and service == "skypilot" else "-ISc"  # only that service needs a package
    words = [*(ISOLATED if real else ()), sys.executable, flags, start, str(folder), service, str(real or "")]
    program = folder / (name or _PROGRAMS[service])
    program.write_text(f'#!/bin/sh\nexec {shlex.join(words)} "$@"\n')
    program.chmod(0o755)


def load(folder: Path) -> Account:
    return Account(**json.loads((folder / "account.json").read_text()))


def save(folder: Path, account: Account) -> None:
    (folder / "account.json").write_text(json.dumps(vars(account)))


def main(folder: str, service: str, real: str, *words: str) -> None:
    account = load(Path(folder))
    account.command_lines.append([*words])
    try:
        if real:
            sys.exit(_run_real(account, service, [real, *words], folder))
        {"skypilot": _sky, "vast": _vastai}[service](account, *words)
    finally:
        save(Path(folder), account)


def _run_real(account: Account, service: str, argv: list[str], home: str) -> int:
    """The program gets none of the user's credentials or proxies."""
    from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

    class Handler(BaseHTTPRequestHandler):
        def respond(self) -> None:
            url, key = urlsplit(self.path), self.headers.get("Authorization", "").removeprefix("Bearer ")
            sent = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "null")
            request = Request(self.command, url.path, dict(parse_qsl(url.query)), sent, key)
            status, text = _respond(account, service, request)
            self.send_response(status)
            self.send_header("Content-Length", str(len(text)))
            self.send_header("Content-Type", "application/json")
            if service == "skypilot":
                self.send_header("X-SkyPilot-Request-ID", str(len(account.results)))
                self.send_header("X-SkyPilot-API-Version", "69")
                self.send_header("X-SkyPilot-Version", "0.14.3")
            self.end_headers()
            self.wfile.write(text.encode())

        do_GET = do_POST = do_PUT = do_DELETE = respond

        def log_message(self, *_: object) -> None:
            pass

    subprocess.run([shutil.which("ip", path=f"{os.defpath}:/usr/sbin:/sbin"), "link", "set", "lo", "up"], check=True)
    threading.Thread(target=ThreadingHTTPServer(("127.0.0.1", PORT), Handler).serve_forever, daemon=True).start()
    kept = ("PATH", "P2P_", "RUNPOD_", "CONTAINER_", *SECRETS)
    env = {name: value for name, value in os.environ.items() if name.startswith(kept)} | _OFFLINE | {"HOME": home}
    return subprocess.run([at_mock(word) for word in argv], env=env, cwd=home).returncode


def at_mock(text: str) -> str:
    return _SERVICE_URLS.sub(URL, text)


def _respond(account: Account, service: str, request: Request) -> tuple[int, str]:
    status, body = getattr(cloud_services, service)(account, request)
    if account.list_response is not None and request.method == "GET":
        return status, account.list_response
    return status, "" if body is None else json.dumps(body)


def _parsed(words: tuple[str, ...], *, values: str = "", flags: str = "", named: str = "") -> argparse.Namespace:
    parser = argparse.ArgumentParser(allow_abbrev=False)
    for name in values.split():
        parser.add_argument(f"--{name}", nargs=argparse.REMAINDER if name == "args" else None)
    for name in flags.split():
        parser.add_argument(f"--{name}", required=True, action="store_true")
    for name in named.split():
        parser.add_argument(name)
    return parser.parse_args(words)


def _sky(account: Account, verb: str, *rest: str) -> None:
    try:
        account.begin({"launch": "up", "status": "list", "down": "down"}[verb])
    except ServiceError as error:
        print(error.args[1], file=sys.stderr)
        sys.exit(0 if verb == "down" else 1)
    if verb == "launch":
        values = "cluster gpus cpus memory disk-size idle-minutes-to-autostop secret"
        given = _parsed(rest, values=values, flags="yes detach-run down", named="command")
        autostop = {"down": True, "idle_minutes": int(given.idle_minutes_to_autostop)}
        env = {given.secret: os.environ[given.secret]}
        account.create(given.cluster, ["bash", "-c", given.command], env, autostop=autostop)
    elif verb == "status":
        _parsed(rest, values="output", flags="all-users")
        clusters = json.dumps([{"name": machine["name"] or "unnamed"} for machine in account.machines], indent=2)
        print("[warning] a log line", clusters if account.list_response is None else account.list_response, sep="\n")
    else:
        account.delete("name", _parsed(rest, flags="yes", named="name").name)


def _vastai(account: Account, verb: str, noun: str, *rest: str) -> None:
    def send(method: str, path: str, query: dict, body: object = None) -> dict:
        for _ in range(int(given.retry or 3)):
            status, text = _respond(account, "vast", Request(method, path, query, body, os.environ["VAST_API_KEY"]))
            if status not in (429, 502, 503, 504):
                break
        if status == 200:
            return json.loads(text)
        error = {"status_code": status, "msg": json.loads(text).get("msg")}
        plain = "Failed with error {status_code}: {msg}".format(**error)
        print(json.dumps(error) if "--raw" in rest else plain, file=sys.stderr)
        sys.exit(0)

    if (verb, noun) == ("search", "offers"):
        given = _parsed(rest, values="order storage limit retry", flags="raw", named="query")
        terms = re.findall(r"(\w+)([<>])=(\S+)", given.query.replace("cuda_vers", "cuda_max_good"))
        body = {key: {"lte" if sign == "<" else "gte": limit} for key, sign, limit in terms}
        body |= {"order": [[given.order, "asc"]], "limit": given.limit and int(given.limit)}
        print(json.dumps(send("POST", "/api/v0/bundles/", {}, body)["offers"]))
    elif (verb, noun) == ("create", "instance"):
        given = _parsed(rest, values="label image disk onstart-cmd retry args", flags="cancel-unavail raw", named="id")
        body = vars(given) | {"runtype": "args", "onstart": given.onstart_cmd}
        print(json.dumps(send("PUT", f"/api/v0/asks/{given.id}/", {}, body)))
    elif (verb, noun) == ("show", "instances"):
        given = _parsed(rest, values="limit next-token label retry", flags="raw")
        assert given.limit, "only a single page is imitated"
        filters = json.dumps({"label": {"in": [given.label]}} if given.label else {})
        print(
            json.dumps(send("GET", "/api/v1/instances/", {"after_token": given.next_token, "select_filters": filters}))
        )
    else:
        assert (verb, noun) == ("destroy", "instance")
        given = _parsed(rest, values="retry", flags="yes", named="id")
        send("DELETE", f"/api/v0/instances/{given.id}/", {})
        print(f"destroying instance {given.id}.")
