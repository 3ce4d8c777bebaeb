"""Finds what an attempt has written, which of it is kept, and which warnings its user needs."""
