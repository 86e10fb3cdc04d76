-- This version is applied while clients of versions 1 and 2 run. Like version 2, it takes no lock on an existing table
-- that conflicts with a write.
NULL;
