"""FLoBC's side of each row of the speed table, and the table itself."""
