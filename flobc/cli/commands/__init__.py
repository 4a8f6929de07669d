"""The commands, with one module for each top-level word. :mod:`flobc.cli.program` lists the words."""
