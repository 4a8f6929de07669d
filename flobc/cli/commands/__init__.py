"""The commands, with one module for each top-level word. :mod:`flobc.cli.top_level_commands` lists the words."""
