"""The commands that show, follow and change jobs, one at a time or in bulk."""
