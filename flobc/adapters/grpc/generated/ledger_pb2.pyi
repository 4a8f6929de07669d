from . import pieces_pb2 as _pieces_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class GetHeadRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetHeadResponse(_message.Message):
    __slots__ = ("block",)
    BLOCK_FIELD_NUMBER: _ClassVar[int]
    block: bytes
    def __init__(self, block: _Optional[bytes] = ...) -> None: ...

class GetBlockRequest(_message.Message):
    __slots__ = ("height",)
    HEIGHT_FIELD_NUMBER: _ClassVar[int]
    height: int
    def __init__(self, height: _Optional[int] = ...) -> None: ...

class GetBlockResponse(_message.Message):
    __slots__ = ("contents", "piece")
    CONTENTS_FIELD_NUMBER: _ClassVar[int]
    PIECE_FIELD_NUMBER: _ClassVar[int]
    contents: _pieces_pb2.Contents
    piece: bytes
    def __init__(self, contents: _Optional[_Union[_pieces_pb2.Contents, _Mapping]] = ..., piece: _Optional[bytes] = ...) -> None: ...

class ListBlocksRequest(_message.Message):
    __slots__ = ("from_height", "limit")
    FROM_HEIGHT_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    from_height: int
    limit: int
    def __init__(self, from_height: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class ListBlocksResponse(_message.Message):
    __slots__ = ("blocks", "next_height")
    BLOCKS_FIELD_NUMBER: _ClassVar[int]
    NEXT_HEIGHT_FIELD_NUMBER: _ClassVar[int]
    blocks: _containers.RepeatedScalarFieldContainer[bytes]
    next_height: int
    def __init__(self, blocks: _Optional[_Iterable[bytes]] = ..., next_height: _Optional[int] = ...) -> None: ...

class FollowRequest(_message.Message):
    __slots__ = ("from_height", "for_trainer", "keys")
    FROM_HEIGHT_FIELD_NUMBER: _ClassVar[int]
    FOR_TRAINER_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    from_height: int
    for_trainer: bool
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, from_height: _Optional[int] = ..., for_trainer: _Optional[bool] = ..., keys: _Optional[_Iterable[bytes]] = ...) -> None: ...

class FollowResponse(_message.Message):
    __slots__ = ("block", "state", "next_step")
    BLOCK_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    NEXT_STEP_FIELD_NUMBER: _ClassVar[int]
    block: bytes
    state: bytes
    next_step: bytes
    def __init__(self, block: _Optional[bytes] = ..., state: _Optional[bytes] = ..., next_step: _Optional[bytes] = ...) -> None: ...

class GetModelRequest(_message.Message):
    __slots__ = ("digest", "height", "first_piece")
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    HEIGHT_FIELD_NUMBER: _ClassVar[int]
    FIRST_PIECE_FIELD_NUMBER: _ClassVar[int]
    digest: bytes
    height: int
    first_piece: int
    def __init__(self, digest: _Optional[bytes] = ..., height: _Optional[int] = ..., first_piece: _Optional[int] = ...) -> None: ...

class GetModelResponse(_message.Message):
    __slots__ = ("contents", "piece")
    CONTENTS_FIELD_NUMBER: _ClassVar[int]
    PIECE_FIELD_NUMBER: _ClassVar[int]
    contents: _pieces_pb2.ModelContents
    piece: bytes
    def __init__(self, contents: _Optional[_Union[_pieces_pb2.ModelContents, _Mapping]] = ..., piece: _Optional[bytes] = ...) -> None: ...

class GetStepRequest(_message.Message):
    __slots__ = ("digest", "first_piece")
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    FIRST_PIECE_FIELD_NUMBER: _ClassVar[int]
    digest: bytes
    first_piece: int
    def __init__(self, digest: _Optional[bytes] = ..., first_piece: _Optional[int] = ...) -> None: ...

class GetStepResponse(_message.Message):
    __slots__ = ("contents", "piece")
    CONTENTS_FIELD_NUMBER: _ClassVar[int]
    PIECE_FIELD_NUMBER: _ClassVar[int]
    contents: _pieces_pb2.Contents
    piece: bytes
    def __init__(self, contents: _Optional[_Union[_pieces_pb2.Contents, _Mapping]] = ..., piece: _Optional[bytes] = ...) -> None: ...

class GetProofRequest(_message.Message):
    __slots__ = ("height", "update")
    HEIGHT_FIELD_NUMBER: _ClassVar[int]
    UPDATE_FIELD_NUMBER: _ClassVar[int]
    height: int
    update: bytes
    def __init__(self, height: _Optional[int] = ..., update: _Optional[bytes] = ...) -> None: ...

class GetProofResponse(_message.Message):
    __slots__ = ("proof",)
    PROOF_FIELD_NUMBER: _ClassVar[int]
    proof: bytes
    def __init__(self, proof: _Optional[bytes] = ...) -> None: ...

class GetStateRequest(_message.Message):
    __slots__ = ("digest", "height")
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    HEIGHT_FIELD_NUMBER: _ClassVar[int]
    digest: bytes
    height: int
    def __init__(self, digest: _Optional[bytes] = ..., height: _Optional[int] = ...) -> None: ...

class GetStateResponse(_message.Message):
    __slots__ = ("contents", "piece")
    CONTENTS_FIELD_NUMBER: _ClassVar[int]
    PIECE_FIELD_NUMBER: _ClassVar[int]
    contents: _pieces_pb2.Contents
    piece: bytes
    def __init__(self, contents: _Optional[_Union[_pieces_pb2.Contents, _Mapping]] = ..., piece: _Optional[bytes] = ...) -> None: ...

