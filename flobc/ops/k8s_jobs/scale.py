"""Applies the numbers of pods in a release's values, if an outside tool otherwise owns them (``scaling: external``)."""

from __future__ import annotations

import os
from collections.abc import Sequence

from flobc.ops.k8s_jobs.connection import open_namespace


def set_scale(arguments: Sequence[str]) -> None:
    """Set those numbers of pods that changed since the Job's last run.

    Each argument is RESOURCE/NAME=COUNT. A ratio in place of COUNT sets its first number if either number changed.
    """
    client = open_namespace()
    applied = client.get("configmaps", os.environ["APPLIED"]).annotations

    for argument in arguments:
        resource, _, wanted = argument.partition("=")
        if applied.get(resource) != wanted:
            client.set_replicas(resource, int(wanted.partition(":")[0]))
            client.annotate(os.environ["APPLIED"], {resource: wanted})
