"""Writes the results page of a study or a run. It knows results and runs, but no consent."""
