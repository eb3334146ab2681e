-- Lists the objects that transaction `:xmin` or a later one has created or changed, where no journal
-- names them. It misses dropped ones, which only seem to reach more than they do.
SELECT DISTINCT owner FROM (
  SELECT oid, xmin FROM pg_class WHERE relpersistence <> 't' AND relkind NOT IN ('i', 't')
  UNION ALL SELECT oid, xmin FROM pg_proc WHERE oid >= 16384
  UNION ALL SELECT oid, xmin FROM pg_type WHERE typrelid = 0 AND typarray <> 0
  UNION ALL SELECT ev_class, xmin FROM pg_rewrite
  UNION ALL SELECT polrelid, xmin FROM pg_policy
  UNION ALL SELECT tgrelid, xmin FROM pg_trigger
  UNION ALL SELECT adrelid, xmin FROM pg_attrdef
  UNION ALL SELECT indrelid, xmin FROM pg_index
  UNION ALL SELECT inhrelid, xmin FROM pg_inherits
  UNION ALL SELECT seqrelid, xmin FROM pg_sequence
  UNION ALL SELECT greatest(conrelid, contypid), xmin FROM pg_constraint
  UNION ALL SELECT 0, xmin FROM pg_operator WHERE oid >= 16384
  UNION ALL SELECT 0, xmin FROM pg_cast WHERE oid >= 16384
  UNION ALL SELECT 0, xmin FROM pg_amproc WHERE oid >= 16384
  UNION ALL SELECT 0, xmin FROM pg_event_trigger
) written (owner, writer) WHERE age(writer) <= (SELECT age(':xmin'::xid8::xid))
