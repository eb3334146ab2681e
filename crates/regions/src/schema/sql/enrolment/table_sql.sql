-- Generates the SQL of one exchanged table. It names only the columns of the key and of the rule,
-- so other columns may change. It is SQL itself, because an event trigger enrols a new table.

-- Joins a template for each column of the key: %1$s is its number from 1, %2$s its name, %3$s its
-- type.
CREATE OR REPLACE FUNCTION quorate.each_key(exchanged regclass, template text,
    separator text DEFAULT ', ') RETURNS text
LANGUAGE sql STABLE
RETURN (SELECT string_agg(format(template, k, quorate.quoted(name), format_type(atttypid, -1)),
    separator ORDER BY k)
        FROM unnest(quorate.key(exchanged)) WITH ORDINALITY key (name, k)
            JOIN quorate.columns(exchanged) ON attname = name);

-- The query of `quorate.states`. Parameters: the key before the first one, the last key, the
-- horizon, and the most keys. `only_recent` leaves out the plain rows from before the horizon.
CREATE OR REPLACE FUNCTION quorate.states_sql(e quorate.exchanged, only_recent boolean) RETURNS text
LANGUAGE plpgsql STABLE AS $$
DECLARE
    own text := quorate.each_key(e.relid, 't.%2$s');
    names text := quorate.each_key(e.relid, 'key%1$s');
    key text := format('jsonb_build_array(%s)',
        quorate.each_key(e.relid, 'format(''%%s'', n.key%1$s)'));
    within text := '($1 IS NULL OR (%1$s) > (%2$s)) AND ($2 IS NULL OR (%1$s) <= (%3$s))';
    after text := quorate.each_key(e.relid, '($1::jsonb ->> (%1$s - 1))::%3$s');
    last text := quorate.each_key(e.relid, '($2::jsonb ->> (%1$s - 1))::%3$s');
BEGIN
    RETURN format($sql$
        SELECT %1$s::text, coalesce(k.at, v.at), coalesce(k.region, v.region),
            CASE WHEN k.parked IS NULL THEN visible.literal END, k.parked::text, (%2$s)::text
        FROM ((SELECT %3$s FROM %4$s t WHERE %5$s AND %6$s %12$s ORDER BY %3$s LIMIT $4)
              UNION (SELECT %7$s FROM quorate.keys_%8$s WHERE %9$s AND kind <> 'version' AND NOT stays ORDER BY %7$s LIMIT $4)
              ORDER BY %13$s LIMIT $4) n (%7$s)
            LEFT JOIN LATERAL (SELECT t.xmin AS writer, ROW(t.*)::text AS literal FROM %4$s t
                               WHERE (%3$s) = (%10$s) AND %6$s OFFSET 0) visible ON true
            LEFT JOIN quorate.keys_%8$s k ON (%11$s) = (%10$s) AND NOT k.stays AND k.xid IS NOT DISTINCT FROM visible.writer,
            quorate.version(coalesce(k.xmin, visible.writer)) v
        ORDER BY %10$s$sql$,
        key,
        CASE WHEN e.rule ? 'merge' THEN format($sql$
            SELECT jsonb_agg(jsonb_build_object('writer', writer, 'value', value, 'at', coalesce(p.at, v.at),
                'region', coalesce(p.region, v.region)) ORDER BY writer COLLATE "C")
            FROM quorate.part p, quorate.version(p.xmin) v
            WHERE table_name = %L AND p.key = %s AND (writer <> '' OR coalesce(p.at, v.at) >= $3)$sql$, e.name, key)
        ELSE 'NULL' END,
        own, quorate.scan(e.relid), format(within, own, after, last),
            coalesce(quorate.travels(e.relid), 'true'),
        names, e.id, format(within, names, after, last), quorate.each_key(e.relid, 'n.key%1$s'),
        quorate.each_key(e.relid, 'k.key%1$s'),
        CASE WHEN only_recent
            THEN format('AND %s >= quorate.moment(greatest($3, 1))', quorate.commit_time_sql()) END,
        quorate.each_key(e.relid, '%1$s'));
