-- This version is applied while clients and applications' transactions use version 1. So its files take no lock on an
-- existing table that conflicts with a write: no ALTER TABLE, index or trigger on one, and no foreign key to one.

-- Gives the functions that clients call their search path and planner settings:
--
--     PERFORM configure_entry_points('send', 'lease');
--
-- CREATE OR REPLACE drops a function's settings. They cost time at each call, so a function that only other functions
-- call goes without, and inherits them. The tables swing between empty and large faster than their statistics follow,
-- so a plan must not depend on those. The caller's lock_timeout applies: the driver's is short, and it tries again.
CREATE FUNCTION configure_entry_points(VARIADIC _names text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _name text;
BEGIN
    FOREACH _name IN ARRAY _names LOOP
        EXECUTE format(
            'ALTER FUNCTION %I.%I SET search_path FROM CURRENT SET jit = off'
            ' SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off'
            ' SET enable_hashjoin = off SET enable_mergejoin = off SET enable_sort = off', current_schema, _name
        );
    END LOOP;
END $$;

-- In version 1, every function had those settings, and waited 10 s for a lock.
DECLARE
    _function record;
BEGIN
    FOR _function IN
        SELECT oid::regprocedure AS signature, proname AS name FROM pg_proc
        WHERE pronamespace = quote_ident(current_schema)::regnamespace AND 'lock_timeout=10000' = ANY (proconfig)
    LOOP
        EXECUTE format('ALTER FUNCTION %s ', _function.signature) || CASE
            WHEN _function.name IN (
                'announce', 'append', 'compact', 'count_between', 'find_original', 'finish', 'lock_group',
                'note_original', 'old_tombstones', 'retained_from'
            ) THEN 'RESET ALL'
            WHEN _function.name IN ('send_in_transaction', 'create_queue', 'lock_queue') THEN 'RESET lock_timeout'
            ELSE 'SET lock_timeout = 1000' -- Clients of version 1 set none themselves.
        END;
    END LOOP;
END;
