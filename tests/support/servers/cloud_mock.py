"""Stands in for ``sky``, ``vastai`` and ``runpodctl`` in tests of examples/pools. It opens no connection.

It accepts only the options that the recipes use, and imitates how each program reports errors. Its machines are in the
JSON file ``$CLOUD``, where ``failing`` lists the operations that fail.

Usage: python cloud_mock.py PROGRAM ARGUMENTS...
"""

import argparse
import json
import os
import shlex
import sys
from pathlib import Path

ERROR = "the service is unavailable"


def install(folder: Path) -> None:
    """Creates the three programs in a folder, which must then be the first in the PATH."""
    for program in ("sky", "vastai", "runpodctl"):
        mock = shlex.join([sys.executable, "-IS", __file__, program])
        (folder / program).write_text(f'#!/bin/sh\nexec {mock} "$@"\n')
        (folder / program).chmod(0o755)


def parsed(words: list[str], *, values: str = "", flags: str = "", named: str = "") -> argparse.Namespace:
    parser = argparse.ArgumentParser(allow_abbrev=False)
    for name in values.split():
        parser.add_argument(f"--{name}", required=True, nargs=argparse.REMAINDER if name == "args" else None)
    for name in flags.split():
        parser.add_argument(f"--{name}", required=True, action="store_true")
    for name in named.split():
        parser.add_argument(name)
    return parser.parse_args(words)


def check(operation: str, code: int) -> None:
    if operation in cloud["failing"]:
        print(ERROR, file=sys.stderr)
        sys.exit(code)


def create(name: str, argv: list[str], env: dict[str, str]) -> int:
    """Records what the machine would run."""
    id = 100 + len(machines)
    machines.append({"id": id, "name": name, "argv": argv, "env": env})
    return id


def delete(field: str, value: object) -> None:
    machines[:] = [machine for machine in machines if machine[field] != value]


def sky(verb: str, *rest: str) -> None:
    if verb == "launch":
        values = "cluster gpus cpus memory disk-size idle-minutes-to-autostop secret"
        given = parsed([*rest], values=values, flags="yes detach-run down", named="command")
        check("up", 1)
        create(given.cluster, ["bash", "-c", given.command], {given.secret: os.environ[given.secret]})
    elif verb == "status":
        parsed([*rest], values="output", flags="all-users")
        check("list", 1)
        print("[warning] a log line")
        print(json.dumps([{"name": machine["name"] or "unnamed"} for machine in machines], indent=2))
    else:
        assert verb == "down"
        given = parsed([*rest], flags="yes", named="name")
        check("down", 0)
        delete("name", given.name)


def vastai(verb: str, noun: str, *rest: str) -> None:
    if (verb, noun) == ("search", "offers"):
        parsed([*rest], values="order storage", flags="raw", named="query")
        print(json.dumps([] if "search" in cloud["failing"] else [{"id": 7}, {"id": 8}]))
    elif (verb, noun) == ("create", "instance"):
        given = parsed([*rest], values="label image disk onstart-cmd args", flags="cancel-unavail raw", named="id")
        assert given.id == "7"
        check("up", 0)
        print(json.dumps({"success": True, "new_contract": create(given.label, [given.onstart_cmd, *given.args], {})}))
    elif (verb, noun) == ("show", "instances"):
        parsed([*rest], flags="raw")
        check("list", 0)
        print(json.dumps([{"id": machine["id"], "label": machine["name"]} for machine in machines]))
    else:
        assert (verb, noun) == ("destroy", "instance")
        given = parsed([*rest], flags="yes", named="id")
        check("down", 0)
        delete("id", int(given.id))
        print(f"destroying instance {given.id}.")


def runpodctl(noun: str, verb: str, *rest: str) -> None:
    assert noun == "pod"
    if verb == "create":
        given = parsed([*rest], values="name image gpu-id gpu-count container-disk-in-gb env docker-args")
        check("up", 1)
        create(given.name, shlex.split(given.docker_args), json.loads(given.env))
    elif verb == "list":
        parsed([*rest], values="output", flags="all")
        check("list", 1)
        print(json.dumps([{"id": str(machine["id"]), "name": machine["name"] or ""} for machine in machines]))
    else:
        assert verb == "delete"
        given = parsed([*rest], named="id")
        check("down", 1)
        delete("id", int(given.id))


if __name__ == "__main__":
    file = Path(os.environ["CLOUD"])
    cloud = json.loads(file.read_text())
    machines = cloud["machines"]
    before = list(machines)
    if "output" in cloud["failing"]:
        print(cloud["output"])
        sys.exit(0)
    globals()[sys.argv[1]](*sys.argv[2:])
    if machines != before:
        file.write_text(json.dumps(cloud))