END $$;

-- The commit timestamp of the row `t`. Most rows that lack one are older than all saved ones too.
CREATE OR REPLACE FUNCTION quorate.commit_time_sql() RETURNS text LANGUAGE sql STABLE
RETURN format('coalesce(pg_xact_commit_timestamp(t.xmin), CASE WHEN age(t.xmin) <= age(%L::xid) THEN quorate.saved_time_of(t.xmin) END)',
    (SELECT first FROM quorate.commit_time ORDER BY saved_at, first LIMIT 1));

-- The query of `quorate.last_key`: the greatest key that `quorate.states` would return.
CREATE OR REPLACE FUNCTION quorate.last_key_sql(e quorate.exchanged) RETURNS text
LANGUAGE sql STABLE
RETURN format($sql$
    SELECT jsonb_build_array(%1$s)::text
    FROM ((SELECT %2$s FROM %3$s t WHERE %4$s ORDER BY %5$s LIMIT 1)
          UNION (SELECT %6$s FROM quorate.keys_%7$s WHERE kind <> 'version' AND NOT stays ORDER BY %5$s LIMIT 1)
          ORDER BY %5$s LIMIT 1) n (%6$s)$sql$,
    quorate.each_key((e).relid, 'format(''%%s'', n.key%1$s)'),
        quorate.each_key((e).relid, 't.%2$s'), quorate.scan((e).relid),
    coalesce(quorate.travels((e).relid), 'true'), quorate.each_key((e).relid, '%1$s DESC'),
    quorate.each_key((e).relid, 'key%1$s'), (e).id);

-- The statements that give merged columns the values that the other regions will compute, or null.
CREATE OR REPLACE FUNCTION quorate.merging_sql(e quorate.exchanged) RETURNS text LANGUAGE sql STABLE
RETURN (
    SELECT string_agg(format(CASE kind
            WHEN 'max' THEN 'NEW.%1$s := greatest(NEW.%1$s%2$s, OLD.%1$s);'
            WHEN 'min' THEN 'NEW.%1$s := least(NEW.%1$s%2$s, OLD.%1$s);'
            ELSE 'NEW.%1$s := ARRAY(SELECT DISTINCT e%2$s FROM unnest(NEW.%1$s) e WHERE e IS NOT NULL ORDER BY 1);' END,
        quorate.quoted(name), CASE WHEN attcollation <> 0 THEN ' COLLATE "C"' END), ' '
            ORDER BY attname)
    FROM jsonb_each_text((e).rule -> 'merge') m (name, kind)
        JOIN quorate.columns((e).relid) ON attname = name
    WHERE kind <> 'counter');

-- Whether the trigger's row OLD or NEW may leave its region.
CREATE OR REPLACE FUNCTION quorate.travels_sql(exchanged regclass, which text) RETURNS text
LANGUAGE sql STABLE
RETURN coalesce('(SELECT ' || quorate.travels(exchanged) || ' FROM (SELECT ' || which || '.*) t)',
    'true');

-- The statements that check a row's owner, or an integer key that a sequence may have given.
CREATE OR REPLACE FUNCTION quorate.checks_sql(e quorate.exchanged) RETURNS text
LANGUAGE plpgsql STABLE AS $$
DECLARE
    key text[] := quorate.key(e.relid);
    serial text := (SELECT k FROM unnest(key) k
        WHERE k IN (SELECT name FROM quorate.sequences(e.relid) WHERE is_integer) LIMIT 1);
    -- A type's owner can define its cast to text. Only built-in types have no schema here.
    owner text := (SELECT CASE WHEN format_type(atttypid, -1) LIKE '%.%' THEN 'rtrim(concat(%s.%s))'
        ELSE '%s.%s::text' END
                   FROM quorate.columns(e.relid) WHERE attname = e.rule ->> 'owner');
