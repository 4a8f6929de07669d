"""The commands, with one module for each top-level word. :mod:`flobc.cli.commands.registry` lists the words."""
