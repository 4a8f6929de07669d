"""The gRPC services of proto/flobc/v1: their client stubs, and how a server offers them.

Both are built from the services' descriptors. The code that gRPC's compiler writes for this purpose works only with
versions of grpcio that are at least as new as the compiler.
"""

from typing import Any, ClassVar

import grpc
from google.protobuf.message_factory import GetMessageClass

from flobc.adapters.grpc.generated import blobs_pb2, ledger_pb2

LEDGER = ledger_pb2.DESCRIPTOR.services_by_name["Ledger"]
BLOBS = blobs_pb2.DESCRIPTOR.services_by_name["Blobs"]


class Stub:
    """The methods of one service on one channel, with the names in the .proto file."""

    service: ClassVar[Any]

    def __init__(self, channel: grpc.Channel) -> None:
        for method in self.service.methods:
            call = channel.unary_stream if method.server_streaming else channel.unary_unary
            path = f"/{self.service.full_name}/{method.name}"
            request = GetMessageClass(method.input_type)
            response = GetMessageClass(method.output_type)
            setattr(self, method.name, call(path, request.SerializeToString, response.FromString))

    def __getattr__(self, name: str) -> Any:
        # only for names that __init__ did not set
        raise AttributeError(f"The service {self.service.full_name} has no method {name}.")


class LedgerStub(Stub):
    """Client of the service Ledger."""

    service = LEDGER


class BlobsStub(Stub):
    """Client of the service Blobs."""

    service = BLOBS


def add_service(service: Any, servicer: object, server: grpc.aio.Server) -> None:
    """Let a server answer the calls of a service with the methods of ``servicer`` that have the same names."""
    handlers = {}
    for method in service.methods:
        answer = getattr(servicer, method.name)
        read = GetMessageClass(method.input_type).FromString
        if method.server_streaming:
            handlers[method.name] = grpc.unary_stream_rpc_method_handler(answer, read, _serialise)
        else:
            handlers[method.name] = grpc.unary_unary_rpc_method_handler(answer, read, _serialise)

    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(service.full_name, handlers),))


def _serialise(response: Any) -> Any:
    """Return the bytes of a response, which the method may have serialised itself."""
    return response if isinstance(response, bytes) else response.SerializeToString()
