"""Decide whether this release may take over a site's directory (STUDY-16)."""

from collections.abc import Iterable
from contextlib import suppress

from flobc.errors import DataError, OldVersionError
from flobc.protocol.versions import describe_protocol, is_current_protocol
from flobc.studies.rules.site_state import SiteState
from flobc.studies.site.requests import Decline, decode_request


def require_no_old_study(state: SiteState, decisions: Iterable[bytes] = ()) -> None:
    """Check that the site runs no study of an earlier protocol version, which this release could not continue.

    Args:
        state: What the site has stored.
        decisions: The steward's encoded requests that still wait. A study that one of them declines does not count.

    Raises:
        OldVersionError: If a running study has an earlier protocol version.
    """
    declined_ids = set()
    for encoded_request in decisions:
        with suppress(DataError):  # the site refuses it later
            if isinstance(request := decode_request("decisions", encoded_request), Decline):
                declined_ids.add(request.study)

    running = (
        study for study in state.participations if study.proof and not study.end and study.study not in declined_ids
    )
    if old_studies := [study for study in running if not is_current_protocol(study.protocol)]:
        names = ", ".join(study.name for study in old_studies)
        raise OldVersionError(
            f"This release cannot take over the site while it runs {names}, so nothing was changed. Such a study has "
            f"{describe_protocol(old_studies[0].protocol)}. Let it end with that release, or leave it with: "
            f"flobc study decline {old_studies[0].name}"
        )
