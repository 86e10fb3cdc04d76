"""The job table of PostgreSQL. Its rules are in the functions of `sql/2`, which this package calls."""
