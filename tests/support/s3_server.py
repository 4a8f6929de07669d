"""An S3 server in this process."""

import threading
import uuid
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import boto3
import httpx
import pytest
from moto.server import ThreadedMotoServer


@pytest.fixture(scope="session")
def s3_address() -> Iterator[str]:
    """The server's URL."""
    server = ThreadedMotoServer("127.0.0.1", port=0, verbose=False)
    server.start()
    host, port = server.get_host_and_port()
    yield f"http://{host}:{port}"
    server.stop()


@contextmanager
def serving_unreliably(address: str, failures: int) -> Iterator[tuple[str, Counter]]:
    """Relay to a server. Each method gets 503 so many times at first, and the first download of a range is cut.

    Yields the relay's URL, and the count of each fault.
    """
    faults = Counter()

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def relay(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"] or 0))
            if faults[self.command] < failures:
                faults[self.command] += 1
                answer = httpx.Response(503, content=b"<Error><Code>SlowDown</Code></Error>")
            else:
                answer = httpx.request(self.command, address + self.path, headers=dict(self.headers), content=body)

            self.send_response(answer.status_code)
            for name, value in answer.headers.items():
                self.send_header(name, value)
            self.send_header("Connection", "close")
            self.end_headers()
            is_cut = answer.status_code == httpx.codes.PARTIAL_CONTENT and not faults["cut"]
            faults["cut"] += is_cut
            self.wfile.write(answer.content[: len(answer.content) // 2] if is_cut else answer.content)

        do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = relay  # noqa: N815

        def log_message(self, *arguments: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", faults
        finally:
            server.shutdown()


@pytest.fixture
def bucket(s3_address: str, monkeypatch: pytest.MonkeyPatch) -> str:
    """An empty bucket, as ``s3://NAME``. The environment says where it is, as for any AWS tool."""
    settings = {"ENDPOINT_URL": s3_address, "REGION": "eu-central-1"}
    settings |= {"ACCESS_KEY_ID": "test", "SECRET_ACCESS_KEY": "test"}
    for name, value in settings.items():
        monkeypatch.setenv(f"AWS_{name}", value)
    name = f"test-{uuid.uuid4().hex}"
    boto3.client("s3", region_name="us-east-1").create_bucket(Bucket=name)
    return f"s3://{name}"
