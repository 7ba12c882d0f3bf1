"""Benchmarks of JSON documents and Bloom filters."""
