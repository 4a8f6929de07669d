"""The explorer: a chain as web pages."""
