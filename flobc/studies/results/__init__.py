"""What a site measures and may release, and how sites are pooled (ADR 65). It knows no consent or page."""
