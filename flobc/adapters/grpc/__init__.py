"""gRPC servers that give access to the stores of ledgers and validators, and clients for these servers."""

from flobc.adapters.grpc.clients import BlobClient
from flobc.adapters.grpc.connections import Timeouts, TlsSettings, is_serving
from flobc.adapters.grpc.servers import BlobServer

__all__ = ["BlobClient", "BlobServer", "Timeouts", "TlsSettings", "is_serving"]
