"""The program `kvasir` as a Python package. It has no interface for Python; clients speak HTTP to it."""
