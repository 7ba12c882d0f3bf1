"""Measures kvorum beside Valkey, Redis and Kvrocks. README.md describes the method and the files."""
