"""Read the header and the vector in an exported model's folder, and check that its chain has certified them."""

import json
from pathlib import Path
from typing import Any

import numpy as np

from flobc.chain.model_folder import FORMAT, MANIFEST, VECTOR
from flobc.errors import DataError, ProtocolError
from flobc.host.documents import read_document
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.learning.task_api.task import Vector
from flobc.old_formats.layouts import decode_stored
from flobc.protocol.blocks import CertifiedHeader, Header, Reconfigurations, compute_header_digest
from flobc.protocol.certificates import verify_certified_headers
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.messages import Seal
from flobc.protocol.versions import read_format


def read_manifest(folder: Path, version: int) -> tuple[dict[str, Any], CertifiedHeader | None, Reconfigurations]:
    """Return the manifest, the model's header (None at height 0) and the reconfigurations, all unchecked.

    Raises:
        DataError: The manifest is damaged.
        OSError: It is missing or unreadable.
    """
    try:
        manifest = json.loads(read_document(folder / MANIFEST))
        read_format(FORMAT, manifest, MANIFEST)
        manifest["files"] = {**manifest["files"]}  # raises TypeError unless it is a mapping
        reconfigurations = tuple(
            decode_stored(CertifiedHeader, bytes.fromhex(item), version) for item in manifest["reconfigurations"]
        )
        if manifest["header"] is None:
            return manifest, None, reconfigurations

        header = decode_stored(Header, bytes.fromhex(manifest["header"]), version)
        digest = compute_header_digest(header)
        seals = tuple(
            Seal(
                header.chain, bytes.fromhex(item["validator"]), header.height, digest, bytes.fromhex(item["signature"])
            )
            for item in manifest["certificate"]
        )
    except (ValueError, TypeError, KeyError, RecursionError, ProtocolError) as error:
        raise DataError(f"{MANIFEST} is damaged ({error})") from error

    return manifest, CertifiedHeader(header, seals), reconfigurations


def certify_headers(genesis: Genesis, claimed: Reconfigurations, head: CertifiedHeader | None) -> Reconfigurations:
    """Check the certificates of the reconfigurations and of the model's header. Return the proved reconfigurations.

    Raises:
        VerificationError: A header is not certified.
    """
    headers = claimed if head is None else (*claimed, head)
    return verify_certified_headers(genesis, get_chain_id(genesis), (), headers)


def read_vector(folder: Path, genesis: Genesis, digest: str) -> Vector:
    """Return the folder's model of shape (D,), which must have this digest in hexadecimal.

    Raises:
        DataError: It is another model.
        OSError: Its file is missing or unreadable.
    """
    spec = genesis.model
    has_size = (folder / VECTOR).stat().st_size == 4 * spec.size  # float32
    vector = np.fromfile(folder / VECTOR, "<f4") if has_size else None
    if vector is None or compute_model_digest(vector, spec.chunk_size, genesis.version).hex() != digest:
        raise DataError(f"{VECTOR} is not the certified model")
    return vector
