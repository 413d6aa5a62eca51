"""Builders of tiny models, as folders and as GGUF files."""
