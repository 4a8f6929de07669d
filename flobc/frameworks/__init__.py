"""Tasks from the objects of other libraries: PyTorch modules, models of Hugging Face, and Flower apps."""
