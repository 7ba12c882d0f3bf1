"""An S3 bucket in memory, which each site reaches over a link of its own that a test can delay or break."""

import threading
from contextlib import suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

from harness import HOST

MODIFIED = "2026-01-01T00:00:00Z", "Thu, 01 Jan 2026 00:00:00 GMT"
ROOT = "archive/"


class Bucket:
    """Ignores the conditions of writes, as some services do."""

    def __init__(self):
        self.objects, self.links = {}, []

    def link(self):
        self.links.append(Link(self))
        return self.links[-1]

    def close(self):
        for link in self.links:
            link.shutdown()
            link.server_close()

    def listing(self, prefix, after, is_shallow):
        entries = {}
        for key, content in sorted(self.objects.copy().items()):
            if key.startswith(prefix) and key > after:
                folder, slash, _ = key.removeprefix(prefix).partition("/")
                if is_shallow and slash:
                    entries[folder] = f"<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>"
                else:
                    facts = f"<Size>{len(content)}</Size><LastModified>{MODIFIED[0]}</LastModified>"
                    entries[key] = f"<Contents><Key>{key}</Key>{facts}</Contents>"
        return f"<ListBucketResult>{''.join(entries.values())}</ListBucketResult>".encode()

    def execute(self, method, key, query, body):
        """Returns the body of the response, or None for a missing object."""
        match method:
            case "LIST":
                return self.listing(key, query.get("start-after", ""), "delimiter" in query)
            case "PUT":
                self.objects[key] = body
            case "DELETE":
                self.objects.pop(key, None)
            case "POST":
                # A small image is a multipart upload with one part, which has the key of the whole.
                return b"<Upload><UploadId>only</UploadId><ETag>tag</ETag></Upload>"
            case _:
                return self.objects.get(key)
        return b""


class Link(ThreadingHTTPServer):
    """`admits(method, name)` may block a request, and makes it fail by returning false."""

    def __init__(self, bucket):
        super().__init__((HOST, 0), Request)
        self.bucket, self.admits = bucket, lambda _method, _name: True
        self.settings = {
            "backup-url": f"s3://bucket/{ROOT}",
            "backup-s3-endpoint": f"http://{HOST}:{self.server_port}",
            "backup-s3-access-key-id": "tester",
            "backup-s3-secret-access-key": "secret",
            "backup-upload-interval-ms": 1000,
        }
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Request(BaseHTTPRequestHandler):
    def answer(self):
        url = urlsplit(self.path)
        query = {name: value for name, [value] in parse_qs(url.query, keep_blank_values=True).items()}
        body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        method, key = ("LIST", query["prefix"]) if "list-type" in query else (self.command, url.path.removeprefix("/bucket/"))
        if not self.server.admits(method, key.removeprefix(ROOT)):
            status, content = HTTPStatus.SERVICE_UNAVAILABLE, b""
        elif (content := self.server.bucket.execute(method, key, query, body)) is None:
            status, content = HTTPStatus.NOT_FOUND, b""
        elif self.headers["Range"]:
            size, (first, last) = len(content), map(int, self.headers["Range"].removeprefix("bytes=").split("-"))
            status, content = HTTPStatus.PARTIAL_CONTENT, content[first : last + 1]
            span = f"bytes {first}-{first + len(content) - 1}/{size}"
        else:
            status = HTTPStatus.OK
        # The client may have given up meanwhile.
        with suppress(ConnectionError):
            self.send_response(status)
            self.send_header("Content-Length", str(len(content)))
            if status == HTTPStatus.PARTIAL_CONTENT:
                self.send_header("Content-Range", span)
            self.send_header("ETag", '"tag"')
            self.send_header("Last-Modified", MODIFIED[1])
            self.end_headers()
            if method != "HEAD":
                self.wfile.write(content)

    def log_message(self, *_):
        pass


for verb in ("GET", "HEAD", "PUT", "POST", "DELETE"):
    setattr(Request, f"do_{verb}", Request.answer)
