"""Continuous integration: the gate that every change passes, and the nightly parts. See docs/design/testing.md."""

from pathlib import Path

ROOT = Path(__file__).parents[2]
