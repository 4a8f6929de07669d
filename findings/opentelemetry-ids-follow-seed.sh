#!/bin/sh
# opentelemetry-sdk 1.45.2: two processes that call random.seed with one value get the same trace and span ids.
#
# The default id generator draws from Python's global generator. Training code usually seeds it, with the same value on
# each rank, so unrelated spans share their ids. Starting a span also changes the random numbers that the program gets.
# Workaround: give the TracerProvider an id_generator that draws from `secrets`.
#
# Seen:
#   seeded processes have the same ids: True
#   a span changes the next random number: True
#   with secrets, the same ids: False
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check --no-compile opentelemetry-sdk==1.45.2
cat >"$folder/span.py" <<'PYTHON'
import random
import secrets
import sys

from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.id_generator import RandomIdGenerator


class SystemIds(RandomIdGenerator):
    def generate_span_id(self):
        return secrets.randbits(64)

    def generate_trace_id(self):
        return secrets.randbits(128)


tracer = TracerProvider(id_generator=SystemIds() if sys.argv[1] == "secrets" else None).get_tracer("example")
random.seed(0)
context = tracer.start_span("step").get_span_context()
print(context.trace_id, context.span_id, random.random() != random.Random(0).random())
PYTHON
"$folder/venv/bin/python" - "$folder/span.py" >"$folder/seen" <<'PYTHON'
import subprocess
import sys


def run_twice(kind):
    return [subprocess.check_output([sys.executable, sys.argv[1], kind], text=True).split() for _ in range(2)]


one, other = run_twice("default")
print("seeded processes have the same ids:", one[:2] == other[:2])
print("a span changes the next random number:", one[2])
one, other = run_twice("secrets")
print("with secrets, the same ids:", one[:2] == other[:2])
PYTHON
cat "$folder/seen"
sed -n 's/^#   //p' "$0" | diff - "$folder/seen"
