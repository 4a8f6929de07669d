"""Requests to the metrics port of a service."""

from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException

from prometheus_client.parser import text_string_to_metric_families

from flobc.errors import TransientError

_TIMEOUT_S = 10.0


def read_metric(address: str, name: str) -> float:
    """Return the value of a metric without labels from the service at HOST:PORT.

    Raises:
        TransientError: If the service does not answer, or does not export the metric.
    """
    text = _fetch(address, f"/metrics?name[]={name}")
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            if sample.name == name:
                return float(sample.value)
    raise TransientError(f"The service at {address} does not export {name}; upgrade it.", delay_s=1.0)


def _fetch(address: str, path: str) -> str:
    """Return the body of a service's answer. Proxies in the environment are ignored.

    Raises:
        TransientError: If the service does not answer with status 200.
    """
    try:
        with closing(HTTPConnection(address, timeout=_TIMEOUT_S)) as connection:
            connection.request("GET", path)
            answer = connection.getresponse()
            if answer.status != HTTPStatus.OK:
                raise HTTPException(f"status {answer.status}")
            return answer.read().decode()
    except (OSError, HTTPException) as error:
        raise TransientError(
            f"The metrics port {address} failed ({error}); see the service's log.", delay_s=1.0
        ) from error
