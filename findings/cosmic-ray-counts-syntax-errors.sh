#!/bin/sh
# cosmic-ray 8.9.0 takes the `**` of a dictionary display, and the `*` before keyword-only parameters, for binary
# operators. It makes mutants such as `{%old, "key": 1}`, which are not Python, and reports them as killed, not as
# incompetent. So they raise the score: here a test that calls nothing kills 21 of 22 mutants.
# Workaround: drop the mutants that `ast.parse` rejects.
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/python -m pip install --quiet cosmic-ray==8.9.0 parso==0.8.8

cat > example.py <<'END'
def extend(old, *, value):
    return {**old, "key": value}
END
cat > config.toml <<'END'
[cosmic-ray]
module-path = "example.py"
timeout = 60.0
excluded-modules = []
test-command = "venv/bin/python -B -c 'import example'"
distributor.name = "local"
END
venv/bin/cosmic-ray init config.toml session.sqlite
venv/bin/cosmic-ray exec config.toml session.sqlite
venv/bin/cosmic-ray dump session.sqlite | venv/bin/python -c '
import json, sys
from collections import Counter

outcomes = Counter(json.loads(line)[1]["test_outcome"] for line in sys.stdin)
print(dict(outcomes))
assert outcomes == {"killed": 21, "survived": 1}
'
