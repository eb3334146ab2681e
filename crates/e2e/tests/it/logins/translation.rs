//! A gateway with the rules of a take-over gives each login the same verdict as PostgreSQL.
//!
//! Each seed writes a `pg_hba.conf` and a `pg_ident.conf`. `QUORATE_E2E_LOGIN_SEEDS=FIRST..END`
//! chooses other seeds.

use std::ops::Range;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_e2e::workload::sql_through;
use quorate_e2e::{Cluster, postgres};
use serde_json::Value;

use super::pki::{CLIENTS, Pki};
use super::{Former, add_socket, logins_of, outcome, psql};

const LOGINS: usize = 60;
/// Attempts after a differing verdict, because a gateway needs a moment for a new document.
const ATTEMPTS: usize = 4;

/// Some names look like the files' keywords and patterns.
const OBJECTS: [&str; 9] = [
    "CREATE ROLE staff; CREATE ROLE team LOGIN NOINHERIT IN ROLE staff",
    "CREATE ROLE ann LOGIN REPLICATION PASSWORD 'right' IN ROLE team",
    r#"CREATE ROLE "all" LOGIN PASSWORD 'right'; CREATE ROLE "a*" LOGIN PASSWORD 'right'"#,
    "CREATE ROLE nobody LOGIN SUPERUSER PASSWORD 'right' VALID UNTIL '2001-01-01'",
    "SET password_encryption = md5; CREATE ROLE bob LOGIN REPLICATION PASSWORD 'right'",
    "CREATE DATABASE ann",
    "CREATE DATABASE staff",
    r#"CREATE DATABASE "all""#,
    "CREATE DATABASE sameuser",
];
const ROLES: [&str; 10] =
    ["ann", "ann", "ann", "bob", "bob", "team", "staff", "all", "a*", "nobody"];
const DATABASES: [&str; 6] = ["postgres", "ann", "staff", "all", "sameuser", "replication=true"];

/// The words of the files, with `|` between them. Before version 16, an expression is a name.
const HBA_DATABASES: &str =
    r#"all|all|all|all|"all"|sameuser|"sameuser"|samerole|replication|ann|staff|/^(ann|all)$"#;
const HBA_ROLES: &str = r#"all|all|"all"|ann|bob|+staff|+team|"+team"|a*|@people|/^[ab]..$|nobody"#;
const ADDRESSES: &str = "all|all|127.0.0.1/32|0.0.0.0/0|127.9.0.0 255.0.0.0|10.0.0.0/8|::/0";
const METHODS: &str = "md5|md5|scram-sha-256|password|reject";
const OF_SOCKET: &str = "peer|peer map=people|peer map=people|trust|md5|scram-sha-256|reject";
const OF_TLS: &str = "cert|cert map=people|cert map=people clientname=DN|cert map=none|\
    md5 clientcert=verify-full|scram-sha-256 clientcert=verify-full|md5 clientcert=verify-ca|\
    trust clientcert=verify-ca|trust clientcert=verify-full clientname=DN";
const MAPPINGS: [&str; 10] = [
    "people root ann",
    "people postgres +staff",
    "people nobody all",
    r#"people bob "all""#,
    "people team /^b",
    r"people /^(.*)@example\.com$ \1",
    r#"people "/^CN=([^,]+),O=shop$" \1"#,
    r#"people "CN=ann@example.com,O=a\,b" bob"#,
    r"people /^(ann|bob|nobody)$ \1",
    "others root bob",
];
/// The method of the lines without an equivalent. `psql` names it if such a line decides.
const LACKING: (&str, &str) = ("gss", "GSS");

#[test]
fn the_gateway_admits_whom_postgresql_admits() -> Result<()> {
    let bench = Bench::start(&postgres::bin_dir()?)?;
    bench.compare_all(0..4)?;
    // The comparison must notice rules that let a failed check of a certificate fall through.
    let hba = "local all postgres trust\nhostssl all ann,bob all md5 clientcert=verify-full\n\
               host all all all md5\n";
    bench.former.load(&[("pg_hba.conf", hba)])?;
    let mut check = bench.former.check(&bench.cluster, &[], &bench.pki)?;
    let rule = check["document"]["gateway"]["access"][1].as_object_mut().context("no rule")?;
    rule.remove("client_certificate").context("the rule requires no certificate")?;
    rule.insert("tls".to_owned(), "certificate".into());
    bench.cluster.apply("n1", &logins_of(&check)?)?;
    let difference = bench.compare_logins(&mut Dice(1)).err().context("no difference was found")?;
    ensure!(difference.to_string().contains("PostgreSQL rejects"), "{difference}");
    super::wait_finding(&bench.cluster, "certificate-not-required", true)?;
    bench.cluster.check_logs()
}

