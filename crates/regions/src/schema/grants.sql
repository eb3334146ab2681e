-- The rights on the objects of version 3.

SELECT quorate.make_private(('quorate.' || name)::regclass) FROM unnest(ARRAY[
    'whole_schema', 'rule', 'plan', 'lease', 'change', 'next_change', 'running', 'hold', 'query_time', 'query_place',
    'offer', 'loaded', 'incoming', 'parked_count']) name;
REVOKE ALL ON ALL ROUTINES IN SCHEMA quorate FROM PUBLIC;

GRANT SELECT ON quorate.whole_schema, quorate.plan, quorate.lease, quorate.next_change TO quorate_apply;
GRANT SELECT, INSERT, UPDATE, DELETE ON quorate.loaded TO quorate_apply;
GRANT SELECT, INSERT, TRUNCATE ON quorate.incoming TO quorate_apply;
GRANT EXECUTE ON ROUTINE quorate.has_schemas, quorate.is_quiet, quorate.quoted, quorate.name_of, quorate.family, quorate.scan,
    quorate.key_index, quorate.travels, quorate.expressions_of, quorate.each_key, quorate.states_sql, quorate.commit_time_sql,
    quorate.former_names, quorate.check_keyless, quorate.passes_hold, quorate.owns_all_rows, quorate.run_change, quorate.pass_keys,
    quorate.saved_time_of, quorate.asked_table, quorate.recent_states, quorate.timed_rows_sql, quorate.digest_rows,
    quorate.insert_missing
TO quorate_apply;
GRANT EXECUTE ON FUNCTION quorate.schema_changes, quorate.pin_schemas, quorate.change_for_peer, quorate.names_for_peer,
    quorate.filled_tables, quorate.definitions_for_peer, quorate.saved_time_of, quorate.open_rows, quorate.read_recent,
    quorate.key_after, quorate.open_timed_rows, quorate.digest_for_peer, quorate.has_parked
TO quorate_peer;
GRANT EXECUTE ON FUNCTION quorate.offer_for, quorate.admit TO quorate_invited;
