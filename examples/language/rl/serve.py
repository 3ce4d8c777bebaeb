"""Serves the model in a folder on a free port. The response to GET /WORD is the model's completion of that word."""

import argparse
import re
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from policy import WORD_LENGTH, Policy


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("model", type=Path)
    policy = Policy(parser.parse_args().model)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            word = self.path.removeprefix("/")
            if len(word) != WORD_LENGTH or not re.fullmatch("[a-z]+", word):
                self.send_error(400, f"The word must have {WORD_LENGTH} lower-case letters")
                return
            (completion,), _ = policy.generate([word])
            self.send_response(200)
            self.end_headers()
            self.wfile.write(f"{completion}\n".encode())

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    print(f"listening on port {server.server_port}")
    server.serve_forever()


if __name__ == "__main__":
    main()
