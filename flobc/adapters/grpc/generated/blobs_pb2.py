"""Generated from proto/ by `make proto`; not to be edited."""

from google.protobuf import descriptor_pool, message_factory
from . import pieces_pb2  # the descriptors below refer to its messages

DESCRIPTOR = descriptor_pool.Default().AddSerializedFile(b'\n\x14flobc/v1/blobs.proto\x12\x08flobc.v1\x1a\x15flobc/v1/pieces.proto"L\n\x11GetPayloadRequest\x12\x16\n\x06update\x18\x01 \x01(\x0cR\x06update\x12\x1f\n\x0bfirst_chunk\x18\x02 \x01(\rR\nfirstChunk"N\n\x12GetPayloadResponse\x12\x18\n\x06header\x18\x01 \x01(\x0cH\x00R\x06header\x12\x16\n\x05chunk\x18\x02 \x01(\x0cH\x00R\x05chunkB\x06\n\x04part"O\n\x14BlobsGetModelRequest\x12\x16\n\x06digest\x18\x01 \x01(\x0cR\x06digest\x12\x1f\n\x0bfirst_piece\x18\x02 \x01(\rR\nfirstPiece"n\n\x15BlobsGetModelResponse\x125\n\x08contents\x18\x01 \x01(\x0b2\x17.flobc.v1.ModelContentsH\x00R\x08contents\x12\x16\n\x05piece\x18\x02 \x01(\x0cH\x00R\x05pieceB\x06\n\x04part"N\n\x13BlobsGetStepRequest\x12\x16\n\x06digest\x18\x01 \x01(\x0cR\x06digest\x12\x1f\n\x0bfirst_piece\x18\x02 \x01(\rR\nfirstPiece"h\n\x14BlobsGetStepResponse\x120\n\x08contents\x18\x01 \x01(\x0b2\x12.flobc.v1.ContentsH\x00R\x08contents\x12\x16\n\x05piece\x18\x02 \x01(\x0cH\x00R\x05pieceB\x06\n\x04part"\x1b\n\x19BlobsGetCheckpointRequest"n\n\x1aBlobsGetCheckpointResponse\x120\n\x08contents\x18\x01 \x01(\x0b2\x12.flobc.v1.ContentsH\x00R\x08contents\x12\x16\n\x05piece\x18\x02 \x01(\x0cH\x00R\x05pieceB\x06\n\x04part2\xcb\x02\n\x05Blobs\x12I\n\nGetPayload\x12\x1b.flobc.v1.GetPayloadRequest\x1a\x1c.flobc.v1.GetPayloadResponse0\x01\x12M\n\x08GetModel\x12\x1e.flobc.v1.BlobsGetModelRequest\x1a\x1f.flobc.v1.BlobsGetModelResponse0\x01\x12J\n\x07GetStep\x12\x1d.flobc.v1.BlobsGetStepRequest\x1a\x1e.flobc.v1.BlobsGetStepResponse0\x01\x12\\\n\rGetCheckpoint\x12#.flobc.v1.BlobsGetCheckpointRequest\x1a$.flobc.v1.BlobsGetCheckpointResponse0\x01b\x06proto3')
GetPayloadRequest = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["GetPayloadRequest"])
GetPayloadResponse = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["GetPayloadResponse"])
BlobsGetModelRequest = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["BlobsGetModelRequest"])
BlobsGetModelResponse = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["BlobsGetModelResponse"])
BlobsGetStepRequest = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["BlobsGetStepRequest"])
BlobsGetStepResponse = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["BlobsGetStepResponse"])
BlobsGetCheckpointRequest = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["BlobsGetCheckpointRequest"])
BlobsGetCheckpointResponse = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["BlobsGetCheckpointResponse"])
