"""An executor on a laptop that reaches one node, with workers on a host that accepts no connections and loses power."""

from __future__ import annotations

import json

import pytest

from tests.lab.lab import Lab, eventually
from tests.lab.spec import HOSTS, Spec

PROGRAM = """
import json, pathlib, socket, sys, time
from p2p import Client

def load(value):
    global model
    model = value

def predict(number):
    host = socket.gethostname()
    if number == "cut" and host == "hidden":
        print("waiting for the power cut", flush=True)
        time.sleep(10_000)
    return host, model, number

with Client(python="python3", not_nodes=["box-1"]).executor(1, initializer=load, initargs=("model",)) as pool:
    first = pool.submit(predict, 0)
    before = [first.result(), *pool.map(predict, range(1, 100))]
    assert pool.submit(bytes.upper, b"x" * 30_000_000).result() == b"X" * 30_000_000
    calls = [pool.submit(predict, number) for number in ("cut", *range(100))]
    pathlib.Path("job").write_text(first.job)
    print(json.dumps([before, [call.result() for call in calls]]))
"""


@pytest.mark.campaign("workloads")
def test_calls_reach_an_outbound_only_host_and_survive_its_power_cut():
    with Lab(HOSTS[:2]) as lab:
        hidden = lab.add_host(Spec(name="hidden", number=21), advertise="none")
        lab.install()
        lab.up()
        lab.laptop.run("p2pctl cordon box-2")
        lab.laptop.write({"work/main.py": PROGRAM})
        (context,) = lab.laptop.path(".config/p2p").glob("context-*.json")
        settings = json.loads(context.read_text())
        (url,) = settings["urls"] = [url for url in settings["urls"] if lab["box-1"].address in url]
        assert url.startswith("https:")
        context.write_text(json.dumps(settings))

        program = lab.laptop.start("cd work; python main.py > ../out 2> ../err")
        job_file, errors = lab.laptop.path("work/job"), lab.laptop.path("err")
        eventually(lambda: program.poll() is not None or (job_file.exists() and job_file.read_text()))
        assert program.poll() is None, errors.read_text()
        eventually(lambda: "waiting for the power cut" in lab.laptop.run(f"p2pctl logs {job_file.read_text()}"))
        hidden.cut_power()
        lab.laptop.run("p2pctl uncordon box-2")
        eventually(lambda: program.poll() is not None)

        assert program.returncode == 0, errors.read_text()
        before, after = json.loads(lab.laptop.path("out").read_text())
        assert before == [["hidden", "model", number] for number in range(100)]
        assert after == [["box-2", "model", number] for number in ("cut", *range(100))]
        assert lab.json("jobs --state running")["jobs"] == []
