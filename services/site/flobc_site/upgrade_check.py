"""The Job that refuses an upgrade or a rollback of the chart ``flobc-site``, before the site's pod is replaced."""

from pathlib import Path

from flobc.studies.site.directory import SiteDirectory
from flobc.studies.site.upgrade import require_no_old_study
from flobc_site.service import exiting_on_error

_ROOT = Path("/site")


@exiting_on_error()
def main() -> None:
    """End with an error unless this release can take over the site's directory."""
    if (state := SiteDirectory(_ROOT).read_state()) is not None:
        require_no_old_study(state)


if __name__ == "__main__":
    main()