class GetStateProofRequest(_message.Message):
    __slots__ = ("digest", "keys")
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    digest: bytes
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, digest: _Optional[bytes] = ..., keys: _Optional[_Iterable[bytes]] = ...) -> None: ...

class GetStateProofResponse(_message.Message):
    __slots__ = ("contents", "piece")
    CONTENTS_FIELD_NUMBER: _ClassVar[int]
    PIECE_FIELD_NUMBER: _ClassVar[int]
    contents: _pieces_pb2.Contents
    piece: bytes
    def __init__(self, contents: _Optional[_Union[_pieces_pb2.Contents, _Mapping]] = ..., piece: _Optional[bytes] = ...) -> None: ...

class ListNoticesRequest(_message.Message):
    __slots__ = ("trainers",)
    TRAINERS_FIELD_NUMBER: _ClassVar[int]
    trainers: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, trainers: _Optional[_Iterable[bytes]] = ...) -> None: ...

class TrainerNotice(_message.Message):
    __slots__ = ("trainer", "kind", "cause", "message")
    TRAINER_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    CAUSE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    trainer: bytes
    kind: str
    cause: str
    message: str
    def __init__(self, trainer: _Optional[bytes] = ..., kind: _Optional[str] = ..., cause: _Optional[str] = ..., message: _Optional[str] = ...) -> None: ...

class ListNoticesResponse(_message.Message):
    __slots__ = ("notices",)
    NOTICES_FIELD_NUMBER: _ClassVar[int]
    notices: _containers.RepeatedCompositeFieldContainer[TrainerNotice]
    def __init__(self, notices: _Optional[_Iterable[_Union[TrainerNotice, _Mapping]]] = ...) -> None: ...

class GetPulseRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetPulseResponse(_message.Message):
    __slots__ = ("age_s", "round_s", "lacks", "is_quiet", "is_over")
    AGE_S_FIELD_NUMBER: _ClassVar[int]
    ROUND_S_FIELD_NUMBER: _ClassVar[int]
    LACKS_FIELD_NUMBER: _ClassVar[int]
    IS_QUIET_FIELD_NUMBER: _ClassVar[int]
    IS_OVER_FIELD_NUMBER: _ClassVar[int]
    age_s: float
    round_s: float
    lacks: str
    is_quiet: bool
    is_over: bool
    def __init__(self, age_s: _Optional[float] = ..., round_s: _Optional[float] = ..., lacks: _Optional[str] = ..., is_quiet: _Optional[bool] = ..., is_over: _Optional[bool] = ...) -> None: ...

class GetGenesisRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetGenesisResponse(_message.Message):
    __slots__ = ("contents", "piece")
    CONTENTS_FIELD_NUMBER: _ClassVar[int]
    PIECE_FIELD_NUMBER: _ClassVar[int]
    contents: _pieces_pb2.Contents
    piece: bytes
    def __init__(self, contents: _Optional[_Union[_pieces_pb2.Contents, _Mapping]] = ..., piece: _Optional[bytes] = ...) -> None: ...

class GetCheckpointRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetCheckpointResponse(_message.Message):
    __slots__ = ("contents", "piece")
    CONTENTS_FIELD_NUMBER: _ClassVar[int]
    PIECE_FIELD_NUMBER: _ClassVar[int]
    contents: _pieces_pb2.Contents
    piece: bytes
    def __init__(self, contents: _Optional[_Union[_pieces_pb2.Contents, _Mapping]] = ..., piece: _Optional[bytes] = ...) -> None: ...

class GetBestRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetBestResponse(_message.Message):
    __slots__ = ("block", "child")
    BLOCK_FIELD_NUMBER: _ClassVar[int]
    CHILD_FIELD_NUMBER: _ClassVar[int]
    block: bytes
    child: bytes
    def __init__(self, block: _Optional[bytes] = ..., child: _Optional[bytes] = ...) -> None: ...

class GetStudyRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetStudyResponse(_message.Message):
    __slots__ = ("contents", "piece")
    CONTENTS_FIELD_NUMBER: _ClassVar[int]
    PIECE_FIELD_NUMBER: _ClassVar[int]
    contents: _pieces_pb2.Contents
    piece: bytes
    def __init__(self, contents: _Optional[_Union[_pieces_pb2.Contents, _Mapping]] = ..., piece: _Optional[bytes] = ...) -> None: ...

class ListArchiveRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListArchiveResponse(_message.Message):
    __slots__ = ("contents", "piece")
    CONTENTS_FIELD_NUMBER: _ClassVar[int]
    PIECE_FIELD_NUMBER: _ClassVar[int]
    contents: _pieces_pb2.Contents
    piece: bytes
    def __init__(self, contents: _Optional[_Union[_pieces_pb2.Contents, _Mapping]] = ..., piece: _Optional[bytes] = ...) -> None: ...

class ReadArchiveRequest(_message.Message):
    __slots__ = ("name", "first_byte", "length_bytes")
    NAME_FIELD_NUMBER: _ClassVar[int]
    FIRST_BYTE_FIELD_NUMBER: _ClassVar[int]
    LENGTH_BYTES_FIELD_NUMBER: _ClassVar[int]
    name: str
    first_byte: int
    length_bytes: int
    def __init__(self, name: _Optional[str] = ..., first_byte: _Optional[int] = ..., length_bytes: _Optional[int] = ...) -> None: ...

class ReadArchiveResponse(_message.Message):
    __slots__ = ("size_bytes", "data")
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    size_bytes: int
    data: bytes
    def __init__(self, size_bytes: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...
