#!/bin/sh
# kubernetes 37.0.2: closing a forwarded port while some of the pod's bytes are unread ends the library's thread with a
# traceback, and leaves its websocket open.
#
# `portforward` copies between the websocket and a socket pair in a thread of its own, which expects only an orderly end.
# A gRPC client that hangs up usually has unread bytes. Workaround: shut down the socket for writing, and read to its end.
#
# Seen:
#   close: thread's errors ['ConnectionResetError'], websocket still open True
#   shut down and read: thread's errors [], websocket still open False
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check --no-compile kubernetes==37.0.2 websockets==15.0.1
"$folder/venv/bin/python" - >"$folder/seen" <<'PYTHON'
import select
import socket
import threading

from kubernetes import client
from kubernetes.stream import portforward
from websockets.exceptions import ConnectionClosed
from websockets.sync.server import serve

PORT = 7000


def answer(connection):
    """The API server's side: announce the channels of data and of errors, and send a greeting."""
    for channel in (0, 1):
        connection.send(bytes([channel]) + PORT.to_bytes(2, "little"))
    connection.send(b"\0hello")
    try:
        connection.recv()
    except ConnectionClosed:
        pass


server = serve(answer, "127.0.0.1", 0, subprotocols=["v5.channel.k8s.io", "v4.channel.k8s.io"])
threading.Thread(target=server.serve_forever, daemon=True).start()
settings = client.Configuration(host=f"http://127.0.0.1:{server.socket.getsockname()[1]}")
for way in ("close", "shut down and read"):
    errors = []
    threading.excepthook = lambda raised, errors=errors: errors.append(raised.exc_type.__name__)
    core = client.CoreV1Api(client.ApiClient(settings))
    forward = portforward(core.connect_get_namespaced_pod_portforward, "pod", "default", ports=str(PORT))
    (thread,) = (each for each in threading.enumerate() if "port forward" in each.name)
    port = forward.socket(PORT)
    select.select([port], [], [])
    if way != "close":
        port.shutdown(socket.SHUT_WR)
        while port.recv(100):
            pass
    forward.close()
    thread.join()
    print(f"{way}: thread's errors {errors}, websocket still open {forward.connected}")
    forward.websocket.close()
PYTHON
cat "$folder/seen"
sed -n 's/^#   //p' "$0" | diff - "$folder/seen"
