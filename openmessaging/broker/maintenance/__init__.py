"""Maintenance: deadlines, snapshots, retention, space, backups and counters."""
