"""Tasks from other libraries: Flower apps, and models of Hugging Face's transformers."""
