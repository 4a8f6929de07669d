"""Tables, plots and pages about chains and measurements. It knows chains and their analysis, but no service."""
