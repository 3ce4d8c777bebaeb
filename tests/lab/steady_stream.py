"""A user's program for the lab's laptop. It continuously submits jobs and named files through any node that responds.

The file ``addresses`` lists the nodes. When a file ``stop`` appears, the program waits for its jobs, checks everything
that was acknowledged, and prints a JSON report. It imports nothing from this project.

Usage: steady_stream.py SECONDS_BETWEEN_JOBS
"""

import json
import ssl
import subprocess
import sys
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from itertools import chain, count, pairwise
from pathlib import Path

TOKEN = Path("~/config/token").expanduser().read_text().strip()
TLS = ssl.create_default_context(cafile=Path("~/config/tls/ca.pem").expanduser())
JOB = 'echo "log of $1"; sleep "$2"; if [ "$3" ]; then echo "output of $1" > "$P2P_OUTPUT_DIR/result"; fi'
REQUEST_SECONDS, PATIENCE_SECONDS, INTERVAL_SECONDS = 2, 120, float(sys.argv[1])
jobs, names, acknowledged_at = {}, [], []
STOP = Path("stop")
preferred = [""]


def addresses():
    return sorted(Path("addresses").read_text().split(), key=lambda address: address != preferred[0])


def request(path, body=None, key="", seconds=REQUEST_SECONDS, patience=PATIENCE_SECONDS):
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
    headers |= {"Idempotency-Key": key} if key else {}
    deadline, failure = time.monotonic() + patience, None
    while time.monotonic() < deadline:
        for address in addresses():
            call = urllib.request.Request(f"https://{address}{path}", body and json.dumps(body).encode(), headers)
            try:
                with urllib.request.urlopen(call, timeout=seconds, context=TLS) as response:
                    preferred[0] = address
                    return response.read().decode()
            except OSError as error:
                failure = error
        time.sleep(0.1)
    return f"failed: {failure}"


def has_output(number):
    return number % 4 != 0


def submit_jobs():
    """Most jobs are short and leave an output. Every fourth only prints, and runs for some seconds."""
    for number in count():
        arguments = ["0.2", "yes"] if has_output(number) else ["8", ""]
        job = {"command": ["sh", "-c", JOB, "sh", str(number), *arguments], "requires": {"cpus": 0.1}}
        jobs[number] = json.loads(request("/jobs", job, f"{Path.cwd()}-{number}"))["id"]
        acknowledged_at.append(time.monotonic())
        if STOP.exists():
            return
        time.sleep(INTERVAL_SECONDS)


def put_files():
    for number in count():
        name = f"{Path.cwd().name}/{number}"
        Path("named").write_text(name)
        put = ["timeout", "20", "p2pctl", "--url", addresses()[0], "files", "put", "named", name]
        if subprocess.run(put, capture_output=True, check=False).returncode == 0:
            names.append(name)
        if STOP.exists():
            return
        time.sleep(10 * INTERVAL_SECONDS)


def losses_of_job(number):
    job = jobs[number]
    while (state := json.loads(request(f"/jobs/{job}", seconds=20))["state"]) not in ("completed", "failed"):
        time.sleep(0.5)
    lost = [] if state == "completed" else [f"job {job} is {state}"]
    expected = {"logs": f"log of {number}\n"}
    if has_output(number):
        expected["files/result"] = f"output of {number}\n"
    for path, text in expected.items():
        if (found := request(f"/jobs/{job}/{path}", seconds=20, patience=1)) != text:
            lost.append(f"{path} of job {job}: {found!r}")
    return lost


def losses_of_name(name):
    got = Path(f"got-{Path(name).name}")
    subprocess.run(["p2pctl", "--url", addresses()[0], "files", "get", name, got], capture_output=True, check=False)
    return [] if got.exists() and got.read_text() == name else [f"the named file {name}"]


def losses():
    with ThreadPoolExecutor(4) as pool:
        return [*chain(*pool.map(losses_of_job, jobs), *pool.map(losses_of_name, names))]


if __name__ == "__main__":
    putting = threading.Thread(target=put_files)
    putting.start()
    submit_jobs()
    putting.join()
    pause = max(later - earlier for earlier, later in pairwise(acknowledged_at)) - INTERVAL_SECONDS
    print(json.dumps({"jobs": len(jobs), "names": len(names), "longest_pause": pause, "lost": losses()}))
