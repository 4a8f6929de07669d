"""The files through which a site's program and its users' commands talk. It may know all of ``studies``."""
