"""Shows a chain as web pages. It knows chains and their analysis, but not operations or research."""
