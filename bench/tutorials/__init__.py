"""Run each tutorial beside a plain training loop on the pooled data."""
