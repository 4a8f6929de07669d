"""Refuses an upgrade to a FLoBC version that cannot continue the release's chain. Every image can run this."""

from collections.abc import Sequence
from pathlib import Path

from flobc.errors import RemoteProtocolError, UsageError
from flobc.protocol.genesis import Genesis, decode_genesis, validate_genesis


def require_supported(data: bytes, chain: str) -> Genesis:
    """Decode the genesis from the ConfigMap ``chain``.

    Raises:
        UsageError: If this FLoBC version cannot continue its chain.
    """
    try:
        genesis = decode_genesis(data, f"ConfigMap {chain}")
        validate_genesis(genesis)
    except (UsageError, RemoteProtocolError) as error:
        raise UsageError(
            f"This FLoBC version cannot continue the chain in ConfigMap {chain}, so nothing was changed. {error} "
            "Keep the images (image.tag) of the version that runs now, or see the chart's UPGRADING.md."
        ) from error
    return genesis


def check_genesis(arguments: Sequence[str]) -> None:
    """Check the genesis before an upgrade. The arguments are the file GENESIS and the name of its ConfigMap.

    Raises:
        UsageError: If this FLoBC version cannot continue its chain.
    """
    path = Path(arguments[0])
    if path.exists():  # the same upgrade may bring the ConfigMap
        require_supported(path.read_bytes(), arguments[1])
