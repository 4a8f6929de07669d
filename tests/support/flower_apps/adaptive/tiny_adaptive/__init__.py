"""A Flower app whose strategy follows the results of evaluations."""
