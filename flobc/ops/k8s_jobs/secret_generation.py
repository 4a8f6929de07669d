"""Generates a release's passwords and its certificate. Helm cannot: Argo CD would get others in each rendering."""

import json
import os
import re
from collections.abc import Sequence

from flobc.adapters.filesystem.key_files import generate_password
from flobc.errors import UsageError
from flobc.ops.generated_secrets import PASSWORD, generate_certificate
from flobc.ops.k8s_jobs.connection import open_namespace, read_labels

_USABLE_PASSWORD = re.compile(rb"[A-Za-z0-9+/=_.-]+")
"""The servers' start scripts write a password into their configurations without quoting it."""


def generate_secrets(names: Sequence[str]) -> None:
    """Store a password in each of these Secrets, and the certificates of CERTIFICATES. Existing Secrets are kept.

    CERTIFICATES is a JSON object with the host names for each Secret.

    Raises:
        UsageError: If an existing Secret has no usable password.
        TransientError: If Kubernetes fails.
    """
    client = open_namespace(read_labels())
    for name in names:
        secret = client.find("secrets", name)
        if secret is None:
            client.create("secrets", name, {PASSWORD: generate_password().encode()}, immutable=False)
        elif not _USABLE_PASSWORD.fullmatch(secret.entries.get(PASSWORD, b"")):
            raise UsageError(
                f"The Secret {name} needs the entry {PASSWORD} of letters, digits and +/=_.-, without a line break; "
                "correct it, or delete it to get a generated one."
            )

    for name, hosts in json.loads(os.environ["CERTIFICATES"]).items():
        if client.find("secrets", name) is None:
            files = {entry: text.encode() for entry, text in generate_certificate(hosts).items()}
            client.create("secrets", name, files, immutable=False)
