"""The laptop uses a notebook on a host that accepts no connections."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import signal
import socket
import threading
from contextlib import contextmanager, suppress
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import expect, sync_playwright

from tests.browser.conftest import ARGUMENTS
from tests.lab.lab import eventually
from tests.lab.users import as_member
from tests.support.patience import HUNG
from tests.support.platforms.programs import needs

# JupyterLab depends on a newer idna, which must not replace the project's in a kernel.
PROJECT = '[project]\nname = "study"\nversion = "1"\ndependencies = ["idna==2.10"]\n'
CELL = (
    "import idna, os, socket; open('result.txt', 'w').write('saved'); "
    "assert get_ipython().kernel.parent.transport == 'ipc'; "  # other accounts could read a kernel's TCP ports
    "print(socket.gethostname(), idna.__version__, bool(os.environ['CUDA_VISIBLE_DEVICES']), 6 * 7)"
)
KERNEL = {"kernelspec": {"name": "python3", "display_name": "Python 3", "language": "python"}}
CELLS = [{"id": "a", "cell_type": "code", "metadata": {}, "source": CELL, "outputs": [], "execution_count": None}]
NOTEBOOK = json.dumps({"nbformat": 4, "nbformat_minor": 5, "metadata": KERNEL, "cells": CELLS})
# Runs a cell through Jupyter's protocol, as the browser does, and prints its output. Usage: run_cell.py URL CODE
RUN_CELL = """
import asyncio, sys, aiohttp, yarl

async def main(url, code):
    async with aiohttp.ClientSession(url.origin(), raise_for_status=True) as session:
        kernel = await (await session.post("/api/kernels", params=url.query)).json()
        socket = await session.ws_connect(f"/api/kernels/{kernel['id']}/channels", params=url.query)
        header = {"msg_id": "1", "msg_type": "execute_request", "session": "1", "username": "", "version": "5.3"}
        request = {"channel": "shell", "header": header, "parent_header": {}, "metadata": {}}
        await socket.send_json({**request, "content": {"code": code, "silent": False}})
        output = ""
        while not output.endswith("\\n"):
            message = await socket.receive_json()
            assert message["msg_type"] != "error", message
            output += message["content"]["text"] if message["msg_type"] == "stream" else ""
        print(output, end="")

asyncio.run(main(yarl.URL(sys.argv[1]), sys.argv[2]))
"""


@contextmanager
def bridge(laptop, port):
    """A port here that leads to the laptop's loopback interface, because the browser runs outside the lab."""

    def copy(source, target):
        with suppress(OSError):
            while data := source.recv(1 << 16):
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)

    def accept():
        with suppress(OSError):
            while True:
                opened.append(ours := listener.accept()[0])
                opened.append(theirs := laptop.connect("127.0.0.1", port))
                theirs.settimeout(None)
                for pair in ((ours, theirs), (theirs, ours)):
                    threading.Thread(target=copy, args=pair, daemon=True).start()

    opened = [listener := socket.create_server(("127.0.0.1", 0))]
    threading.Thread(target=accept, daemon=True).start()
    try:
        yield listener.getsockname()[1]
    finally:
        for connection in opened:
            with connection, suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)


def start(project, arguments):
    """Starts ``p2pctl jobs notebook``, and returns it with the JSON that it prints."""
    project.write({"study/pyproject.toml": PROJECT, "study/work.ipynb": NOTEBOOK, "out": "", "err": ""})
    program = project.start(
        f"cd study; echo $$ > ../pid; exec p2pctl jobs notebook --json {arguments} > ../out 2> ../err"
    )
    eventually(lambda: program.poll() is not None or project.path("out").read_text().endswith("\n"))
    assert program.poll() is None, project.path("err").read_text()
    return program, json.loads(project.path("out").read_text())


@pytest.mark.usefixtures("jupyter", "hidden")
@as_member
def test_notebook_on_a_gpu_is_reattached_runs_a_cell_and_its_files_are_fetched(project):
    first, started = start(project, "--gpus 1 --node hidden")
    job = started["job"]
    project.run(f"kill -{signal.SIGINT} $(cat pid)")
    assert first.wait(HUNG) == 130
    assert f"To return: p2pctl jobs notebook {job}" in project.path("err").read_text()

    second, again = start(project, job)
    address = urlsplit(again["url"])
    assert address.query == urlsplit(started["url"]).query
    assert project.run(f"curl -s -o /dev/null -w '%{{http_code}}' {address.netloc}/api/contents") == "403"
    assert project.run(shlex.join(["python", "-c", RUN_CELL, again["url"], CELL])) == "hidden 2.10 True 42\n"

    project.run(f"p2pctl cancel {job}")
    eventually(lambda: second.poll() is not None)
    assert address.query.removeprefix("token=") not in project.run(f"p2pctl job {job} --json; p2pctl logs {job} 2>&1")
    assert project.run(f"p2pctl fetch --watch {job} got > /dev/null || true; cat got/result.txt") == "saved"


@pytest.mark.campaign("workloads")
@pytest.mark.usefixtures("jupyter", "hidden")
def test_cell_runs_in_a_browser_and_the_open_tab_does_not_keep_the_gpu(lab, project):
    chromium = shutil.which("chromium-headless-shell") or needs("chromium")
    program, started = start(project, "--gpus 1 --node hidden --idle-timeout 45")
    job, address = started["job"], urlsplit(started["url"])
    with bridge(lab.laptop, address.port) as port, sync_playwright() as playwright:
        page = playwright.chromium.launch(executable_path=chromium, args=ARGUMENTS).new_page()
        page.set_default_timeout(HUNG * 1000)
        page.goto(f"http://127.0.0.1:{port}/lab/tree/work.ipynb?{address.query}")
        expect(page.locator("#jp-main-statusbar")).to_contain_text(re.compile("Idle"), timeout=HUNG * 1000)
        page.locator(".jp-Notebook .cm-content").first.click()
        page.keyboard.press("Shift+Enter")
        expect(page.locator(".jp-OutputArea-output")).to_contain_text("hidden 2.10 True 42", timeout=HUNG * 1000)
        eventually(lambda: program.poll() is not None)  # with the tab still open

    said = project.path("err").read_text()
    assert "is idle, and stops in" in said
    assert f"To download: p2pctl fetch {job}" in said
    assert lab.job(job)["reason"] == "idle"
    assert project.run(f"p2pctl fetch {job} got > /dev/null; cat got/result.txt") == "saved"
