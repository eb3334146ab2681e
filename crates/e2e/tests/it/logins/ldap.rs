//! Logins against OpenLDAP's server, with the rules that a take-over makes.

use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use quorate_e2e::cluster::free_port;
use quorate_e2e::workload::sql_through;
use quorate_e2e::{Cluster, limits, postgres};
use rustix::process::{Pid, Signal, kill_process};

use super::pki::Pki;
use super::{Former, add_socket, logins_of, outcome, psql, wait_finding};

const BIND_PASSWORD: &str = "never-shown";

/// The server, with StartTLS on one port and TLS on another. Dropping it kills it.
struct Slapd {
    process: Child,
    ports: [u16; 2],
}

impl Slapd {
    /// It demands TLS, lets only the account `reader` search, and accepts binds without a password.
    fn start(cluster: &Cluster, pki: &Pki) -> Result<Self> {
        let dir = cluster.dir().join("slapd");
        std::fs::create_dir(&dir)?;
        let (certificate, key) = (pki.at("server.crt"), pki.at("server.key"));
        let settings = format!(
            "include /etc/ldap/schema/core.schema\ninclude /etc/ldap/schema/cosine.schema\n\
             modulepath /usr/lib/ldap\nmoduleload back_mdb\nallow bind_anon_dn\nsecurity tls=1\n\
             TLSCertificateFile {certificate}\nTLSCertificateKeyFile {key}\n\
             database mdb\nsuffix o=shop\ndirectory {}\n\
             access to * by dn.exact=uid=reader,o=shop read by anonymous auth\n",
            dir.display()
        );
        let account = |dn: &str, uid: &str, password: &str| {
            format!(
                "dn: {dn},o=shop\nobjectClass: account\nobjectClass: simpleSecurityObject\n\
                 uid: {uid}\nuserPassword: {password}\n\n"
            )
        };
        let entries = [
            "dn: o=shop\nobjectClass: organization\no: shop\n\n".to_owned(),
            "dn: ou=far,o=shop\nobjectClass: organizationalUnit\nou: far\n\n".to_owned(),
            account("uid=reader", "reader", BIND_PASSWORD),
            account("uid=ann", "ann", "right"),
            account("uid=bob,ou=far", "bob", "right"),
            account("uid=twin", "twin", "right"),
            account("uid=twin,ou=far", "twin", "right"),
        ];
        let [settings_file, entries_file] = ["slapd.conf", "entries"].map(|name| dir.join(name));
        std::fs::write(&settings_file, settings)?;
        std::fs::write(&entries_file, entries.concat())?;
        let mut add = Command::new("/usr/sbin/slapadd");
        let (is_added, said) =
            outcome(add.arg("-f").arg(&settings_file).arg("-l").arg(entries_file))?;
        ensure!(is_added, "slapadd: {said}");
        let ports = [free_port()?, free_port()?];
        let urls = format!("ldap://127.0.0.1:{} ldaps://127.0.0.1:{}", ports[0], ports[1]);
        let mut slapd = Command::new("/usr/sbin/slapd");
        slapd.args(["-d", "0", "-h", &urls, "-f"]).arg(settings_file).stdin(Stdio::null());
        let slapd = Self { process: slapd.spawn()?, ports };
        let listens = || TcpStream::connect(("127.0.0.1", ports[1])).ok();
        cluster.wait_until(limits::RECOVER, "slapd listens", listens).map(|_| slapd)
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.process), signal)?)
    }
}

