"""Real processes that keep a database open, and what a node does with their files."""

import json
import os
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing, contextmanager

import pytest

from p2p.features.components.sqlite.committed import committed
from tests.unit.p2p.features.components.sqlite import program

SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.campaign("properties")) for seed in range(1, 8))]
SCHEMA = ("create table games (id integer primary key, moves)", "create table total as select 0 as games")
SPILL = ("pragma cache_size = 2", "begin", "update games set moves = zeroblob(9000)")


class Job:
    def __init__(self, path, mode):
        command = [sys.executable, "-I", "-S", program.__file__, f"{path.as_uri()}?mode={mode}"]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)

    def send(self, request):
        self.process.stdin.write(request.encode() + b"\n")

    def receive(self):
        return json.loads(self.process.stdout.readline())

    def run(self, *requests):
        response = None
        for request in requests:
            self.send(request)
            response = self.receive()
        return response

    @contextmanager
    def stopped(self):
        self.process.send_signal(signal.SIGSTOP)
        os.waitpid(self.process.pid, os.WUNTRACED)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)

    def kill(self):
        with self.process:
            self.process.kill()


def content(path):
    with committed(bytes(path)) as view:
        return view.read(0, view.size)


def games_in(data, folder):
    path = folder / "standalone.db"
    path.write_bytes(data)
    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        return program.checked_count(database)
