"""Applies the numbers of pods in a release's values, if an outside tool otherwise owns them (``scaling: external``)."""

import os
from collections.abc import Sequence

from flobc.ops.k8s_jobs.connection import open_namespace


def set_scale(arguments: Sequence[str]) -> None:
    """Scale each workload whose number of pods in the values has changed since this Job last ran.

    Each argument is RESOURCE/NAME=COUNT. COUNT may also be a ratio A:B; the workload then gets A pods whenever A or B
    has changed. The applied values are recorded as annotations of the ConfigMap that APPLIED names.
    """
    client = open_namespace()
    applied_counts = client.get("configmaps", os.environ["APPLIED"]).annotations

    for argument in arguments:
        resource, _, wanted_count = argument.partition("=")
        if applied_counts.get(resource) != wanted_count:
            client.set_replicas(resource, int(wanted_count.partition(":")[0]))
            client.annotate(os.environ["APPLIED"], {resource: wanted_count})
