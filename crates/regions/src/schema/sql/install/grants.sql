-- The rights of Quorate's roles. An upgrade leaves an operator's grants to other roles as they are.

GRANT USAGE ON SCHEMA quorate TO quorate_apply, quorate_peer, quorate_invited;
REVOKE ALL ON ALL ROUTINES IN SCHEMA quorate FROM PUBLIC;

-- The applier runs the constraints of users' tables, so it may read no password and add no region.
GRANT SELECT (name, number, stage, cut_until) ON quorate.home TO quorate_apply;
GRANT SELECT (name, origin, heir, removal) ON quorate.region TO quorate_apply;
GRANT SELECT ON
    quorate.column_name, quorate.enrolment, quorate.exchanged, quorate.heartbeat, quorate.lease,
    quorate.next_change, quorate.obstacle, quorate.plan, quorate.used_name, quorate.whole_schema
TO quorate_apply;
GRANT SELECT, INSERT, UPDATE, DELETE ON
    quorate.conflict, quorate.copy, quorate.discarded, quorate.loaded, quorate.overtaken,
    quorate.part, quorate.progress, quorate.twin, quorate.waiting
TO quorate_apply;
GRANT SELECT, INSERT, DELETE ON quorate.peer_default TO quorate_apply;
GRANT SELECT, DELETE ON quorate.commit_time TO quorate_apply;
GRANT SELECT, INSERT, UPDATE ON quorate.agreement TO quorate_apply;
GRANT SELECT, INSERT, TRUNCATE ON quorate.incoming TO quorate_apply;

GRANT EXECUTE ON ROUTINE
    quorate.add_region, quorate.asked_table, quorate.build_indexes, quorate.caller,
    quorate.check_key, quorate.check_keyless, quorate.check_large_objects, quorate.check_owner,
    quorate.check_schema, quorate.check_transfer, quorate.check_write, quorate.code_of,
    quorate.code_problem, quorate.collisions, quorate.columns, quorate.commit_time_sql,
    quorate.committed, quorate.date_back_rewrites, quorate.definition, quorate.describe,
    quorate.digest, quorate.digest_rows, quorate.each_key, quorate.explain_obstacles,
    quorate.expressions_of, quorate.family, quorate.foreign_keys, quorate.forget,
    quorate.former_names, quorate.full_definition, quorate.has_all_rows, quorate.has_schemas,
    quorate.home_number,
    quorate.insert_missing, quorate.is_harmless, quorate.is_in_extension, quorate.is_quiet,
    quorate.is_safe_to_read, quorate.is_trusted, quorate.key, quorate.key_index,
    quorate.list_unsent, quorate.make_private, quorate.members, quorate.micros, quorate.moment,
    quorate.name_of, quorate.need_copy, quorate.object_named, quorate.oid_columns, quorate.orphans,
    quorate.own_expressions_of, quorate.owner_of, quorate.owns_all_rows, quorate.parked_rows,
    quorate.pass_keys, quorate.passes_hold, quorate.quoted, quorate.recent_states,
    quorate.record_columns, quorate.referring_tables,
    quorate.relid, quorate.role_of, quorate.rules, quorate.rules_for_peer,
    quorate.run_change, quorate.saved_origin, quorate.saved_time, quorate.saved_time_of,
    quorate.scan, quorate.sequences, quorate.set_part, quorate.shape, quorate.slot_of,
    quorate.standings, quorate.states, quorate.states_sql, quorate.step_sequences,
    quorate.suspend_indexes, quorate.timed_rows_sql, quorate.travels, quorate.unfit,
    quorate.unsettled, quorate.version, quorate.wait_for_clock, quorate.write_part
TO quorate_apply;

GRANT EXECUTE ON ROUTINE
    quorate.admit, quorate.invitation, quorate.offer_for
TO quorate_invited;

GRANT EXECUTE ON ROUTINE
    quorate.change_for_peer, quorate.definitions_for_peer, quorate.digest_for_peer,
    quorate.filled_tables, quorate.has_parked, quorate.hello, quorate.key_after, quorate.last_key,
    quorate.names_for_peer, quorate.open_rows, quorate.open_timed_rows, quorate.pin_schemas,
    quorate.read_keys, quorate.read_recent, quorate.roles_for_peer, quorate.rules_for_peer,
    quorate.saved_time_of, quorate.schema_changes, quorate.standings_for_peer
TO quorate_peer;
