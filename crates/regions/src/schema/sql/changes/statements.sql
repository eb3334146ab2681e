-- Finds the text of the statement that an event trigger fires for. PostgreSQL gives only the whole
-- query string, which may have many statements.

-- Reads the first statement of a script, by PostgreSQL's lexical rules. `first` and `last` are the
-- places of its first and last character, and `next` is the place after its semicolon, if it has
-- one. `outline` has its tokens with spaces between them: words in lower case, a quote for each
-- string, and only the commas outside of parentheses. A space in a quoted name becomes chr(1).
CREATE OR REPLACE FUNCTION quorate.read_statement(script text, is_standard boolean, OUT first int,
    OUT last int, OUT next int, OUT outline text)
LANGUAGE plpgsql IMMUTABLE SET standard_conforming_strings = on AS $$
DECLARE
    word constant text := '[^\x01-\x2f\x3a-\x40\x5b-\x5e\x60\x7b-\x7f]+';
    pieces text[];
    ends int[];
    is_word boolean[];
    tokens text[] := '{}';
    token text;
    i int := 1;
    j int;
    count int;
    nesting int;
    parentheses int := 0;
    blocks int := 0;
    has_escapes boolean;
BEGIN
    SELECT array_agg(piece), array_agg(reach), array_agg(is_run), count(*)
        INTO pieces, ends, is_word, count
    FROM (SELECT m[1] AS piece, m[2] IS NOT NULL AS is_run,
        sum(length(m[1])) OVER (ORDER BY n) AS reach
          FROM regexp_matches(script COLLATE "C", '((' || word || ')| +|.)',
              'g') WITH ORDINALITY found (m, n) ORDER BY n) split;
    WHILE i <= count LOOP
        j := i;
        token := lower(pieces[i] COLLATE "C");
        IF btrim(token, E' \t\n\r\f\013') = '' THEN
            token := NULL;
        ELSIF token = '-' AND pieces[i + 1] = '-' THEN
            WHILE j < count AND pieces[j] NOT IN (E'\n', E'\r') LOOP
                j := j + 1;
            END LOOP;
            token := NULL;
        ELSIF token = '/' AND pieces[i + 1] = '*' THEN
            nesting := 1;
            j := i + 1;
            WHILE j < count AND nesting > 0 LOOP
                j := j + 1;
                IF pieces[j] || pieces[j + 1] IN ('/*', '*/') THEN
                    nesting := nesting + CASE pieces[j] WHEN '/' THEN 1 ELSE -1 END;
                    j := j + 1;
                END IF;
            END LOOP;
            token := NULL;
        ELSIF token = '''' OR token = 'e' AND pieces[i + 1] = '''' THEN
            has_escapes := token = 'e' OR NOT is_standard;
            j := i + 1 + (token = 'e')::int;
            WHILE j < count AND (pieces[j] <> '''' OR pieces[j + 1] = '''') LOOP
                j := j + CASE WHEN pieces[j] = '''' OR has_escapes AND pieces[j] = '\' THEN 2
                    ELSE 1 END;
            END LOOP;
            token := '''';
        ELSIF token = '"' THEN
            j := i + 1;
            WHILE j < count AND (pieces[j] <> '"' OR pieces[j + 1] = '"') LOOP
                token := token || replace(pieces[j], ' ', chr(1));
                j := j + CASE pieces[j] WHEN '"' THEN 2 ELSE 1 END;
            END LOOP;
            token := token || '"';
        ELSIF token = '$' AND (pieces[i + 1] = '$' OR is_word[i + 1] AND pieces[i + 1] !~ '^[0-9]'
            AND pieces[i + 2] = '$')
        THEN
            -- `nesting` is the distance between the dollars of the delimiter.
            nesting := 1 + (pieces[i + 1] <> '$')::int;
            j := i + nesting + 1;
            WHILE j < count AND (pieces[j] = '$' AND pieces[j + 1] = pieces[i + 1]
                AND pieces[j + nesting] = '$') IS NOT TRUE
            LOOP
                j := j + 1;
            END LOOP;
            j := j + nesting;
            token := '''';
        ELSIF is_word[i] AND pieces[i + 1] = '$' AND token !~ '^[0-9]' THEN
            WHILE pieces[j + 1] = '$' OR is_word[j + 1] LOOP
                j := j + 1;
                token := token || lower(pieces[j] COLLATE "C");
            END LOOP;
        ELSIF token = ';' AND parentheses <= 0 AND blocks = 0 THEN
            next := ends[i] + 1;
            EXIT;
        ELSIF token IN ('(', ')') THEN
            parentheses := parentheses + CASE token WHEN '(' THEN 1 ELSE -1 END;
        ELSIF token = 'atomic' AND tokens[1] = 'create' AND tokens[cardinality(tokens)] = 'begin'
            AND parentheses = 0
            OR token = 'case' AND blocks > 0
        THEN
            blocks := blocks + 1;
        ELSIF token = 'end' AND blocks > 0 THEN
            blocks := blocks - 1;
        END IF;
        IF token IS NOT NULL THEN
            first := coalesce(first, ends[i - 1] + 1, 1);
            last := ends[least(j, count)];
            IF token <> ',' OR parentheses = 0 THEN
                tokens := array_append(tokens, token);
            END IF;
        END IF;
        i := j + 1;
    END LOOP;
    outline := array_to_string(tokens, ' ');
END $$;

-- Whether a statement is one for which PostgreSQL fires event triggers with this tag. It fires none
-- for the objects that all databases share.
CREATE OR REPLACE FUNCTION quorate.may_fire(outline text, tag text) RETURNS boolean
LANGUAGE sql IMMUTABLE
RETURN CASE
    WHEN tag = 'SELECT INTO' THEN outline ~ '^(select|with|[(]) .*into '
    WHEN split_part(outline, ' ', 1) <> lower(split_part(tag, ' ', 1) COLLATE "C") THEN false
    WHEN tag IN ('GRANT', 'REVOKE')
        THEN outline ~ ' on (?!(database|tablespace|parameter) (?!to |from |[,.] ))'
    ELSE outline !~ ('^(create|alter|drop|comment on|security label( for [^ ]+)? on) '
        '(role|user(?! mapping (if|for) )|group|database|tablespace|event trigger|system) ') END;

-- The first statement from the place `start` on that may fire with a tag. The time depends on the
-- length of the statements that it reads, not on that of the script.
CREATE OR REPLACE FUNCTION quorate.find_statement(
    script text, start int, tag text, is_standard boolean, OUT statement text, OUT outline text,
        OUT next int)
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    size int := 512;
    part text;
    one record;
BEGIN
    LOOP
        part := substr(script, start, size);
        one := quorate.read_statement(part, is_standard);
        IF one.next IS NULL AND length(part) = size THEN
            size := size * 4;
        ELSIF quorate.may_fire(one.outline, tag) THEN
            SELECT substr(part, one.first, one.last - one.first + 1), one.outline,
                start - 1 + coalesce(one.next, size)
            INTO statement, outline, next;
            RETURN;
        ELSIF one.next IS NULL THEN
            RETURN;
        ELSE
            start := start - 1 + one.next;
            size := 512;
        END IF;
    END LOOP;
END $$;

-- The statement that is ending now, or nulls if it cannot be known. `context` is the call stack
-- behind the event trigger, which quotes a statement that PL/pgSQL runs.
CREATE OR REPLACE FUNCTION quorate.present_statement(context text, tag text, is_standard boolean,
    OUT statement text, OUT outline text)
LANGUAGE plpgsql AS $$
DECLARE
    script text := current_query();
    now bigint := quorate.micros(statement_timestamp());
    start int := 1;
    next int;
BEGIN
    IF context <> '' THEN
        next := strpos(context, E'"\nPL/pgSQL function ');
        script := CASE WHEN starts_with(context, 'SQL statement "') AND next > 0
            THEN substr(left(context, next - 1), 16) ELSE '' END;
        SELECT * INTO statement, outline, next
        FROM quorate.find_statement(script, 1, tag, is_standard);
        IF next IS NOT NULL
            AND (quorate.find_statement(script, next, tag, is_standard)).statement IS NOT NULL
        THEN
            SELECT NULL, NULL INTO statement, outline;
        END IF;
        RETURN;
    END IF;
    IF quorate.last_drawn('quorate.query_time') = now THEN
        start := currval('quorate.query_place');
    END IF;
    SELECT * INTO statement, outline, next
    FROM quorate.find_statement(script, start, tag, is_standard);
    PERFORM setval('quorate.query_time', now), setval('quorate.query_place', coalesce(next, start));
END $$;

-- The relation that a name in an outline means on a search path, or null.
CREATE OR REPLACE FUNCTION quorate.relation_named(tokens text, path text[]) RETURNS regclass
LANGUAGE sql STABLE
RETURN (
    SELECT c.oid FROM (SELECT array_agg(replace(btrim(part, '"'), chr(1), ' ')
        ORDER BY n DESC) AS parts
                       FROM string_to_table(tokens, ' . ') WITH ORDINALITY split (part, n)) name,
        pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relname = parts[1]::name
        AND CASE WHEN parts[2] IS NULL THEN n.oid = pg_my_temp_schema() OR nspname = ANY (path)
        ELSE nspname = parts[2]::name OR parts[2] = 'pg_temp' AND n.oid = pg_my_temp_schema() END
    ORDER BY n.oid <> pg_my_temp_schema(), array_position(path, nspname::text COLLATE "default")
    LIMIT 1);

-- The columns to which ALTER TABLE gives values by an expression other than a cast of the column.
CREATE OR REPLACE FUNCTION quorate.computed_columns(outline text) RETURNS text[]
LANGUAGE sql IMMUTABLE
RETURN ARRAY(
    SELECT replace(name, chr(1), ' ')
    FROM string_to_table(outline, ' , ') action,
        regexp_match(action,
            '(?:^| )alter (?:column )?([^ ]+) (?:set data )?type .* using (.*)$') m,
        btrim(m[1], '"') name,
            string_to_array(btrim(regexp_replace(m[2], '(^| )(cast|[()])(?= |$)', '', 'g')),
                ' ') used
    WHERE m IS NOT NULL AND NOT (btrim(used[1], '"') = name
        AND array_to_string(used[2:], ' ') ~ '^$|^(: :|as)( [[:alnum:]_".]+| [][])+$'));
