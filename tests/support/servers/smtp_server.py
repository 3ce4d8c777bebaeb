"""A small SMTP server on loopback, with STARTTLS, implicit TLS and AUTH PLAIN."""

from __future__ import annotations

import base64
import email
import email.policy
import socket
import socketserver
import ssl
import threading
from contextlib import suppress
from email.message import EmailMessage
from typing import Any, NamedTuple


class Received(NamedTuple):
    recipients: list[str]
    raw: bytes
    encrypted: bool

    @property
    def message(self) -> EmailMessage:
        return email.message_from_bytes(self.raw, policy=email.policy.default)


class SmtpServer(socketserver.ThreadingTCPServer):
    """`responses` replaces the response to a command that starts with the key. The key "" is the greeting."""

    daemon_threads = True

    def __init__(
        self,
        *,
        tls: ssl.SSLContext | None = None,
        implicit: bool = False,
        login: tuple[str, str] | None = None,
        host: str = "127.0.0.1",
    ) -> None:
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        super().__init__((host, 0), _Session)
        self.tls, self.implicit, self.login, self.port = tls, implicit, login, self.server_address[1]
        self.received: list[Received] = []
        self.commands: list[str] = []
        self.responses: dict[str, str] = {}
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def __exit__(self, *error: Any) -> None:
        self.shutdown()
        self.server_close()

    def subjects(self, recipient: str | None = None) -> list[str]:
        return [str(mail.message["Subject"]) for mail in self.received if recipient in (None, *mail.recipients)]


class _Session(socketserver.BaseRequestHandler):
    server: SmtpServer

    def handle(self) -> None:
        self.recipients: list[str] = []
        self.allowed, self.encrypted = self.server.login is None, False
        self.file = self.request.makefile("rb")
        with suppress(OSError):
            if self.server.implicit:
                self.start_tls()
            self.say(self.server.responses.get("", "220 ready"))
            while line := self.file.readline().decode().strip():
                self.server.commands.append(line)
                scripted = [text for key, text in self.server.responses.items() if key and line.lower().startswith(key)]
                self.say(scripted[0] if scripted else self.respond(line))
                if line.upper() == "STARTTLS":
                    self.start_tls()
        self.file.close()
        self.request.close()

    def say(self, text: str) -> None:
        self.request.sendall(f"{text}\r\n".encode())

    def start_tls(self) -> None:
        assert self.server.tls is not None
        self.file.close()
        self.request = self.server.tls.wrap_socket(self.request, server_side=True)
        self.file, self.encrypted = self.request.makefile("rb"), True

    def respond(self, line: str) -> str:
        match line.split()[0].upper():
            case "EHLO":
                return "250-test\r\n" + "250-STARTTLS\r\n" * bool(self.server.tls) + "250 AUTH PLAIN"
            case "STARTTLS":
                return "220 go ahead"
            case "AUTH":
                self.allowed = tuple(base64.b64decode(line.split()[2]).decode().split("\0")[1:]) == self.server.login
                return "235 welcome" if self.allowed else f"535 wrong: {line}"
            case "MAIL" if not self.allowed:
                return "530 log in first"
            case "RCPT":
                self.recipients.append(line.partition("<")[2].rstrip(">"))
            case "DATA":
                self.say("354 go ahead")
                lines = []
                while (part := self.file.readline()) not in (b".\r\n", b""):
                    lines.append(part.removeprefix(b"."))
                self.server.received.append(Received(self.recipients, b"".join(lines), self.encrypted))
            case "QUIT":
                return "221 bye"
        return "250 ok"
