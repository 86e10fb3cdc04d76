"""The supervisor of `oms run`, and what its worker processes do for it (`docs/design/app.md`)."""
