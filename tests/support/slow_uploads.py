"""Many trainers on slow links at a test's own Kafka: each logs in, and sends an update's record piece by piece.

Usage, also in a pod: python slow_uploads.py HOST:PORT PASSWORD_FILE COUNT    (prints how many were completed)
"""

import asyncio
import resource
import struct
import sys
from pathlib import Path

RECORD_BYTES = 880_000
PIECES = 10
_SASL_HANDSHAKE, _API_VERSIONS, _SASL_AUTHENTICATE = 17, 18, 36


def build_request(api: int, version: int, body: bytes) -> bytes:
    """A request with its size, and a header without a client's name."""
    request = struct.pack(">hhih", api, version, 0, -1) + body
    return struct.pack(">i", len(request)) + request


async def read_answer(reader: asyncio.StreamReader) -> None:
    (size,) = struct.unpack(">i", await reader.readexactly(4))
    (error,) = struct.unpack_from(">h", await reader.readexactly(size), 4)
    assert error == 0, error


async def upload(address: str, password: bytes, logins: asyncio.Semaphore, together: asyncio.Barrier) -> None:
    host, _, port = address.rpartition(":")
    login = b"\0flobc\0" + password
    async with logins:  # Kafka's queue of new connections is short
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(build_request(_SASL_HANDSHAKE, 1, b"\0\5PLAIN"))
        await read_answer(reader)
        writer.write(build_request(_SASL_AUTHENTICATE, 0, struct.pack(">i", len(login)) + login))
        await read_answer(reader)
    await together.wait()

    step = len(REQUEST) // PIECES + 1
    for start in range(0, len(REQUEST), step):
        writer.write(REQUEST[start : start + step])
        await writer.drain()
        await asyncio.sleep(1)
    await read_answer(reader)
    writer.close()


async def upload_all(address: str, password: bytes, count: int) -> int:
    logins, together = asyncio.Semaphore(20), asyncio.Barrier(count)
    return len(await asyncio.gather(*(upload(address, password, logins, together) for _ in range(count))))


# A broker holds the bytes of any request alike. This one changes no topic: Kafka ignores what follows its header.
REQUEST = memoryview(build_request(_API_VERSIONS, 0, bytes(RECORD_BYTES)))

if __name__ == "__main__":
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    print(asyncio.run(upload_all(sys.argv[1], Path(sys.argv[2]).read_bytes(), int(sys.argv[3]))))
