"""What a site measures and may release, and how sites are pooled. It knows no consent or page."""
