"""Continuous integration: the suites for every change, and those for every night. See docs/design/testing.md."""

from pathlib import Path

ROOT = Path(__file__).parents[2]
