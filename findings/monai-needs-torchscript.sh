#!/bin/sh
# monai 1.6.2 with torch 2.16.0: the two install together, but `import monai` raises AttributeError.
#
# torch 2.16 no longer has torch.jit.script and torch.jit.interface. MONAI decorates a class with the latter when it is
# imported, and states no upper bound for torch.
# Workaround: install torch 2.15.
#
# Seen:
#   AttributeError: module 'torch.jit' has no attribute 'interface'
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check uv==0.14.0
"$folder/venv/bin/uv" pip install --quiet --python "$folder/venv/bin/python" monai==1.6.2 torch==2.16.0
"$folder/venv/bin/python" -c 'import monai' 2>&1 | tail -n 1 >"$folder/seen"
cat "$folder/seen"
sed -n 's/^#   //p' "$0" | diff - "$folder/seen"
