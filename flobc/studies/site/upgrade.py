"""Decide whether this release may take over a site's directory (STUDY-16)."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from flobc.errors import DataError, OldVersionError
from flobc.protocol.versions import describe_protocol, is_current_protocol
from flobc.studies.rules.consent import SiteState
from flobc.studies.site.requests import Decline, decode_request


def require_no_old_study(state: SiteState, decisions: Iterable[bytes] = ()) -> None:
    """Check that the site can continue each running study, unless one of the waiting ``decisions`` leaves it.

    Raises:
        OldVersionError: If a running study has an earlier protocol version.
    """
    left = set()
    for data in decisions:
        with suppress(DataError):  # the site refuses it later
            if isinstance(request := decode_request("decisions", data), Decline):
                left.add(request.study)

    running = (item for item in state.participations if item.proof and not item.end and item.study not in left)
    if old := [item for item in running if not is_current_protocol(item.protocol)]:
        names = ", ".join(item.name for item in old)
        raise OldVersionError(
            f"This release cannot take over the site while it runs {names}, so nothing was changed. Such a study has "
            f"{describe_protocol(old[0].protocol)}. Let it end with that release, or leave it with: flobc study "
            f"decline {old[0].name} --reason TEXT"
        )
