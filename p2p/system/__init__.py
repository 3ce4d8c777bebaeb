"""Small modules that all layers share: identifiers, errors, asyncio, TLS, and the differences between hosts."""
