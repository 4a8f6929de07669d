"""Implements the ports, one folder per outside system. An adapter knows the ports and no other adapter."""
