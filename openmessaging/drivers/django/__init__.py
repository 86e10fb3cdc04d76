"""The driver for `django://ALIAS`: PostgreSQL, with the connection settings of an entry in DATABASES."""
