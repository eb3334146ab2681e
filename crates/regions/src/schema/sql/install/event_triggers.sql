-- Quorate's event triggers. PostgreSQL fires them in the order of their names.

-- See changes/capture.sql. These come before Quorate's others, and before most of a user's.
CREATE EVENT TRIGGER aa_quorate_1_start ON ddl_command_start EXECUTE FUNCTION quorate.note_author();
CREATE EVENT TRIGGER aa_quorate_2_start
    ON ddl_command_start EXECUTE FUNCTION quorate.before_change();
CREATE EVENT TRIGGER aa_quorate_drop ON sql_drop EXECUTE FUNCTION quorate.during_change();
CREATE EVENT TRIGGER aa_quorate_rewrite ON table_rewrite EXECUTE FUNCTION quorate.during_change();
CREATE EVENT TRIGGER aa_quorate_1_end ON ddl_command_end EXECUTE FUNCTION quorate.note_author();
CREATE EVENT TRIGGER aa_quorate_2_end ON ddl_command_end EXECUTE FUNCTION quorate.after_change();
ALTER EVENT TRIGGER aa_quorate_1_start ENABLE ALWAYS;
ALTER EVENT TRIGGER aa_quorate_2_start ENABLE ALWAYS;
ALTER EVENT TRIGGER aa_quorate_drop ENABLE ALWAYS;
ALTER EVENT TRIGGER aa_quorate_rewrite ENABLE ALWAYS;
ALTER EVENT TRIGGER aa_quorate_1_end ENABLE ALWAYS;
ALTER EVENT TRIGGER aa_quorate_2_end ENABLE ALWAYS;

-- See rights/obstacles.sql. This check comes before Quorate adapts to a change.
CREATE EVENT TRIGGER quorate_code ON ddl_command_end EXECUTE FUNCTION quorate.check_code();
ALTER EVENT TRIGGER quorate_code ENABLE ALWAYS;
CREATE EVENT TRIGGER quorate_index ON ddl_command_start WHEN TAG IN ('CREATE INDEX')
EXECUTE FUNCTION quorate.check_concurrent_index();
ALTER EVENT TRIGGER quorate_index ENABLE ALWAYS;

-- See rights/access.sql.
CREATE EVENT TRIGGER quorate_use ON ddl_command_end WHEN TAG IN (
    'CREATE TABLE', 'ALTER TABLE', 'CREATE INDEX', 'CREATE TRIGGER', 'CREATE FUNCTION',
        'ALTER FUNCTION',
    'CREATE SEQUENCE', 'ALTER SEQUENCE', 'ALTER TYPE', 'ALTER DOMAIN', 'ALTER EXTENSION')
EXECUTE FUNCTION quorate.follow_schema();
ALTER EVENT TRIGGER quorate_use ENABLE ALWAYS;

-- See enrolment/single_tables.sql.
CREATE EVENT TRIGGER quorate_schema ON ddl_command_end EXECUTE FUNCTION quorate.check_schema();
CREATE EVENT TRIGGER quorate_drop ON sql_drop EXECUTE FUNCTION quorate.check_schema();
CREATE EVENT TRIGGER quorate_rewrite ON table_rewrite EXECUTE FUNCTION quorate.check_schema();
ALTER EVENT TRIGGER quorate_schema ENABLE ALWAYS;
ALTER EVENT TRIGGER quorate_drop ENABLE ALWAYS;
ALTER EVENT TRIGGER quorate_rewrite ENABLE ALWAYS;
SELECT quorate.end_table_checks() WHERE quorate.has_schemas();
