"""Encodes Flower's records as JSON, to store a client's state and its replies. Flower has no public function for it."""

import base64
import json
from collections.abc import Mapping
from typing import Any

from flwr.app import Array, ArrayRecord, ConfigRecord, MetricRecord, RecordDict

_KINDS = {"arrays": ArrayRecord, "config": ConfigRecord, "metrics": MetricRecord}


def encode_records(groups: Mapping[int, RecordDict]) -> bytes:
    """Return the records of several clients, by their ids. Clients, records and values keep their order.

    >>> decode_records(encode_records({7: RecordDict({"own": ConfigRecord({"key": b"1"})})}))[7]["own"]["key"]
    b'1'
    """
    listed = [[node, [_list_record(*item) for item in records.items()]] for node, records in groups.items()]
    return json.dumps(listed, default=_encode_value).encode()


def decode_records(encoded: bytes) -> dict[int, RecordDict]:
    """Return the records from the result of :func:`encode_records`.

    Raises:
        ValueError: The bytes are damaged.
    """
    try:
        return {
            node: RecordDict({name: _KINDS[kind](dict(values)) for name, kind, values in records})
            for node, records in json.loads(encoded, object_hook=_decode_value)
        }
    except (KeyError, TypeError) as error:
        raise ValueError(f"These are not records: {error}") from error


def _list_record(name: str, record: Any) -> list[Any]:
    (kind,) = (kind for kind, holder in _KINDS.items() if isinstance(record, holder))
    return [name, kind, list(record.items())]


def _encode_value(value: Array | bytes) -> dict[str, Any]:
    if isinstance(value, bytes):
        return {"base64": base64.b64encode(value).decode()}
    return {"dtype": value.dtype, "shape": value.shape, "stype": value.stype, "data": value.data}


def _decode_value(fields: dict[str, Any]) -> Array | bytes:
    if "base64" in fields:
        return base64.b64decode(fields["base64"], validate=True)
    return Array(fields["dtype"], tuple(fields["shape"]), fields["stype"], fields["data"])
