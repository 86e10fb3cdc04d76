"""The benchmark's drivers: this library's API, a null system, and each system's own Python client."""
