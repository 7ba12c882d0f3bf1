"""A TCP relay in front of the S3 server, with which a test acts in the middle of a command."""

import select
import socket
import socketserver
import threading
from contextlib import contextmanager, suppress

from harness import HOST


@contextmanager
def relay(port, admits):
    """Yields an endpoint. `admits(request)` sees each request first, and cuts its connection by returning false.

    If it returns a status and an error code, those are the answer.
    """

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            near = self.request
            with suppress(OSError), socket.create_connection((HOST, port)) as far:
                while True:
                    source = select.select([near, far], [], [])[0][0]
                    data = source.recv(1 << 16)
                    verdict = data and (source is far or admits(data))
                    if isinstance(verdict, tuple):
                        near.sendall(b"HTTP/1.1 %d No\r\nConnection: close\r\n\r\n<Error><Code>%b</Code></Error>" % verdict)
                        near.shutdown(socket.SHUT_WR)
                        while near.recv(1 << 16):
                            pass
                    if not verdict or isinstance(verdict, tuple):
                        return
                    (far if source is near else near).sendall(data)

    with socketserver.ThreadingTCPServer((HOST, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://{HOST}:{server.server_address[1]}"
        finally:
            server.shutdown()
