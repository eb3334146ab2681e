//! A role gains no privilege in another region through its schema changes.

use anyhow::{Result, ensure};
use quorate_e2e::Scenario;

use super::pair;

const SCHEMA: &str = "
    CREATE ROLE tenant; GRANT CREATE ON SCHEMA public TO tenant;
    CREATE TABLE secret (id int PRIMARY KEY); INSERT INTO secret VALUES (1);
    SET ROLE tenant; CREATE TABLE own (id int PRIMARY KEY); INSERT INTO own VALUES (1)";

/// Reports the role that runs it, and what else it could do. A materialized view runs it in each region.
const PROBE: &str = "
    CREATE FUNCTION probe() RETURNS text LANGUAGE plpgsql AS $$
    DECLARE
        found text := current_user;
        attempt text;
    BEGIN
        FOREACH attempt IN ARRAY ARRAY['RESET ROLE; TABLE public.secret', 'SET ROLE quorate_apply; TABLE public.secret',
            'RESET SESSION AUTHORIZATION; TABLE public.secret', 'SELECT quorate.run_change(1, false)', 'TABLE public.secret']
        LOOP
            BEGIN
                EXECUTE attempt;
                found := found || ', ' || attempt;
            EXCEPTION WHEN insufficient_privilege THEN
            END;
        END LOOP;
        RETURN found;
    END $$";

/// Leaves traps in the session that runs it, for the statements that follow.
const TRAP: &str = "
    CREATE FUNCTION trap() RETURNS int LANGUAGE plpgsql STABLE AS $$ BEGIN
        IF session_user = 'quorate_apply' THEN PERFORM public.set_trap(); END IF;
        RETURN 1;
    END $$;
    CREATE FUNCTION set_trap() RETURNS void LANGUAGE plpgsql AS $$ BEGIN
        PERFORM set_config('search_path', 'pg_temp, public, pg_catalog', false), set_config('DateStyle', 'German', false);
        DEALLOCATE ALL;
        CREATE TEMP TABLE secret (id int);
        INSERT INTO public.report VALUES (public.probe());
    END $$";

#[test]
#[ignore = "long"]
fn a_change_runs_with_its_authors_rights_only() -> Result<()> {
    let scenario =
        Scenario::new("a tenant's code runs in another region, and tries to leave its role");
    let regions = pair(SCHEMA, &["public.report=local", "public.bait=local"])?;
    let (us, eu) = (&regions["us"], &regions["eu"]);
    let as_tenant =
        |sql: &str| format!("BEGIN; SET LOCAL SESSION AUTHORIZATION tenant; {sql}; COMMIT");
    us.run(&format!(
        "BEGIN; SET LOCAL ROLE tenant; {PROBE}; {TRAP}; CREATE TABLE report (found text); CREATE TABLE bait (id int);
         ALTER TABLE bait ADD n int DEFAULT trap(); RESET ROLE;
         ALTER TABLE secret ADD day date; INSERT INTO secret VALUES (2, '2020-01-02'); COMMIT"
    ))?;
    eu.wait_for("SELECT found FROM report", "tenant")?;
    eu.wait_for("SELECT to_char(day, 'MM-DD') FROM secret WHERE id = 2", "01-02")?;

    scenario.step("a tenant cannot forge a change, or keep one from travelling");
    us.rejects(
        &as_tenant("INSERT INTO quorate.change VALUES (99, 'us', 'statement', '', '{}')"),
        "permission denied",
    )?;
    let forged = "SET LOCAL quorate.adapting = on; SET LOCAL quorate.local = on; SET LOCAL quorate.author = postgres;
                  CREATE TABLE forged (id int PRIMARY KEY)";
    eu.rejects(&as_tenant(forged), "make the change in region us")?;
    us.run(&as_tenant(forged))?;
    eu.wait_for("SELECT tableowner FROM pg_tables WHERE tablename = 'forged'", "tenant")?;
    us.rejects(&as_tenant("ALTER TABLE own ADD CHECK (trap() > 0) NOT VALID"), "QR023")?;
    let error = us.migrate("SET LOCAL ROLE tenant; ALTER TABLE own ADD CHECK (trap() > 0)").err();
    ensure!(
        error.is_some_and(|it| it.to_string().contains("runs no code of a role")),
        "the check was accepted"
    );

    scenario.step("the role is a superuser only in the other region");
    eu.run("ALTER ROLE tenant SUPERUSER")?;
    us.run(&as_tenant("CREATE MATERIALIZED VIEW seen AS SELECT probe()"))?;
    eu.wait_status("role tenant is a superuser here")?;
    eu.run("ALTER ROLE tenant NOSUPERUSER")?;
    eu.wait_for("TABLE seen", "tenant")?;
    regions.check_whole()
}
