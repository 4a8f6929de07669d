#!/bin/sh
# triton 3.9.0: a process that has called gc.freeze() prints a report about leaks to stderr when it ends.
#
# The import is enough, and torch's optimisers import triton, also without a GPU. Servers and fork servers freeze their
# objects to keep pages shared. The last collection then skips triton's objects, and its bindings report them as leaks.
# Workaround: atexit.register(gc.unfreeze).
#
# Seen:
#   plain: reports leaks: False
#   frozen: reports leaks: True
#   unfrozen at exit: reports leaks: False
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check --no-compile triton==3.9.0
"$folder/venv/bin/python" - >"$folder/seen" <<'PYTHON'
import subprocess
import sys

PROGRAMS = {
    "plain": "import triton",
    "frozen": "import gc, triton; gc.freeze()",
    "unfrozen at exit": "import atexit, gc, triton; gc.freeze(); atexit.register(gc.unfreeze)",
}
for name, program in PROGRAMS.items():
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    print(f"{name}: reports leaks:", "nanobind: leaked" in ended.stderr)
PYTHON
cat "$folder/seen"
sed -n 's/^#   //p' "$0" | diff - "$folder/seen"
