"""Makes tasks from PyTorch modules, scripts and Flower apps. It knows data and privacy, but no shipped task."""
