"""Programs that stay connected to jobs while the jobs move from one host to ``box-2``.

``box-2`` must be cordoned when they start. They connect through ``box-3``, which stays on.
"""

from __future__ import annotations

import json

from tests.lab.lab import PORT, eventually
from tests.lab.machine import Folder
from tests.lab.users import MEMBER, ran_confined
from tests.support.patience import HUNG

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

with Client(python="python3", not_nodes=["box-1", "box-3"]).executor(1, initializer=load, initargs=("model",)) as pool:
    first = pool.submit(predict, 0)
    before = [first.result(), *pool.map(predict, range(1, 100))]
    assert pool.submit(bytes.upper, b"x" * 30_000_000).result() == b"X" * 30_000_000
    calls = [pool.submit(predict, number) for number in ("cut", *range(100))]
    pathlib.Path("job").write_text(first.job)
    print(json.dumps([before, [call.result() for call in calls]]))
"""


def through_one_node(lab, token="RINGRIFT_CLUSTER_AUTH_TOKEN_FILE=~/config/token"):
    """A line of shell after which clients know only ``box-3``."""
    url = f"https://{lab['box-3'].address}:{PORT}"
    return f"export P2P_URL={url} P2P_TLS_CA=~/config/tls/ca.pem {token}"


class Service:
    """A web server on `host`, and two clients that reach it by name: one on the laptop and one in a job."""

    def __init__(self, lab, host):
        self.lab, self.name, self._folder = lab, f"web-{host.name}", Folder(lab.laptop, f"service-{host.name}")
        self._folder.write({"work/client.py": CLIENT, "out": ""})
        elsewhere = " ".join(f"--not-node {name}" for name in {"box-1", "box-3", "hidden"} - {host.name})
        submit = f"p2pctl submit --service --name {self.name} --ready-path /host --cpus 0.5 {elsewhere} --no-cwd"
        self.id = self._folder.run(f"{submit} -- {SERVER}").strip()
        client = f"p2pctl jobs port-forward {self.name} -- python3 client.py {{url}}"
        self.client = self._folder.run(f"p2pctl submit --node box-3 --working-dir work -- {client}").strip()
        script = f"{through_one_node(lab)}; cd work; echo $$ > ../pid; exec {client} > ../out 2> ../err"
        self._on_laptop = self._folder.start(script)
        self.first_responses(host)

    def first_responses(self, host):
        """Wait until both clients have had a response from `host`, and return the times."""
        end = f" {host.name}\n"
        eventually(lambda: end in self._folder.path("out").read_text())
        logs = self._folder.path("out").read_text(), self.lab.wait_for_log(self.client, end)
        return [float(log.partition(end)[0].split()[-1]) for log in logs]

    def close(self):
        self._folder.run(f"kill $(cat pid); p2pctl cancel {self.client} {self.id}")
        self._on_laptop.wait(HUNG)


class Executor:
    """A member's program on the laptop with a warm worker on the host ``hidden``. One of its calls hangs there."""

    def __init__(self, lab):
        self._folder = folder = Folder(lab.member, "executor")
        folder.write({"work/main.py": PROGRAM})
        login = through_one_node(lab, f"P2P_TOKEN=$(cat ~/{MEMBER}.token)")
        script = f"{login}; cd work; echo $$ > ../pid; exec python main.py > ../out 2> ../err"
        self._program, job = folder.start(script), folder.path("work/job")
        eventually(lambda: self._program.poll() is not None or (job.exists() and job.read_text()))
        assert self._program.poll() is None, folder.path("err").read_text()
        lab.wait_for_log(job.read_text(), "waiting for the power cut")
        assert ran_confined(lab.job(job.read_text()))

    def results(self):
        """The results of the calls before the one that hung, and of that call and the later ones."""
        eventually(lambda: self._program.poll() is not None)
        assert self._program.returncode == 0, self._folder.path("err").read_text()
        return json.loads(self._folder.path("out").read_text())

    def close(self):
        if self._program.poll() is None:
            self._folder.run("kill $(cat pid)")
        self._program.wait(HUNG)
