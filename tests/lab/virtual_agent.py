"""Runs in a virtual machine as root, and executes one command after another for the test.

A request on the virtual serial port is a line of JSON with the arguments of `run`, and the response is its result.
"""

import json
import os
import subprocess
import tempfile
import time
from pathlib import Path

PORT = Path("/dev/vport0p1")


def run(command, uid):
    # Files instead of pipes: a program that the command leaves in the background would keep a pipe open.
    with tempfile.TemporaryFile("a+", errors="replace") as out, tempfile.TemporaryFile("a+", errors="replace") as err:
        for stream in (out, err):
            os.fchown(stream.fileno(), uid, uid)
        streams = {"stdin": subprocess.DEVNULL, "stdout": out, "stderr": err}
        code = subprocess.call(command, user=uid, group=uid, extra_groups=(), umask=0o022, **streams)
        out.seek(0)
        err.seek(0)
        return code, out.read(), err.read()


if __name__ == "__main__":
    while not PORT.exists():  # the driver adds it asynchronously, and no udev reports that
        time.sleep(0.05)
    port = os.open(PORT, os.O_RDWR)
    with os.fdopen(port) as requests, os.fdopen(os.dup(port), "w") as responses:
        print(json.dumps("ready"), file=responses, flush=True)
        for line in requests:
            print(json.dumps(run(*json.loads(line))), file=responses, flush=True)
