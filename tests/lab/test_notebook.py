"""A browser on the laptop runs a notebook on a host that accepts no connections."""

from __future__ import annotations

import json
import re
import shutil
import signal
import socket
import threading
from contextlib import contextmanager, suppress
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import expect, sync_playwright

from tests.browser.conftest import ARGUMENTS
from tests.lab import packages
from tests.lab.lab import Lab, eventually
from tests.lab.spec import HOSTS, Spec
from tests.support.patience import HUNG
from tests.support.programs import needs

# JupyterLab depends on a newer idna, which must not replace the project's in a kernel.
PROJECT = '[project]\nname = "study"\nversion = "1"\ndependencies = ["idna==2.10"]\n'
CELL = (
    "import idna, os, socket; open('result.txt', 'w').write('saved'); "
    "print(socket.gethostname(), idna.__version__, bool(os.environ['CUDA_VISIBLE_DEVICES']), 6 * 7)"
)
KERNEL = {"kernelspec": {"name": "python3", "display_name": "Python 3", "language": "python"}}
CELLS = [{"id": "a", "cell_type": "code", "metadata": {}, "source": CELL, "outputs": [], "execution_count": None}]
NOTEBOOK = json.dumps({"nbformat": 4, "nbformat_minor": 5, "metadata": KERNEL, "cells": CELLS})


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
        for one in opened:
            with one, suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)


def start(laptop, arguments):
    """Starts ``p2pctl notebook``, and returns it with the JSON that it prints."""
    laptop.write({"out": "", "err": ""})
    program = laptop.start(f"cd study; echo $$ > ../pid; exec p2pctl notebook --json {arguments} > ../out 2> ../err")
    eventually(lambda: program.poll() is not None or laptop.path("out").read_text().endswith("\n"))
    assert program.poll() is None, laptop.path("err").read_text()
    return program, json.loads(laptop.path("out").read_text())


@pytest.mark.campaign("workloads")
def test_cell_runs_in_a_browser_and_the_open_tab_does_not_keep_the_gpu():
    chromium = shutil.which("chromium-headless-shell") or needs("chromium")
    packages.download("jupyterlab")
    packages.download("idna==2.10")
    with Lab(HOSTS[:1]) as lab:
        lab.add_host(Spec(name="hidden", number=21, gpus=HOSTS[1].gpus), advertise="none")
        lab.install()
        lab.up()
        lab["hidden"].block_inbound()
        laptop = lab.laptop
        laptop.write({"study/pyproject.toml": PROJECT, "study/work.ipynb": NOTEBOOK})
        first, started = start(laptop, "--gpus 1 --node hidden --idle-timeout 45")
        job = started["job"]
        laptop.run(f"kill -{signal.SIGINT} $(cat pid)")
        assert first.wait(HUNG) == 130
        assert f"To return: p2pctl notebook {job}" in laptop.path("err").read_text()

        second, again = start(laptop, job)
        address = urlsplit(again["url"])
        assert address.query == urlsplit(started["url"]).query
        with bridge(laptop, address.port) as port, sync_playwright() as playwright:
            page = playwright.chromium.launch(executable_path=chromium, args=ARGUMENTS).new_page()
            page.set_default_timeout(HUNG * 1000)
            assert page.request.get(f"http://127.0.0.1:{port}/api/contents").status == 403
            page.goto(f"http://127.0.0.1:{port}/lab/tree/work.ipynb?{address.query}")
            expect(page.locator("#jp-main-statusbar")).to_contain_text(re.compile("Idle"), timeout=HUNG * 1000)
            page.locator(".jp-Notebook .cm-content").first.click()
            page.keyboard.press("Shift+Enter")
            expect(page.locator(".jp-OutputArea-output")).to_contain_text("hidden 2.10 True 42", timeout=HUNG * 1000)
            eventually(lambda: second.poll() is not None)  # with the tab still open

        said = laptop.path("err").read_text()
        assert "is idle, and stops in" in said
        assert f"To download: p2pctl fetch {job}" in said
        assert lab.json(f"job {job}")["reason"] == "idle"
        token = address.query.removeprefix("token=")
        assert token not in laptop.run(f"p2pctl job {job} --json; p2pctl logs {job} 2>&1")
        assert laptop.run(f"p2pctl fetch {job} got > /dev/null; cat got/result.txt") == "saved"
