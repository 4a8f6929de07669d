"""A table of one's own in a volume claim: every pod that needs it has it."""

from __future__ import annotations

from tests.support.chart import get_environment, list_pods, render

TASK = "data:patients.csv?label=outcome"


def test_a_table_in_a_claim_reaches_genesis_trainers_and_validators() -> None:
    items = render({"chain": {"task": TASK}, "data": {"existingClaim": "patients", "partition": "groups"}})
    settings = {"genesis": "FLOBC_DATA_DIR", "trainer": "FLOBC_DATA_SETS", "validator": "FLOBC_DATA_SETS"}
    for role, setting in settings.items():
        pod = next(pod for name, _, pod in list_pods(items) if name.endswith(role))
        claims = [volume["persistentVolumeClaim"] for volume in pod["volumes"] if "persistentVolumeClaim" in volume]
        assert claims == [{"claimName": "patients", "readOnly": True}]
        mount = {"name": "data-sets", "mountPath": "/data-sets", "readOnly": True}
        assert mount in pod["containers"][0]["volumeMounts"]
        assert get_environment(pod)[setting] == "/data-sets"
