"""Formats responses as lines, tables and charts, and writes them to the terminal. Makes no requests."""
