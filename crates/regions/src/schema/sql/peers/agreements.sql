-- Two regions exchange a table only after they agree that its rows from before the rule fit
-- together.

-- How each exchanged table stands with a peer. A table that is older than tokens has an empty one.
CREATE OR REPLACE FUNCTION quorate.standings(peer text) RETURNS json LANGUAGE sql STABLE
RETURN (
    SELECT coalesce(json_object_agg(e.name, json_build_object('token', coalesce(n.token, ''),
        'is_repeated', n.is_repeated IS TRUE, 'is_empty', e.was_empty AND NOT e.is_copied,
        'agreed', ARRAY[coalesce(a.ours, ''), coalesce(a.theirs, '')])), '{}')
    FROM quorate.exchanged e LEFT JOIN quorate.enrolment n ON n.table_name = e.name
        LEFT JOIN quorate.agreement a ON (a.region, a.table_name) = (peer, e.name));

CREATE OR REPLACE FUNCTION quorate.standings_for_peer() RETURNS json
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN (SELECT quorate.standings(name) FROM quorate.caller());

-- For operators: exchanges a table although its rows differ. Each key keeps the row written last.
CREATE OR REPLACE FUNCTION quorate.accept_rows(exchanged text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM quorate.exchanged e WHERE e.name = exchanged) THEN
        RAISE 'this region does not exchange table %: name it as [regions.tables] does', exchanged;
    END IF;
    INSERT INTO quorate.agreement
    SELECT name, exchanged,
        coalesce((SELECT token FROM quorate.enrolment WHERE table_name = exchanged), ''), '*'
    FROM quorate.region WHERE heir IS NULL
    ON CONFLICT (region, table_name) DO UPDATE
        SET (ours, theirs) = (excluded.ours, excluded.theirs);
END $$;