impl Drop for Slapd {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
#[ignore = "long, slapd"]
fn a_directory_verifies_passwords_and_its_failure_delays_nobody_else() -> Result<()> {
    let mut cluster = Cluster::of(1).without_fsync().start()?;
    let (socket, pki) = (add_socket(&mut cluster)?, Pki::create(&cluster)?);
    let (slapd, gateway) = (Slapd::start(&cluster, &pki)?, cluster.node("n1")?.gateway());
    for role in ["ann", "bob", "twin", "a*", "bob,ou=far", "stranger"] {
        sql_through(
            cluster.login(),
            gateway,
            &format!("CREATE ROLE \"{role}\" LOGIN PASSWORD 'own'"),
        )?;
    }
    sql_through(cluster.login(), gateway, "CREATE DATABASE searched")?;

    let former = Former::start(&cluster, &postgres::debian_bin_dir()?, &pki)?;
    let dead = free_port()?;
    let [plain, secure] = slapd.ports;
    let simple = format!(
        "ldap ldapserver=\"127.0.0.1:{dead} 127.0.0.1\" ldapport={plain} ldaptls=1 \
         ldapprefix=\"uid=\" ldapsuffix=\",o=shop\""
    );
    let hba = format!(
        "local all postgres trust\nhost all postgres all md5\n\
         hostssl searched all all ldap ldapurl=\"ldaps://127.0.0.1:{secure}/o=shop?uid?sub\" \
         ldapbinddn=\"uid=reader,o=shop\" ldapbindpasswd={BIND_PASSWORD}\n\
         host all all all {simple}\nlocal all all {simple}\n"
    );
    former.load(&[("pg_hba.conf", &hba)])?;
    let check = former.check(&cluster, &["hba:4"], &pki)?;
    ensure!(
        check.to_string().contains(&format!("cannot use ldap://127.0.0.1:{dead}")),
        "{check:#}"
    );
    let hidden = logins_of(&check)?;
    ensure!(cluster.apply("n1", &hidden).is_err(), "the placeholder has become the password");
    let applied = cluster.apply("n1", &hidden.replace("(hidden)", BIND_PASSWORD))?;
    // This sends the placeholder back.
    cluster.command("n1", &["config", "set", "gateway.ldap.directory1.timeout_ms", "7000"])?;

    let login = |options: &str, sql: &str| {
        let port = gateway.port();
        psql(&format!("host=127.0.0.1 port={port} dbname=postgres sslmode=require {options}"), sql)
    };
    let expect = |options: &str, words: &str| -> Result<()> {
        let (_, said) = outcome(&mut login(options, "SELECT 'in as ' || current_user")?)?;
        ensure!(said.contains(words), "{options}: {said}");
        Ok(())
    };
    let (failed, ann) = ("LDAP authentication failed", "dbname=searched user=ann password=right");
    cluster.wait_until(limits::RECOVER, "the rules count", || expect(ann, "in as ann").ok())?;
    for (options, words) in [
        ("user=ann password=right", "in as ann"),
        (&format!("host={} user=ann password=right", socket.display()), "in as ann"),
        ("user=ann password=own", failed),
        ("user=bob password=right", failed),
        ("user=bob,ou=far password=right", failed),
        ("user=ann password=right sslmode=disable", "needs an encrypted connection"),
        (&format!("user=reader password={BIND_PASSWORD}"), "does not exist"),
        ("dbname=searched user=bob password=right", "in as bob"),
        ("dbname=searched user=bob password=wrong", failed),
        ("dbname=searched user=twin password=right", failed),
        ("dbname=searched user=a* password=right", failed),
        ("dbname=searched user=stranger password=right", failed),
    ] {
        expect(options, words)?;
    }
    empty_password_is_rejected(&socket.join(format!(".s.PGSQL.{}", gateway.port())))?;

    slapd.signal(Signal::STOP)?;
    let start = |_| Ok(login(ann, "SELECT 1")?.stderr(Stdio::piped()).spawn()?);
    let mut waiting: Vec<Child> = (0..10).map(start).collect::<Result<_>>()?;
    let superuser = format!("user=postgres password={}", cluster.login().password);
    expect(&superuser, "in as postgres")?;
    ensure!(waiting[9].try_wait()?.is_none(), "the other login has waited for the directory");
    let unavailable = "the LDAP directory cannot verify passwords now";
    for client in waiting {
        let said = String::from_utf8(client.wait_with_output()?.stderr)?;
        ensure!(said.contains(unavailable), "{said}");
    }
    ensure!(wait_finding(&cluster, "ldap-fails", true)?.contains("no answer within"));
    slapd.signal(Signal::CONT)?;
    expect(ann, "in as ann")?;
    wait_finding(&cluster, "ldap-fails", false)?;
    drop(slapd);
    expect(ann, unavailable)?;
    ensure!(wait_finding(&cluster, "ldap-fails", true)?.contains("Connection refused"));

    let (_, console) = outcome(&mut login(&format!("{superuser} dbname=quorate"), "SHOW CONFIG")?)?;
    ensure!(console.contains("(hidden)"), "{console}");
    let mut outputs =
        vec![console, check.to_string(), applied.to_string(), cluster.node("n1")?.log()];
    for command in [&["config", "show"][..], &["config", "history"], &["status"], &["events"]] {
        outputs.push(cluster.command("n1", command)?.to_string());
    }
    let leak = outputs.iter().find(|output| output.contains(BIND_PASSWORD));
    ensure!(leak.is_none(), "{leak:?}");
    cluster.check_logs()
}

/// libpq never sends an empty password.
fn empty_password_is_rejected(socket: &std::path::Path) -> Result<()> {
    use std::io::{Read, Write};
    let mut stream = std::os::unix::net::UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(limits::RECOVER))?;
    stream.write_all(b"\0\0\0\x12\0\x03\0\0user\0ann\0\0p\0\0\0\x05\0")?;
    stream.shutdown(std::net::Shutdown::Write)?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).context("the gateway has not closed the connection")?;
    let answer = String::from_utf8_lossy(&answer);
    ensure!(answer.contains("empty password returned by client"), "{answer:?}");
    Ok(())
}
