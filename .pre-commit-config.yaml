# The hooks use the project's own .venv, so they run the same tools as CI. See CONTRIBUTING.md.
repos:
  - repo: local
    hooks:
      - id: check
        name: ruff, mypy and import contracts
        entry: scripts/check
        language: script
        files: \.py$|^pyproject\.toml$
        pass_filenames: false
