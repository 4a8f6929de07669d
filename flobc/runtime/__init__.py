"""What each service needs around its node: settings, event loop, logs, metrics. It knows no report or research."""
