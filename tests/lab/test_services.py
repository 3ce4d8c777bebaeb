"""A service is reached by name from the laptop and from a job, before and after its host loses power."""

from __future__ import annotations

import time

import pytest

from tests.lab.lab import Lab, eventually
from tests.lab.spec import HOSTS, Spec

SERVER = "sh -c 'hostname > host; exec python3 -m http.server 8000 --bind 127.0.0.1 --protocol HTTP/1.1'"
# It keeps its connection open and has no timeout, so it recovers only if the forwarder closes that connection.
CLIENT = """
import http.client, sys, time
connection = http.client.HTTPConnection(sys.argv[1].removeprefix("http://"))
while True:
    try:
        connection.request("GET", "/host")
        host = connection.getresponse().read().decode().strip()
        print(time.time(), host, flush=True)
    except (OSError, http.client.HTTPException):
        connection.close()
    time.sleep(0.2)
"""


def first_response(log: str, host: str) -> float | None:
    return next((float(line.split()[0]) for line in log.splitlines() if line.endswith(f" {host}")), None)


@pytest.mark.campaign("workloads")
@pytest.mark.parametrize("role", ["outbound-only", "leader"])
def test_service_responds_again_within_a_minute_of_a_power_cut(role):
    with Lab(HOSTS[:2]) as lab:
        first = lab.add_host(Spec(name="first", number=21), **({} if role == "leader" else {"advertise": "none"}))
        lab.install()
        lab.up()
        laptop = lab.laptop
        lab.use(lab["box-1"])
        if role == "leader":
            eventually(lambda: laptop.attempt("p2pctl transfer --to first").returncode == 0)
        laptop.run("p2pctl cordon box-2")
        laptop.write({"work/client.py": CLIENT})
        service = laptop.run(
            f"p2pctl submit --service --name web --ready-path /host --not-node box-1 --no-cwd -- {SERVER}"
        ).strip()
        client = "p2pctl port-forward web -- python3 client.py {url}"
        job = laptop.run(f"cd work; p2pctl submit --node box-1 --working-dir . -- {client}").strip()
        laptop.run(f"cd work; touch ../out; {client} > ../out 2> ../err &")
        lab.wait_for(job, "running")
        logs = {"laptop": lambda: laptop.path("out").read_text(), "job": lambda: laptop.run(f"p2pctl logs {job}")}
        eventually(lambda: all(first_response(read(), "first") for read in logs.values()))
        laptop.run("p2pctl uncordon box-2")

        cut_at = time.time()
        first.cut_power()
        seconds = {
            name: eventually(lambda read=read: first_response(read(), "box-2")) - cut_at for name, read in logs.items()
        }
        print(f"seconds from the power cut to the next response: {seconds}")
        assert max(seconds.values()) < 60, laptop.path("err").read_text()
        record = lab.json("job web")
        assert (record["id"], record["attempt"], record["failed_attempts"], record["ready"]) == (service, 2, 0, True)
        assert "retry: lease_lapsed" in [step["reason"] for step in record["history"]]
        assert lab.json(f"job {job}")["attempt"] == 1
