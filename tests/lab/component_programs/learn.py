"""A learner whose model lists the games that it has seen. It exits after two players have each played on two hosts."""

import socket
import threading
import time
from pathlib import Path


def greet(server):
    while True:
        with server.accept()[0] as connection:
            connection.sendall(socket.gethostname().encode())


threading.Thread(target=greet, args=[socket.create_server(("127.0.0.1", 9999))], daemon=True).start()
Path("models").mkdir()
seen = set()
while len(seen) < 8:
    time.sleep(0.1)
    if new := {f"{game.name} {game.read_text()}\n" for game in Path("games").glob("*")} - seen:
        seen |= new
        Path("models/model").write_text("".join(sorted(seen)))
        print("".join(f"learned from {game}" for game in new), end="", flush=True)
