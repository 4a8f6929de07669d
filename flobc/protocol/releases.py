"""What each release has written. ``make version`` generates this file, and changes no entry of an earlier release."""

RELEASES: dict[str, dict[str, int]] = {}
"""The versions of the protocol and of each format, by release, oldest first."""

LAYOUTS: dict[int, dict[str, tuple[str, ...]]] = {}
"""The layouts of each released protocol version, as ``layouts.describe_layouts`` has described them."""
