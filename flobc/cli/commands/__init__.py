"""The commands, with one module for each top-level word. :mod:`flobc.cli.command_list` lists the words."""