#[test]
#[ignore = "long, pg18"]
fn the_gateway_admits_whom_a_newer_postgresql_admits() -> Result<()> {
    let bin = postgres::decoding_bin_dir()?;
    Bench::start(&bin)?.compare_all(100..115)
}

/// xorshift64*.
struct Dice(u64);

impl Dice {
    fn below(&mut self, end: usize) -> usize {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        (self.0.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 33) as usize % end
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    /// One of the words between `|`. That in `(ann|all)` separates none.
    fn word(&mut self, words: &str) -> String {
        let marked = words.replace("ann|all", "ann\0all");
        self.pick(&marked.split('|').collect::<Vec<_>>()).replace('\0', "|")
    }

    fn list(&mut self, words: &str) -> String {
        (0..=self.below(2)).map(|_| self.word(words)).collect::<Vec<_>>().join(",")
    }

    /// `pg_hba.conf`, and the numbers of its lines without an equivalent.
    fn hba(&mut self) -> (String, Vec<usize>) {
        let (mut lines, mut lacking) = (vec!["local all postgres trust".to_owned()], Vec::new());
        for number in 2..14 {
            let names = format!("{} {}", self.list(HBA_DATABASES), self.list(HBA_ROLES));
            let address = self.word(ADDRESSES);
            lines.push(match self.below(16) {
                0..4 => format!("local {names} {}", self.word(OF_SOCKET)),
                4..10 => format!("hostssl {names} {address} {}", self.word(OF_TLS)),
                10..14 => {
                    let kind = self.word("host|host|hostssl|hostnossl");
                    format!("{kind} {names} {address} {}", self.word(METHODS))
                }
                14 => format!("host {names} 127.0.0.1/32 trust"),
                _ => {
                    lacking.push(number);
                    format!("host {names} {address} {}", LACKING.0)
                }
            });
        }
        lines.extend((self.below(2) == 0).then(|| "host all all all md5".to_owned()));
        (lines.join("\n") + "\n", lacking)
    }
}

/// A plain server and a cluster, with the same roles and databases.
struct Bench {
    former: Former,
    pki: Pki,
    socket: PathBuf,
    cluster: Cluster,
}

/// How many logins both sides have admitted and rejected, and how many an obstacle has decided.
type Counts = [usize; 3];

impl Bench {
    fn start(bin: &Path) -> Result<Self> {
        let mut cluster = Cluster::of(1).without_fsync().start()?;
        let (socket, pki) = (add_socket(&mut cluster)?, Pki::create(&cluster)?);
        let former = Former::start(&cluster, bin, &pki)?;
        former.server.sql(&OBJECTS)?;
        for sql in OBJECTS {
            sql_through(cluster.login(), cluster.node("n1")?.gateway(), sql)?;
        }
        Ok(Self { former, pki, socket, cluster })
    }

    fn compare_all(&self, usual: Range<u64>) -> Result<()> {
        let chosen = std::env::var("QUORATE_E2E_LOGIN_SEEDS").ok().and_then(|text| {
            let (first, end) = text.split_once("..")?;
            Some(first.parse().ok()?..end.parse().ok()?)
        });
        let mut all = Counts::default();
        for seed in chosen.unwrap_or(usual) {
            let counts = self.compare(seed).with_context(|| format!("seed {seed}"))?;
            all = std::array::from_fn(|at| all[at] + counts[at]);
        }
        let [admitted, rejected, undecided] = all;
        println!("{admitted} admitted, {rejected} rejected, {undecided} decided by an obstacle");
        ensure!(admitted * 10 > rejected && rejected * 10 > admitted, "one verdict is too rare");
        Ok(())
    }

