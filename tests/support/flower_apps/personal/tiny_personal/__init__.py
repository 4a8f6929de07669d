"""A Flower app whose clients differ."""
