"""The job table of PostgreSQL. Its rules are in the functions of `sql/2` and `sql/3`, which this package calls."""