BEGIN
    IF owner IS NULL THEN
        RETURN (SELECT format('IF TG_OP = ''INSERT'' AND NEW.%2$s %% 64 IS DISTINCT FROM quorate.home_number() THEN '
                    'PERFORM quorate.check_key(%1$s, NEW.%2$s); END IF;',
                    CASE WHEN quorate.scan(e.relid) LIKE 'ONLY %' THEN 'TG_RELID'
                        ELSE 'pg_partition_root(TG_RELID)' END,
                    quorate.quoted(attname))
                FROM quorate.columns(e.relid) WHERE attname = serial
                    OR key = ARRAY[attname::text COLLATE "default"] AND atttypid IN (20, 21, 23));
    END IF;
    RETURN format($sql$
        IF TG_OP = 'INSERT' THEN
            PERFORM quorate.check_owner(TG_RELID, %2$s, %3$s);
        ELSE
            PERFORM quorate.check_owner(TG_RELID, %1$s, NULL);
        END IF;
        IF quorate_is_parked THEN
            RAISE 'cannot write this row of %%: the row is parked. Remove the cause that quorate.parked shows',
                TG_RELID::regclass USING ERRCODE = 'QR020';
        ELSIF TG_OP = 'UPDATE' AND quorate_is_gone THEN
            RAISE 'cannot change the primary key of %%, whose rows have owners', TG_RELID::regclass
                USING ERRCODE = 'feature_not_supported', HINT = 'Insert a new row.';
        ELSIF TG_OP = 'UPDATE' AND %2$s <> %1$s THEN
            PERFORM quorate.check_transfer(TG_RELID, %2$s, NOT %4$s);
        END IF;$sql$,
        format(owner, 'OLD', quorate.quoted(e.rule ->> 'owner')),
            format(owner, 'NEW', quorate.quoted(e.rule ->> 'owner')),
        CASE WHEN serial IS NULL OR e.rule ->> 'owner' = ANY (key) THEN 'NULL'
            ELSE 'NEW.' || quorate.quoted(serial) END,
        quorate.travels_sql(e.relid, 'NEW'));
END $$;

-- The merged columns of the trigger's row OLD or NEW, as JSON.
CREATE OR REPLACE FUNCTION quorate.merged_sql(e quorate.exchanged, which text) RETURNS text
LANGUAGE sql STABLE
RETURN (
    SELECT string_agg(format('jsonb_build_object(%L, %s)', name, format(CASE kind
            WHEN 'set' THEN 'ARRAY(SELECT format(''%%s'', e) FROM unnest(%1$s) e WHERE e IS NOT NULL)'
            ELSE 'CASE num_nulls(%1$s) WHEN 0 THEN format(''%%s'', %1$s) END' END,
        which || '.' || quorate.quoted(name))), ' || ' ORDER BY name COLLATE "C")
    FROM jsonb_each_text((e).rule -> 'merge') m (name, kind));

-- The body of the row trigger. It waits for the clock, checks the owner, and writes tombstones and
-- parts. Most keys have no record, and the first query finds that out cheaply.
CREATE OR REPLACE FUNCTION quorate.written_sql(e quorate.exchanged) RETURNS text
LANGUAGE plpgsql STABLE AS $$
DECLARE
    -- Every role may use the function of a partitioned table, so it must refuse the rows of any
    -- other.
    own_rows_only text := CASE WHEN quorate.scan(e.relid) LIKE 'ONLY %' THEN '' ELSE format($sql$
        IF pg_partition_root(TG_RELID) IS DISTINCT FROM %L::regclass THEN
            RAISE insufficient_privilege USING MESSAGE = 'this trigger''s function belongs to another table';
        END IF;$sql$, e.relid) END;
    checks text := own_rows_only || $sql$
        IF pg_replication_origin_session_is_setup() THEN
            RAISE 'a subscription cannot write %: other regions would not receive the change',
                TG_RELID::regclass USING ERRCODE = 'feature_not_supported';
        END IF;$sql$;
