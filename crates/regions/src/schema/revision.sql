-- Ends the revision: the rights on its objects, and its records of what earlier releases have done.

SELECT quorate.make_private(('quorate.' || name)::regclass) FROM unnest(ARRAY['stepped', 'waiting', 'overtaken', 'rewritten']) name;
REVOKE ALL ON ALL ROUTINES IN SCHEMA quorate FROM PUBLIC;

GRANT SELECT, INSERT, UPDATE, DELETE ON quorate.waiting, quorate.overtaken TO quorate_apply;
GRANT EXECUTE ON FUNCTION quorate.check_key, quorate.date_back_rewrites TO quorate_apply;

SELECT quorate.accept_steps(sequences) FROM quorate.exchanged;
