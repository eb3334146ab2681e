//! Lost credentials, and leaving Quorate. The manual is the advice here, because no finding lasts.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, Result, ensure};
use quorate_e2e::{Cluster, limits};

use super::{Advice, Day};

const ACCESS: &str = include_str!("../../../../../docs/guides/access.md");
const API: &str = include_str!("../../../../../docs/reference/api.md");
const OPERATE: &str = include_str!("../../../../../docs/guides/operate.md");

fn page(text: &str) -> Advice {
    Advice(text.to_owned())
}

#[test]
fn the_superusers_password_is_lost() -> Result<()> {
    let mut day = Day::begin(
        "nobody knows the superuser's password, and root sets a new one on any node",
        Cluster::of(2).witness(),
    )?;
    day.sql("ALTER ROLE postgres PASSWORD 'forgotten'")?;
    for node in day.cluster.others("n1") {
        day.cluster.wait_until(limits::RECOVER, "the former password fails", || {
            crate::slots::session(&day.cluster, &node).err()
        })?;
        day.go_to(&node);
        let answer = day.types("sudo quorate psql -XAtc 'SELECT pg_is_in_recovery()'")?;
        ensure!(answer.0.trim() == "f", "{answer:?}");
        let node = day.cluster.node(&node)?;
        let socket = node.dir().join(format!(".s.PGSQL.{}", node.gateway().port()));
        ensure!(socket.metadata()?.permissions().mode() & 0o777 == 0o600, "others can log in");
    }

    // Without a terminal, psql reads the password and its repetition from its input.
    let password = &day.cluster.login().password;
    let typing = format!(r"printf '%s\n' '{password}' '{password}' | setsid --wait sudo");
    day.run(&page(ACCESS), r"sudo quorate psql -c '\password'", &[("sudo", &typing)])?;
    day.cluster.wait_until(limits::RECOVER, "the new password works", || day.session().ok())?;
    day.ends_well()
}

#[test]
fn the_admin_token_is_lost_or_has_leaked() -> Result<()> {
    let mut day = Day::begin(
        "admin.token is deleted on a running node and on a stopped one",
        Cluster::of(3),
    )?;
    day.go_to("n2");
    let node = day.cluster.node("n2")?;
    let (file, url) = (node.dir().join("admin.token"), format!("--url=http://{}", node.web()));
    let uses = |day: &Day, token: &str| {
        day.cluster.says("n2", &["clients", "--statements", &url, "--admin-token", token.trim()])
    };
    let next = |day: &Day| {
        day.cluster
            .wait_until(limits::RECOVER, "there is a token", || fs::read_to_string(&file).ok())
    };
    let leaked = next(&day)?;
    uses(&day, &leaked)?;

    day.run(&page(API), "sudo rm /var/lib/quorate/admin.token", &[])?;
    let refusal = uses(&day, &leaked).err().context("the deleted token still works")?;
    ensure!(refusal.to_string().contains("admin token"), "{refusal}");
    let replaced = next(&day)?;
    uses(&day, &replaced)?;
    fs::write(&file, "chosen by the operator\n")?;
    ensure!(uses(&day, &replaced).is_err(), "the replaced token still works");
    uses(&day, "chosen by the operator")?;

    day.types("systemctl stop quorate")?;
    fs::remove_file(&file)?;
    day.types("systemctl start quorate")?;
    day.ends_well()?;
    uses(&day, &next(&day)?)?;
    ensure!(file.metadata()?.permissions().mode() & 0o777 == 0o600, "others can read the token");
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_nodes_leave_for_plain_postgresql() -> Result<()> {
    let mut day = Day::begin(
        "a running standby and then the stopped writer become ordinary servers with their settings",
        Cluster::of(2),
    )?;
    day.cluster.apply(
        "n1",
        "[postgresql]\nwork_mem = '17MB'\nshared_preload_libraries = 'pg_stat_statements'\n\
         archive_mode = 'on'\narchive_command = 'true'\n[nodes.n2]\nstatement_timeout_ms = 9000",
    )?;
    day.cluster.command_until_done("n1", &["restart", "--rolling"])?;
    if day.cluster.wait_healthy()?.writer.as_deref() != Some("n1") {
        day.cluster.command_until_done("n1", &["switchover", "n1"])?;
    }
    day.ends_with(&["2 voters"])?;

    day.go_to("n2");
    let left = day.run(&page(OPERATE), "sudo quorate standalone", &[])?;
    ensure!(left.0.contains("writable primary, although it was a standby"), "{left:?}");
    day.types("systemctl stop quorate")?;
    let found = start_as_printed(&mut day, &left)?;
    ensure!(found == "f|100|17MB|pg_stat_statements|0|off", "{found}");

    day.go_to("n1");
    day.sql("INSERT INTO orders VALUES (1000)")?;
    // With this slot, PostgreSQL starts only if it keeps its wal_level.
    day.sql("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')")?;
    day.types("systemctl stop quorate")?;
    day.run(&page(OPERATE), "sudo quorate standalone", &[])?;
    let left = day.run(&page(OPERATE), "sudo quorate standalone", &[])?;
    ensure!(!left.0.contains("it was a standby"), "{left:?}");
    let found = start_as_printed(&mut day, &left)?;
    ensure!(found == "f|100|17MB|pg_stat_statements|0|on", "{found}");
    Ok(())
}

/// Starts and stops the server that `standalone` has left, and returns its rows and settings.
fn start_as_printed(day: &mut Day, left: &Advice) -> Result<String> {
    let node = day.cluster.node(&day.at)?;
    let (data, socket) = (node.data_dir(), node.socket_dir());
    // The host's usual port and socket may be in use.
    let mut settings = fs::OpenOptions::new().append(true).open(data.join("postgresql.conf"))?;
    writeln!(
        settings,
        "listen_addresses = ''\nport = 5432\nunix_socket_directories = '{}'",
        socket.display()
    )?;
    let start = left.commands().find(|it| it.contains("pg_ctl")).context("no command")?;
    // PostgreSQL's user cannot enter root's home.
    day.types(&format!("cd ~ && {start}"))?;
    let sql = "SELECT pg_is_in_recovery(), (SELECT count(*) FROM orders WHERE id <= 100), \
        current_setting('work_mem'), current_setting('shared_preload_libraries'), \
        current_setting('statement_timeout'), current_setting('archive_mode')";
    let found = day
        .types(&format!("sudo -u postgres psql -XAt -h {} -p 5432 -c \"{sql}\"", socket.display()));
    let stop = start.strip_suffix("start").context("no start")?;
    day.types(&format!("{stop} stop"))?;
    Ok(found?.0.trim().to_owned())
}
