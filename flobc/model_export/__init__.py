"""A certified model becomes a folder with its weights, its card and its proof."""
