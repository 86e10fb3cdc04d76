"""A seeded test of a bad day: real workers run many jobs while they are deployed, scaled and cut off.

`plan.py` makes the day from a seed, `day.py` lives through it with the app in `shop.py`, and `verdict.py` judges the
`history.py` that this leaves.
"""