    fn compare(&self, seed: u64) -> Result<Counts> {
        let mut dice = Dice(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1);
        let (hba, lacking) = dice.hba();
        let ident: Vec<_> = MAPPINGS.into_iter().filter(|_| dice.below(3) > 0).collect();
        let ident = ident.join("\n") + "\n";
        let lists = ["all.crl", "", "partial.crl", "all.crl"][seed as usize % 4];
        let lists = if lists.is_empty() { String::new() } else { self.pki.at(lists) };
        self.former.server.sql(&[&format!("ALTER SYSTEM SET ssl_crl_file = '{lists}'")])?;
        let people = "bob, \"all\" # and\n+staff\n";
        self.former.load(&[
            ("pg_hba.conf", &hba),
            ("pg_ident.conf", &ident),
            ("people", people),
        ])?;
        let words: Vec<String> = lacking.iter().map(|number| format!("hba:{number}")).collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let check = self.former.check(&self.cluster, &words, &self.pki)?;
        let lines = check["lines"].as_array().context("no lines")?;
        let listed: Vec<&Value> = lines.iter().filter_map(|line| line.get("accept")).collect();
        ensure!(listed == words, "{hba}{ident}{check:#}");
        self.cluster.apply("n1", &logins_of(&check)?)?;
        self.compare_logins(&mut dice).with_context(|| format!("{hba}{ident}lists: {lists}"))
    }

    fn compare_logins(&self, dice: &mut Dice) -> Result<Counts> {
        let mut counts = Counts::default();
        let gateway = (self.socket.as_path(), self.cluster.node("n1")?.gateway().port());
        for _ in 0..LOGINS {
            let login = self.login(dice);
            let (is_in, said) = login.at((self.former.server.socket_dir(), self.former.port))?;
            if !is_in && said.contains(LACKING.1) {
                counts[2] += 1;
                continue;
            }
            let mut ours = login.at(gateway)?;
            for _ in 1..ATTEMPTS {
                if ours.0 != is_in {
                    std::thread::sleep(Duration::from_millis(500));
                    ours = login.at(gateway)?;
                }
            }
            let verdict = if is_in { "admits" } else { "rejects" };
            ensure!(
                ours.0 == is_in,
                "PostgreSQL {verdict} {login:?}\n{said}\nThe gateway: {}",
                ours.1
            );
            counts[usize::from(!is_in)] += 1;
        }
        Ok(counts)
    }

    fn login(&self, dice: &mut Dice) -> Login {
        let (role, database) = (dice.pick(&ROLES), dice.pick(&DATABASES));
        let database =
            if database.contains('=') { database.into() } else { format!("dbname={database}") };
        let password = dice.pick(&["right", "right", "right", "wrong", "''"]);
        let way = match dice.below(8) {
            0 | 1 => None,
            2 => Some("sslmode=disable".to_owned()),
            3 => Some("sslmode=require".to_owned()),
            kind => {
                let shown = if kind < 7 { &CLIENTS[..4] } else { &CLIENTS[4..] };
                let version = dice.pick(&["TLSv1.2", "TLSv1.3"]);
                let files = self.pki.of_client(dice.pick(shown));
                Some(format!("sslmode=require ssl_max_protocol_version={version} {files}"))
            }
        };
        let user = dice.pick(&["root", "postgres", "nobody"]);
        Login { options: format!("user={role} {database} password={password}"), tcp: way, user }
    }
}

#[derive(Debug)]
struct Login {
    options: String,
    /// The options for TLS. `None`: the client uses the socket.
    tcp: Option<String>,
    /// The system user on the socket, if the test runs as root.
    user: &'static str,
}

impl Login {
    fn at(&self, (socket, port): (&Path, u16)) -> Result<(bool, String)> {
        let host = match &self.tcp {
            Some(tls) => format!("host=127.0.0.1 {tls}"),
            None => format!("host={}", socket.display()),
        };
        let mut psql = psql(&format!("{host} port={port} {}", self.options), "SHOW work_mem")?;
        if self.tcp.is_none() && rustix::process::getuid().is_root() {
            let passwd = std::fs::read_to_string("/etc/passwd")?;
            let mut users = passwd.lines().map(|line| line.split(':').collect::<Vec<_>>());
            psql.uid(users.find(|it| it[0] == self.user).context("no such user")?[2].parse()?);
        }
        outcome(&mut psql)
    }
}
