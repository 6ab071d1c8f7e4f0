"""gcp-storage-emulator in a loopback-only network namespace, with preconditions and failures.

The emulator ignores generation preconditions and the offsets of a listing. The handler here adds
both; requests are served one at a time, so a check and its write are atomic.
"""

import contextlib
import fcntl
import functools
import json
import logging
import os
import socket
import struct
import threading
from collections.abc import Callable, Iterator
from http import HTTPStatus, server
from urllib.parse import parse_qs, unquote, urlparse

Fault = Callable[[str, str], int | None]
"""Given a request's method and `bucket/object`, the status to fail it with, or None to serve it."""

SETTINGS = {
    "GOOGLE_AUTH_TOKEN_FOR_TESTING": "x",
    "FSSPEC_GS_TOKEN": "anon",
    "FSSPEC_GCS_TOKEN": "anon",
    "GCSFS_EXPERIMENTAL_ZB_HNS_SUPPORT": "false",
    "NO_GCE_CHECK": "true",
    "EPATH_USE_TF": "0",
    "TENSORSTORE_GCS_BACKEND": "gcs",
}
"""These keep the clients from looking for credentials at a metadata address."""

_SIOCSIFFLAGS, _IFF_UP = 0x8914, 1


def require_isolation() -> None:
    """Checks that this process has no network interface but loopback, and brings that up."""
    names = [name for _, name in socket.if_nameindex()]
    if names != ["lo"]:
        raise RuntimeError(f"cloud clients may run only with loopback alone; found {names}")
    with socket.socket() as control:
        fcntl.ioctl(control, _SIOCSIFFLAGS, struct.pack("16sH14x", b"lo", _IFF_UP))


class Emulator(server.HTTPServer):
    """Serves the bucket `test` from memory. Set `fault` to make requests fail."""

    request_queue_size = 256

    def __init__(self, port: int):
        from gcp_storage_emulator.handlers import buckets
        from gcp_storage_emulator.storage import Storage

        self.storage = Storage(use_memory_fs=True)
        self.fault: Fault = lambda method, name: None
        buckets.create_bucket("test", self.storage)
        super().__init__(("127.0.0.1", port), functools.partial(_handler(), self.storage))

    def handle_error(self, request, client_address):
        """A killed client leaves a broken connection, which is expected."""

    def generation(self, name: str) -> str:
        bucket, _, key = name.partition("/")
        return str(self.storage.objects.get(bucket, {}).get(key, {}).get("generation", 0))


@contextlib.contextmanager
def serving(port: int = 0) -> Iterator[Emulator]:
    """Runs the emulator in a thread, and points this process and its children at it."""
    require_isolation()
    logging.getLogger("gcp_storage_emulator").setLevel(logging.CRITICAL)
    with Emulator(port) as emulator:
        address = f"http://127.0.0.1:{emulator.server_port}"
        for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
            del os.environ[name]
        os.environ.update(SETTINGS, TENSORSTORE_GCS_HTTP_URL=address, STORAGE_EMULATOR_HOST=address)
        threading.Thread(target=emulator.serve_forever, daemon=True).start()
        try:
            yield emulator
        finally:
            emulator.shutdown()


def _handler():
    from gcp_storage_emulator.handlers import objects
    from gcp_storage_emulator.server import RequestHandler

    class Handler(RequestHandler):
        def parse_request(self):
            if not super().parse_request():
                return False
            url = urlparse(self.path)
            query = {key: values[0] for key, values in parse_qs(url.query).items()}
            bucket, _, key = url.path.partition("/b/")[2].partition("/o")
            key = unquote(key.removeprefix("/")) or query.get("name", "")
            self.object = f"{bucket}/{key}"
            status = self.server.fault(self.command, self.object) or self.precondition(query)
            empty = self.headers.get("Content-Length") == "0" and query.get("uploadType") == "media"
            if status:
                self.rfile.read(int(self.headers.get("Content-Length", 0)))
                self.refuse(HTTPStatus(status))
            elif empty:  # the emulator crashes on an upload without a body
                self.upload_empty(bucket, key)
            elif "startOffset" in query:
                self.list_range(bucket, query["startOffset"], query.get("endOffset"))
            else:
                return True
            return False

        def list_range(self, bucket, start, end):
            if bucket not in self.storage.buckets:
                self.refuse(HTTPStatus.NOT_FOUND)
                return
            stored = self.storage.objects.get(bucket, {})
            names = [name for name in sorted(stored) if start <= name and (not end or name < end)]
            self.answer(HTTPStatus.OK, {"items": [stored[name] for name in names]})

        def precondition(self, query):
            generation = self.server.generation(self.object)
            if self.command != "POST" and generation == "0":
                return None  # the emulator answers 404
            if query.get("ifGenerationMatch", generation) != generation:
                return HTTPStatus.PRECONDITION_FAILED
            return None

        def refuse(self, status):
            self.answer(status, {"error": {"code": status.value, "message": status.phrase}})

        def upload_empty(self, bucket, key):
            base = f"http://{self.headers['Host']}"
            resource = objects._make_object_resource(base, bucket, key, "text/plain", "0")
            resource = objects._checksums(b"", resource)
            self.storage.create_file(bucket, key, b"", resource)
            self.answer(HTTPStatus.OK, resource)

        def answer(self, status, content):
            body = json.dumps(content).encode()
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def end_headers(self):
            self.send_header("x-goog-generation", self.server.generation(self.object))
            super().end_headers()

    return Handler
