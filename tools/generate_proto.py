"""Generate the message classes from proto/, or check that the committed code is up to date.

The ordinary Python code of protoc refuses every protobuf runtime that is older than protoc itself. FLoBC would then be
impossible to install next to a library that needs an older runtime. So this program writes modules that create their
classes from the descriptors, with the public interface of protobuf, which is the same in all supported versions. The
types (.pyi) come from protoc. This program needs only the package grpcio-tools, and no network.

Usage: python -m tools.generate_proto [--check]
"""

import subprocess
import sys
import tempfile
from pathlib import Path

from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet

from tools.generated import ROOT, write_or_check

SOURCES = ROOT / "proto"
TARGET = ROOT / "flobc" / "adapters" / "grpc" / "generated"
HEADING = '"""Generated from proto/ by `make proto`; not to be edited."""\n'


def generate() -> dict[str, str]:
    """Return the generated files' texts by name.

    Raises:
        CalledProcessError: If protoc fails.
    """
    with tempfile.TemporaryDirectory() as folder:
        protos = [str(path.relative_to(SOURCES)) for path in sorted(SOURCES.rglob("*.proto"))]
        outputs = [f"--pyi_out={folder}", f"--descriptor_set_out={folder}/descriptors"]
        command = [sys.executable, "-m", "grpc_tools.protoc", "-I", ".", *outputs, *protos]
        subprocess.run(command, cwd=SOURCES, check=True)

        types = {path.name: path.read_text(encoding="utf-8") for path in Path(folder).rglob("*_pb2.pyi")}
        descriptors = FileDescriptorSet.FromString((Path(folder) / "descriptors").read_bytes())

    # protoc derives imports from the path of the .proto file, but the generated files are in another package
    relative = {name: text.replace("from flobc.v1 import ", "from . import ") for name, text in types.items()}
    modules = {f"{get_module(file.name)}.py": write_module(file) for file in descriptors.file}
    return {"__init__.py": HEADING} | relative | modules


def get_module(proto: str) -> str:
    """Return the name of the module for a .proto file."""
    return f"{Path(proto).stem}_pb2"


def write_module(file: FileDescriptorProto) -> str:
    """Return the text of the module that defines the message classes of a .proto file."""
    lines = [HEADING, "from google.protobuf import descriptor_pool, message_factory"]
    for name in file.dependency:
        lines.append(f"from . import {get_module(name)}  # the descriptors below refer to its messages")

    serialized = file.SerializeToString(deterministic=True)
    lines.append(f"\nDESCRIPTOR = descriptor_pool.Default().AddSerializedFile({serialized!r})")

    for message in file.message_type:
        expression = f'DESCRIPTOR.message_types_by_name["{message.name}"]'
        lines.append(f"{message.name} = message_factory.GetMessageClass({expression})")
    return "\n".join(lines) + "\n"


def main(arguments: list[str]) -> int:
    """Write the files. With ``--check``, compare them and return 1 if they differ."""
    fresh = {TARGET / name: text for name, text in generate().items()}
    return write_or_check(fresh, arguments, "make proto", TARGET.glob("*.py*"))


if __name__ == "__main__":
    raise SystemExit(main(sys.argv[1:]))
