#!/bin/sh
# grpcio 1.85.1 on Linux: over a slow link, `server.stop(grace)` loses the end of a stream that finished within the grace.
#
# The server closes its socket when the last call has handed its bytes to the kernel, not when the client has them. The
# client still sends window updates and pings, so the kernel resets the connection and drops what it has not sent. The
# handler sees no error. Without a slow link, this is rare.
# Workaround: let clients resume a download at another server.
#
# Seen:
#   the server runs on: handler finished True, client has everything True, OK
#   the server stops: handler finished True, client has everything False, UNAVAILABLE
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check --no-compile grpcio==1.85.1
"$folder/venv/bin/python" - >"$folder/seen" 2>"$folder/log" <<'PYTHON' || { cat "$folder/log"; exit 1; }
import contextlib
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import grpc

PIECES = 8


def forward(source, target):
    """Copy about 3 MB per second, and everything that the source gives."""
    with contextlib.suppress(OSError):
        while data := source.recv(16_384):
            with contextlib.suppress(OSError):
                target.sendall(data)
            time.sleep(0.005)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_WR)


def link(listener, port):
    ends = (listener.accept()[0], socket.create_connection(("127.0.0.1", port)))
    for pair in (ends, ends[::-1]):
        threading.Thread(target=forward, args=pair, daemon=True).start()


def download(stops):
    finished = threading.Event()

    def send(request, context):
        yield b""
        time.sleep(1)  # the stop begins meanwhile
        yield from [bytes(512 * 1024)] * PIECES
        finished.set()

    handler = grpc.method_handlers_generic_handler("Models", {"Get": grpc.unary_stream_rpc_method_handler(send)})
    server = grpc.server(ThreadPoolExecutor(1), [handler])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    listener = socket.create_server(("127.0.0.1", 0))
    threading.Thread(target=link, args=(listener, port), daemon=True).start()
    with grpc.insecure_channel(f"127.0.0.1:{listener.getsockname()[1]}", [("grpc.enable_http_proxy", 0)]) as channel:
        call = channel.unary_stream("/Models/Get")(b"")
        next(call)
        if stops:
            server.stop(grace=600)
        count = 0
        with contextlib.suppress(grpc.RpcError):
            for _ in call:
                count += 1
    server.stop(0).wait()
    return f"handler finished {finished.is_set()}, client has everything {count == PIECES}, {call.code().name}"


print("the server runs on:", download(stops=False))
print("the server stops:", download(stops=True))
PYTHON
cat "$folder/seen"
sed -n 's/^#   //p' "$0" | diff - "$folder/seen"
