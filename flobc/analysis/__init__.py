"""Finds contributions, absences, problems and per-site results in a chain. It knows chains, but no studies."""
