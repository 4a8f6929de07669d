"""Find the sites that an option names, such as ``--known-to-differ north,south``."""

from collections import Counter
from collections.abc import Iterable

from flobc.config.parameters import PARAMETERS
from flobc.config.value_types import NO_TRAINERS
from flobc.errors import ParameterError

_SHOWN_SITES = 10


def select_sites(parameter: str, value: str, sites: Iterable[str], aliases: Iterable[str] = ()) -> list[str]:
    """Return the sites that a parameter's value names.

    The value separates names with commas, but a site's name may contain commas too. So a site counts as named if the
    value has every part of its name.

    Args:
        parameter: The parameter's name, for messages.
        value: Names with commas between them, or ``NO_TRAINERS``.
        sites: The names of all sites.
        aliases: Further names that the value may have. Messages do not list them.

    Raises:
        ParameterError: If a name belongs to no site, or it is unclear whether a site is meant.
    """
    flag = PARAMETERS[parameter].flag
    names = [] if value == NO_TRAINERS else value.split(",")
    sites = sorted(map(str, sites))
    name_parts = {site: {part.strip() for part in site.split(",")} for site in (*aliases, *sites)}
    named_sites = [site for site, parts in name_parts.items() if parts.issubset(names)]
    sites_per_part = Counter(part for site in named_sites for part in name_parts[site])

    if unknown_names := ",".join(name for name in names if name not in sites_per_part):
        choices = ", ".join(sites[:_SHOWN_SITES]) + (", ..." if len(sites) > _SHOWN_SITES else "")
        advice = f"choose from {choices}" if sites else "leave it out"
        raise ParameterError(parameter, f"{flag} names {unknown_names!r}, but the data has no such site; {advice}.")

    # A site is ambiguous if every part of its name also belongs to another named site.
    for site in named_sites:
        if all(sites_per_part[part] > 1 for part in name_parts[site]):
            raise ParameterError(
                parameter, f"{flag} may or may not mean {site!r}; remove commas from the sites' names."
            )
    return named_sites
