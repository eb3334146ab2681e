-- Ends the revision: the rights on its objects, and its records of what earlier releases have done.

SELECT quorate.make_private(('quorate.' || name)::regclass) FROM unnest(ARRAY['stepped', 'waiting', 'overtaken', 'rewritten', 'confined', 'built', 'unfilled']) name;
REVOKE ALL ON ALL ROUTINES IN SCHEMA quorate FROM PUBLIC;

GRANT SELECT, INSERT, UPDATE, DELETE ON quorate.waiting, quorate.overtaken TO quorate_apply;
GRANT EXECUTE ON FUNCTION quorate.check_key, quorate.date_back_rewrites, quorate.suspend_indexes, quorate.build_indexes,
    quorate.oid_columns, quorate.check_large_objects
TO quorate_apply;
GRANT EXECUTE ON FUNCTION quorate.roles_for_peer TO quorate_peer;

SELECT quorate.accept_steps(ARRAY(SELECT seq FROM quorate.sequences(relid))) FROM quorate.exchanged;
