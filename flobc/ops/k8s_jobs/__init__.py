"""The programs that the Helm chart's Jobs and tests run in the services' images."""
