"""Receives the notifications of a cluster."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple

from howdah_compat.process import ClusterError, poll


class Webhook(NamedTuple):
    url: str
    received: list[Any]

    def first(self, event: str) -> Any:
        """Waits for a notification of this kind."""
        found = poll(lambda: [one for one in self.received if one["event"] == event])
        if not found:
            raise ClusterError(f"no notification `{event}` among {self.received}")
        return found[0]


@contextmanager
def webhook() -> Iterator[Webhook]:
    received: list[Any] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            received.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response_only(204)
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield Webhook(f"http://127.0.0.1:{server.server_port}/", received)
        finally:
            server.shutdown()
