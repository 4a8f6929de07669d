"""A site's files, through which the site's program and the commands of its users talk."""
