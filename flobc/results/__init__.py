"""The results of a study: what a site measures, what of it may leave the site, and how sites are pooled (ADR 65)."""
