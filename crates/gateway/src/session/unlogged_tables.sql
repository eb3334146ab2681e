-- Lists the names by which a statement reaches an unlogged table or sequence. The empty name means
-- any statement: it stands for functions and policies, which can run without being named.
WITH RECURSIVE emptied (id) AS (
    SELECT oid FROM pg_class WHERE relpersistence = 'u' AND relkind IN ('r', 'S')
        -- The exchange between regions has its own, and expects their loss.
        AND relnamespace NOT IN (SELECT oid FROM pg_namespace WHERE nspname = 'quorate')
    UNION SELECT above.id FROM emptied, LATERAL (
        SELECT inhparent FROM pg_inherits WHERE inhrelid = emptied.id
        UNION ALL SELECT ev_class FROM pg_depend JOIN pg_rewrite r ON r.oid = objid
        WHERE classid = 'pg_rewrite'::regclass
            AND refclassid = 'pg_class'::regclass AND refobjid = emptied.id
    ) above (id)
)
SELECT DISTINCT CASE
    -- The bytes of other characters depend on the client's encoding.
    WHEN relname ~ E'[^\\u0001-\\u007e]'
        OR EXISTS (SELECT FROM pg_proc WHERE oid >= 16384 AND strpos(lower(prosrc), lower(relname)) > 0)
        OR EXISTS (SELECT FROM pg_depend WHERE refclassid = 'pg_class'::regclass AND refobjid = id
            AND classid IN ('pg_proc'::regclass, 'pg_policy'::regclass))
    THEN '' ELSE relname::text END
FROM emptied JOIN pg_class ON oid = id
