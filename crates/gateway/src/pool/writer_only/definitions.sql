-- Lists what each definition of a database runs when a query reads it. A row has the kind and the
-- name of a definition, then the kind and the name of something that it uses. `names.rs` explains
-- the kinds.
WITH routine AS MATERIALIZED (
  SELECT f.oid, proname, provolatile, prosrc, prosqlbody, proargdefaults, lanname,
    -- Only PostgreSQL itself can call these: triggers, estimators and the like.
    (prorettype || proargtypes::oid[]) && '{internal,trigger,event_trigger}'::regtype[]::oid[]
      AS is_support,
    pronargs - pronargdefaults <= 1
      AND (SELECT typtype IN ('c', 'd', 'p') FROM pg_type WHERE oid = proargtypes[0]) AS takes_row
  FROM pg_proc f JOIN pg_language l ON l.oid = prolang WHERE f.oid >= 16384
), operator AS MATERIALIZED (
  SELECT oid, oprname, oprcode, oprleft, oprright,
    CASE WHEN oprname IN (SELECT oprname FROM pg_operator WHERE oid < 16384) THEN 's' ELSE 'o' END
      AS kind
  FROM pg_operator WHERE oid >= 16384
), object (class, id, kind, name, tree) AS MATERIALIZED (
  SELECT 'pg_proc'::regclass::oid, oid, 'f', proname, concat(prosqlbody, proargdefaults)
  FROM routine
  UNION ALL SELECT 'pg_class'::regclass, oid, 'n', relname, NULL
  FROM pg_class WHERE oid >= 16384 AND relkind IN ('r', 'p', 'v', 'f', 'c', 'S')
  UNION ALL SELECT 'pg_type'::regclass, oid, 'n', typname, NULL FROM pg_type WHERE oid >= 16384
  UNION ALL SELECT 'pg_rewrite'::regclass, r.oid, 'n', relname, ev_action::text
  FROM pg_rewrite r JOIN pg_class c ON c.oid = ev_class
  WHERE r.oid >= 16384 AND ev_type = '1' AND relkind = 'v'
  UNION ALL SELECT 'pg_policy'::regclass, p.oid, 'n', relname, polqual::text
  FROM pg_policy p JOIN pg_class c ON c.oid = polrelid WHERE polcmd IN ('r', '*')
  UNION ALL SELECT 'pg_constraint'::regclass, c.oid, 'n', typname, conbin::text
  FROM pg_constraint c JOIN pg_type t ON t.oid = contypid WHERE contypid >= 16384
), used (class, id, kind, name) AS (
  SELECT class, id, kind, name FROM object
  UNION ALL SELECT 'pg_operator'::regclass, oid, kind, oprname FROM operator
), unnamed (function, one, other) AS (
  -- A query can run these for a value of their types without naming anything else.
  SELECT oprcode::oid, oprleft, oprright FROM operator WHERE kind = 's'
  UNION ALL SELECT castfunc, castsource, casttarget FROM pg_cast WHERE oid >= 16384
  UNION ALL SELECT amproc, amproclefttype, amprocrighttype FROM pg_amproc WHERE oid >= 16384
), clock AS MATERIALIZED (
  SELECT oid, proname FROM pg_proc WHERE oid < 16384 AND provolatile <> 'i' AND proname IN
    ('now', 'transaction_timestamp', 'statement_timestamp', 'clock_timestamp', 'timeofday', 'age')
), uses (kind, name, used_kind, used) AS (
  SELECT 'f', proname, '!', NULL::text COLLATE "C" FROM routine
  WHERE NOT is_support
    AND (provolatile = 'v' OR lanname NOT IN ('sql', 'plpgsql', 'internal', 'c'))
  UNION SELECT 'f', proname, '!', NULL FROM pg_proc
  WHERE CASE WHEN oid < 16384 AND provolatile <> 'i' THEN
    ':funcid ' || oid || ' ' ~ :writing OR ':funcid ' || oid || ' ' ~ :recalling END
  UNION SELECT 'n', relname, '!', NULL FROM pg_class WHERE relkind = 'S' AND relpersistence <> 't'
  UNION SELECT kind, name, '!', NULL FROM object
  WHERE CASE WHEN tree <> '' THEN
        tree ~ :writing OR tree ~ :recalling OR strpos(tree, ':hasForUpdate true') > 0 END
  UNION SELECT 'f', proname, 'c', NULL FROM clock
  -- The first nine kinds of SQLValueFunction are CURRENT_DATE to LOCALTIMESTAMP(n).
  UNION SELECT kind, name, 'c', NULL FROM object WHERE CASE WHEN tree <> '' THEN tree ~
    (SELECT 'SQLVALUEFUNCTION :op [0-8] |:funcid (' || string_agg(oid::text, '|') || ') ' FROM clock) END
  UNION SELECT 'f', proname, 't', prosrc FROM routine
  WHERE provolatile <> 'v' AND lanname IN ('sql', 'plpgsql')
  UNION SELECT 'a', proname, 'f', proname FROM routine WHERE takes_row
  UNION SELECT 'p', NULL, 'n', typname FROM pg_type
  WHERE oid >= 16384 AND (typtype IN ('d', 'e', 'r') OR typtype = 'b' AND typelem = 0)
  UNION SELECT o.kind, o.name, u.kind, u.name FROM pg_depend d
  JOIN object o ON (o.class, o.id) = (d.classid, d.objid)
  JOIN used u ON (u.class, u.id) = (d.refclassid, d.refobjid)
  WHERE (o.kind, o.name) <> (u.kind, u.name)
  UNION SELECT kind, oprname, 'f', proname FROM operator JOIN pg_proc f ON f.oid = oprcode
  UNION SELECT 'f', r.proname, 'f', f.proname FROM routine r JOIN pg_aggregate ON aggfnoid = r.oid
  CROSS JOIN unnest(ARRAY[aggtransfn, aggfinalfn, aggcombinefn, aggmtransfn, aggminvtransfn,
    aggmfinalfn]) AS step JOIN pg_proc f ON f.oid = step
  UNION SELECT CASE WHEN type IS NULL THEN '*' ELSE 'n' END, type, 'f', proname
  FROM unnamed JOIN pg_proc f ON f.oid = function LEFT JOIN LATERAL
    (SELECT typname FROM pg_type WHERE oid = ANY (ARRAY[one, other]) AND oid >= 16384) t (type) ON true
)
-- The connection may have any client encoding, so only ASCII is sent.
SELECT kind, regexp_replace(name, E'[^\\u0001-\\u007e]', chr(127), 'g'),
  used_kind, regexp_replace(used, E'[^\\u0001-\\u007e]', chr(127), 'g')
FROM uses
