"""How earlier releases worded the results page and its tables, so that their folders still verify (RESULTS-13).

A page is not signed. It is valid only if it equals, byte for byte, the page that follows from the signed reports. For
a folder of an earlier format, the verifier therefore changes its own page back. So a forger who claims an earlier
format gains nothing but that format's true wording.
"""

from __future__ import annotations

REWORDINGS: dict[int, tuple[tuple[str, str], ...]] = {}
"""By version of the format ``flobc-results``: each text that it changed, with the text of the version before.

Texts are as in the files, so with HTML's escapes. Choose them so long that they occur nowhere else.
"""


def restore_wording(content: bytes, version: int) -> bytes:
    """Return a page, a plot or a table of this release as the format ``version`` had it."""
    for later in sorted((each for each in REWORDINGS if each > version), reverse=True):
        for text, before in REWORDINGS[later]:
            content = content.replace(text.encode(), before.encode())
    return content
