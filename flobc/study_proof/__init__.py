"""Proves which organisations consented to a chain. It knows signed records, but no site's policy or results."""
