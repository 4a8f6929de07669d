"""Turns a request and a task into settings, a genesis and shards. It knows chains and tasks, but no service."""
