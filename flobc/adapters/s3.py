"""An object store in a bucket of Amazon S3 or of any store with the same interface.

Endpoint, region and credentials come from the environment, as for every AWS tool: ``AWS_ENDPOINT_URL``, ``AWS_REGION``,
``AWS_ACCESS_KEY_ID``, ``AWS_SECRET_ACCESS_KEY``, ``AWS_CA_BUNDLE``, a profile, or the role of a pod.
"""

import io
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import IO, Any

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError, ConnectionError, HTTPClientError, IncompleteReadError

from flobc.errors import TransientError, UsageError
from flobc.ports.remote_file import open_remote_file

SCHEME = "s3://"
RETRY_S = 5.0
ATTEMPTS = 7
"""How often a request is made. boto3's pauses between them add up to about half a minute."""
PIECE_BYTES = 32 << 20
"""Size of an upload's pieces. One is in memory. A store accepts 10,000 of them, so a file has at most 335 GB."""
BLOCK_BYTES = 4 << 20
"""How much is downloaded at a time."""
_DEFAULT_REGION = "us-east-1"
"""Signatures contain a region. Other stores than Amazon's usually accept this one."""


class BucketStore:
    """Stores files in a bucket, below a prefix.

    Every method raises TransientError if the store fails or does not answer, and UsageError if it refuses the request.

    Args:
        address: ``s3://BUCKET`` or ``s3://BUCKET/PREFIX``.

    Raises:
        UsageError: If the address names no bucket, or the configuration is unusable.
    """

    def __init__(self, address: str) -> None:
        path = address.removeprefix(SCHEME).strip("/")
        self.name = SCHEME + path
        self._bucket, _, prefix = path.partition("/")
        if not self._bucket:
            raise UsageError(f"{address} names no bucket; write s3://BUCKET/PREFIX.")
        self._prefix = f"{prefix}/" if prefix else ""

        with self._translating_errors("use"):
            session = boto3.session.Session()
            region = session.region_name or os.environ.get("AWS_REGION") or _DEFAULT_REGION
            self._client: Any = session.client("s3", region_name=region, config=_build_config())

    def list_names(self) -> list[str]:
        """Return the names of all files, in ascending order."""
        with self._translating_errors("read"):
            pages = self._client.get_paginator("list_objects_v2").paginate(Bucket=self._bucket, Prefix=self._prefix)
            keys = [item["Key"].removeprefix(self._prefix) for page in pages for item in page.get("Contents", ())]
        return sorted(key for key in keys if key and "/" not in key)

    def open(self, name: str) -> IO[bytes]:
        """Open a file for reading. It is downloaded while it is read."""
        key = self._prefix + name
        with self._translating_errors("read"):
            size_bytes = self._client.head_object(Bucket=self._bucket, Key=key)["ContentLength"]

        def fetch(first: int, last: int) -> bytes:
            with self._translating_errors("read"):
                return self._download(key, f"bytes={first}-{last}")

        return open_remote_file(fetch, size_bytes, BLOCK_BYTES)

    def _download(self, key: str, byte_range: str, attempts: int = ATTEMPTS) -> bytes:
        """Return a part of a file. boto3 repeats a request only until the answer's headers have come."""
        body = self._client.get_object(Bucket=self._bucket, Key=key, Range=byte_range)["Body"]
        try:
            data: bytes = body.read()
        except HTTPClientError, IncompleteReadError:
            if attempts == 1:
                raise
            return self._download(key, byte_range, attempts - 1)
        return data

    @contextmanager
    def writing(self, name: str) -> Iterator[IO[bytes]]:
        """Context manager: yield a file that is uploaded while it is written, and appears when the upload is complete.

        An upload that was not completed is aborted. If the process is killed, its data stays invisible in the bucket
        until a lifecycle rule removes it (``AbortIncompleteMultipartUpload``).
        """
        target = {"Bucket": self._bucket, "Key": self._prefix + name}
        with self._translating_errors("write"):
            target["UploadId"] = self._client.create_multipart_upload(**target)["UploadId"]
            try:
                with _Upload(partial(self._client.upload_part, **target)) as file:
                    yield file  # type: ignore[misc]
                    file.send_piece()  # the last one
                self._client.complete_multipart_upload(**target, MultipartUpload={"Parts": file.parts})
            except BaseException:
                with suppress(BotoCoreError, ClientError):
                    self._client.abort_multipart_upload(**target)
                raise

    @contextmanager
    def _translating_errors(self, verb: str) -> Iterator[None]:
        try:
            yield
        except (ConnectionError, HTTPClientError, IncompleteReadError) as error:
            raise TransientError(
                f"No S3 store answers for {self.name} ({error}); check AWS_ENDPOINT_URL, or try again later.", RETRY_S
            ) from error
        except (BotoCoreError, ClientError, boto3.exceptions.Boto3Error) as error:
            if isinstance(error, ClientError) and _is_transient(error.response):
                raise TransientError(f"Cannot {verb} {self.name} now ({error}); try again later.", RETRY_S) from error
            raise UsageError(
                f"Cannot {verb} {self.name} ({error}); check the bucket's name, AWS_ENDPOINT_URL and the credentials."
            ) from error


def _is_transient(response: Any) -> bool:
    """Return whether an answer blames the store's state. S3 gives a slow upload the status 400."""
    status = response.get("ResponseMetadata", {}).get("HTTPStatusCode")
    return status in (408, 429, 500, 502, 503, 504) or response.get("Error", {}).get("Code") == "RequestTimeout"


def _build_config() -> Config:
    # Stores other than Amazon's may reject the checksums that boto3 adds by default.
    return Config(
        retries={"mode": "standard", "total_max_attempts": ATTEMPTS},
        request_checksum_calculation="when_required",
        response_checksum_validation="when_required",
    )


class _Upload(io.RawIOBase):
    """A file whose data ``send`` uploads in pieces. Some stores require that all except the last have the same size."""

    def __init__(self, send: Callable[..., Any]) -> None:
        super().__init__()
        self._send = send
        self._waiting = bytearray()
        self.parts: list[dict[str, Any]] = []

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        self._waiting += data
        while len(self._waiting) > PIECE_BYTES:
            self.send_piece()
        return memoryview(data).nbytes

    def send_piece(self) -> None:
        """Upload the next piece."""
        number = len(self.parts) + 1
        response = self._send(PartNumber=number, Body=bytes(self._waiting[:PIECE_BYTES]))
        self.parts.append({"PartNumber": number, "ETag": response["ETag"]})
        del self._waiting[:PIECE_BYTES]
