"""A TCP relay in front of the S3 server, with which a test acts in the middle of a command."""

import select
import socket
import socketserver
import threading
from contextlib import contextmanager, suppress

from harness import HOST


@contextmanager
def relay(port, admits):
    """Yields an endpoint. `admits(request)` sees each request first, and cuts its connection by returning false."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            near = self.request
            with suppress(OSError), socket.create_connection((HOST, port)) as far:
                while True:
                    source = select.select([near, far], [], [])[0][0]
                    data = source.recv(1 << 16)
                    if not data or (source is near and not admits(data)):
                        return
                    (far if source is near else near).sendall(data)

    with socketserver.ThreadingTCPServer((HOST, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://{HOST}:{server.server_address[1]}"
        finally:
            server.shutdown()
