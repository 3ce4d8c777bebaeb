"""A player that connects to its learner once, and plays a second game when the model has learned from its first."""

import os
import signal
import socket
import time
from pathlib import Path

with socket.create_connection(("localhost", 9999)) as connection:
    greeting = connection.makefile().read()
name, model = f"{os.environ['P2P_ARRAY_INDEX']}-{socket.gethostname()}", Path("models/model")
Path("games").mkdir(exist_ok=True)
Path(f"games/first-{name}").write_text(greeting)
while not (model.exists() and f"first-{name}" in model.read_text()):
    time.sleep(0.1)
Path(f"games/second-{name}").write_text(greeting)
signal.pause()
