"""Run the same requests in the simulator and with the real services, and compare what both report."""
