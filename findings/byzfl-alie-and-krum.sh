#!/bin/sh
# byzfl 0.0.11: ALittleIsEnough differs from its documented formula, and Krum from the paper that it cites.
#
# The documentation of ALittleIsEnough divides the variance by n, but the code divides by n - 1. With 5 honest vectors,
# the attack goes 12 % further than tau says. Krum sums the distances to n - f - 1 other vectors. Its documentation
# agrees if a vector is its own neighbour, but Blanchard and others (2017) take n - f - 2, and can select another vector.
# Workaround: multiply tau by sqrt((n - 1) / n), and give Krum f + 1.
#
# Seen:
#   ALittleIsEnough(1.0) moves by 1.118 documented deviations
#   the paper selects 1, Krum(1) selects 2, Krum(2) selects 1
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check byzfl==0.0.11
"$folder/venv/bin/python" - >"$folder/seen" <<'PYTHON'
import byzfl
import numpy as np

vectors = np.array([[0.0], [1.0], [2.0], [6.0], [9.0]])
moved = (byzfl.ALittleIsEnough(1.0)(vectors)[0] - vectors.mean()) / vectors.std()
print(f"ALittleIsEnough(1.0) moves by {moved:.3f} documented deviations")
scores = np.sort((vectors - vectors.T) ** 2, axis=1)[:, 1:3].sum(axis=1)
first, second = (byzfl.Krum(f)(vectors)[0] for f in (1, 2))
print(f"the paper selects {vectors[scores.argmin(), 0]:g}, Krum(1) selects {first:g}, Krum(2) selects {second:g}")
PYTHON
cat "$folder/seen"
sed -n 's/^#   //p' "$0" | diff - "$folder/seen"
