-- This version is applied while clients and applications' transactions use version 1. So its files take no lock on an
-- existing table that conflicts with a write: no ALTER TABLE, index or trigger on one, and no foreign key to one.

-- Gives the functions that clients call their search path and planner settings:
--
--     PERFORM configure_entry_points('send', 'lease');
--
-- CREATE OR REPLACE drops a function's settings. They cost time at each call, so a function that only other functions
-- call goes without, and inherits them. The tables swing between empty and large faster than their statistics follow,
-- so a plan must not depend on those.
CREATE FUNCTION configure_entry_points(VARIADIC _names text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _name text;
BEGIN
    FOREACH _name IN ARRAY _names LOOP
        EXECUTE format(
            'ALTER FUNCTION %I.%I SET search_path FROM CURRENT SET lock_timeout = 10000 SET jit = off'
            ' SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off'
            ' SET enable_hashjoin = off SET enable_mergejoin = off SET enable_sort = off', current_schema, _name
        );
    END LOOP;
END $$;
