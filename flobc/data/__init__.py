"""Read, split and download data sets."""