BEGIN
    IF quorate.oid_columns(e.relid) <> '{}' THEN
        checks := checks
            || format(' PERFORM quorate.check_large_objects(TG_RELID, OLD, NEW) WHERE %s;',
                quorate.travels_sql(e.relid, 'NEW'));
    END IF;
    IF quorate.key(e.relid) = '{}' THEN
        RETURN format('BEGIN %s IF TG_OP <> ''INSERT'' THEN PERFORM quorate.check_keyless(TG_RELID); END IF; RETURN NULL; END',
            checks);
    END IF;
    RETURN format($sql$#variable_conflict use_column
        DECLARE
            quorate_is_gone boolean;
            quorate_newest bigint;
            quorate_is_parked boolean;
            quorate_is_buried boolean := false;
        BEGIN %2$s
            quorate_is_gone := TG_OP <> 'INSERT' AND (%1$s) IS NOT TRUE;
            IF TG_OP <> 'DELETE' THEN
                PERFORM FROM quorate.keys_%3$s k WHERE %5$s;
            ELSIF %7$s THEN
                INSERT INTO quorate.keys_%3$s (%8$s, kind) VALUES (%9$s, 'deleted') ON CONFLICT DO NOTHING;
                quorate_is_buried := FOUND;
            END IF;
            IF (FOUND OR quorate_is_gone) AND NOT quorate_is_buried THEN
                SELECT max(coalesce(k.at, quorate.committed(k.xmin))), bool_or(k.kind = 'parked')
                INTO quorate_newest, quorate_is_parked FROM quorate.keys_%3$s k WHERE %4$s OR %5$s;
            END IF;
            IF TG_OP <> 'INSERT' THEN
                quorate_newest := greatest(quorate_newest, quorate.committed(OLD.xmin));
            END IF;
            IF quorate_newest >= quorate.micros(clock_timestamp()) THEN
                PERFORM quorate.wait_for_clock(quorate_newest);
            END IF;
            %6$s
            IF NOT quorate_is_buried AND %7$s THEN
                INSERT INTO quorate.keys_%3$s (%8$s, kind) VALUES (%9$s, 'deleted') ON CONFLICT (%8$s)
                DO UPDATE SET (kind, xid, at, region, parked, because, stays) = ('deleted', NULL, NULL, NULL, NULL, NULL, false);
            END IF;
            %10$s
            RETURN NULL;
        END$sql$,
        quorate.each_key(e.relid, 'OLD.%2$s = NEW.%2$s', ' AND '), checks, e.id,
        quorate.each_key(e.relid, 'k.key%1$s = OLD.%2$s', ' AND '),
            quorate.each_key(e.relid, 'k.key%1$s = NEW.%2$s', ' AND '),
        quorate.checks_sql(e),
        -- For other regions, a row that must stay from now on is deleted.
        CASE WHEN quorate.travels(e.relid) IS NULL THEN 'quorate_is_gone' ELSE format(
            'TG_OP <> ''INSERT'' AND %s AND (quorate_is_gone OR NOT %s)',
            quorate.travels_sql(e.relid, 'OLD'), quorate.travels_sql(e.relid, 'NEW')) END,
        quorate.each_key(e.relid, 'key%1$s'), quorate.each_key(e.relid, 'OLD.%2$s'),
        CASE WHEN e.rule ? 'merge' THEN format($sql$
            IF quorate_is_gone THEN
                PERFORM quorate.write_part(%1$L, jsonb_build_array(%3$s), %2$L, NULL, NULL);
            END IF;
            IF TG_OP <> 'DELETE' THEN
                PERFORM quorate.write_part(%1$L, jsonb_build_array(%4$s), %2$L,
                    CASE WHEN TG_OP = 'UPDATE' AND NOT quorate_is_gone THEN %5$s END, %6$s);
            END IF;$sql$,
            e.name, e.rule -> 'merge', quorate.each_key(e.relid, 'format(''%%s'', OLD.%2$s)'),
            quorate.each_key(e.relid, 'format(''%%s'', NEW.%2$s)'), quorate.merged_sql(e, 'OLD'),
                quorate.merged_sql(e, 'NEW')) END);
END $$;
