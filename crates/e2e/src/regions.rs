//! Clusters as regions. Each region reaches each other one through cables of its own.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Index;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cable::{Cable, Mode};
use crate::wire::Session;
use crate::workload::Login;
use crate::{Builder, Cluster, limits, postgres};

mod whole;

/// The database that the regions exchange.
pub const DATABASE: &str = "shop";

/// Regions with the same tables and rules.
pub struct Regions {
    /// The regions, in the order in which they were added.
    pub all: Vec<Region>,
    /// The SQL that creates the tables.
    pub schema: String,
    /// The lines of `[regions.tables]`.
    pub rules: String,
    /// The options with which the first region is created, besides its database.
    create_options: Vec<String>,
    /// By the region that connects and its target: a cable to each of the target's gateways.
    cables: BTreeMap<(String, String), Vec<Cable>>,
}

/// One region.
pub struct Region {
    /// Its name.
    pub name: String,
    /// Its cluster.
    pub cluster: Cluster,
    /// Where other regions' cables lead: its gateways, or what a test has put before them.
    pub gateways: Vec<SocketAddr>,
}

impl Regions {
    /// No region yet.
    pub fn new(schema: &str, rules: &str) -> Self {
        Self {
            all: Vec::new(),
            schema: schema.into(),
            rules: rules.into(),
            create_options: Vec::new(),
            cables: BTreeMap::new(),
        }
    }

    /// Starts clusters, and joins them.
    pub fn start(schema: &str, rules: &str, regions: Vec<(&str, Builder)>) -> Result<Self> {
        let mut this = Self::new(schema, rules);
        for (name, builder) in regions {
            this.add(Region::start(name, builder, schema)?)?;
        }
        Ok(this)
    }

    /// Makes a cluster the first region, or joins it and waits until all streams run.
    pub fn add(&mut self, region: Region) -> Result<()> {
        self.connect(region)?;
        self.join_last()
    }

    /// Gives a cluster its cables and its document. The first one becomes a region.
    pub fn connect(&mut self, region: Region) -> Result<()> {
        for other in &self.all {
            for (from, to) in [(&region, other), (other, &region)] {
                let cables = to.gateways.iter().map(|gateway| Cable::new(*gateway));
                self.cables
                    .insert((from.name.clone(), to.name.clone()), cables.collect::<Result<_>>()?);
            }
        }
        if self.all.is_empty() {
            let create = ["create", &region.name, "--database", DATABASE];
            let options = self.create_options.iter().map(String::as_str);
            region.command(&create.into_iter().chain(options).collect::<Vec<_>>())?;
        }
        self.all.push(region);
        self.configure()
    }

    /// Joins the cluster that was connected last, and waits until all streams run.
    pub fn join_last(&self) -> Result<()> {
        if let [first, .., last] = &self.all[..] {
            let address =
                self.cables[&(last.name.clone(), first.name.clone())][0].addr().to_string();
            last.command(&["join", &address, "--name", &last.name, "--token", &first.token()?])?;
        }
        self.wait_streams()
    }

    /// Gives every running region its document.
    pub fn configure(&self) -> Result<()> {
        let mut running = self.all.iter().filter(|region| region.node().is_ok());
        running.try_for_each(|region| region.apply(&self.document(&region.name, &self.rules)))
    }

    /// The document of a region, with these lines of `[regions.tables]`.
    pub fn document(&self, name: &str, rules: &str) -> String {
        let address = |((_, to), cables): (&(String, String), &Vec<Cable>)| {
            let addresses: Vec<_> = cables.iter().map(|cable| cable.addr().to_string()).collect();
            format!("{to} = {addresses:?}\n")
        };
        let addresses: String =
            self.cables.iter().filter(|((from, _), _)| from == name).map(address).collect();
        format!(
            "[regions]\nname = '{name}'\ndatabase = '{DATABASE}'\n[regions.addresses]\n{addresses}\
             [regions.tables]\n{rules}\n"
        )
    }

    /// A region, to inject faults.
    pub fn get_mut(&mut self, name: &str) -> Result<&mut Region> {
        self.all.iter_mut().find(|region| region.name == name).context("no such region")
    }

    /// Cuts the cables over which one region reads from another one.
    pub fn cut(&self, reader: &str, source: &str) {
        let cables = self.cables.get(&(reader.to_owned(), source.to_owned()));
        cables.into_iter().flatten().for_each(|cable| cable.set(Mode::CUT));
    }

    /// Cuts a region off from all others.
    pub fn cut_off(&self, name: &str) {
        for other in &self.all {
            self.cut(name, &other.name);
            self.cut(&other.name, name);
        }
    }

    /// All cables between the regions.
    pub fn cables(&self) -> impl Iterator<Item = &Cable> {
        self.cables.values().flatten()
    }

    /// Repairs all cables.
    pub fn heal(&self) {
        self.cables.values().flatten().for_each(|cable| cable.set(Mode::UP));
    }

    /// Waits until each region has everything that the others have committed so far.
    pub fn wait_streams(&self) -> Result<()> {
        for source in &self.all {
            let now = source.value("SELECT quorate.micros(clock_timestamp())")?;
            let sql = format!(
                "SELECT complete > {now} FROM quorate.progress WHERE region = '{}'",
                source.name
            );
            let mut readers = self.all.iter().filter(|reader| reader.name != source.name);
            readers.try_for_each(|reader| reader.wait_for(&sql, "t"))?;
        }
        Ok(())
    }

    /// Waits until a query returns this value in all regions.
    pub fn wait_for(&self, sql: &str, expected: &str) -> Result<()> {
        self.all.iter().try_for_each(|region| region.wait_for(sql, expected))
    }

    /// Compares tables in all regions with a script that uses only psql. Returns its output.
    pub fn compare(&self, tables: &str) -> Result<String> {
        self.script("equal.sh", tables)
    }

    /// Runs a script of `tools/regions` with an argument and all regions' connection strings.
    pub fn script(&self, name: &str, argument: &str) -> Result<String> {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tools/regions").join(name);
        let regions = self.all.iter().map(Region::conninfo).collect::<Result<Vec<_>>>()?;
        let path = format!("{}:/usr/bin:/bin", postgres::bin_dir()?.display());
        let output = Command::new(script).arg(argument).args(regions).env("PATH", path).output()?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ensure!(output.status.success(), "{text}");
        Ok(text)
    }

    /// Waits for the streams, and checks that these tables are equal, that Quorate's own comparison
    /// finds no row to repair and no definition that differs, and that no node has logged an error.
    pub fn check(&self, tables: &str) -> Result<()> {
        self.wait_streams()?;
        self.compare(tables)?;
        let check = |region: &Region| {
            let report = region.command(&["compare"])?;
            let mut peers = report["peers"].as_object().into_iter().flat_map(|all| all.values());
            ensure!(peers.all(|peer| peer["repaired"] == 0), "{report}");
            ensure!(report["differences"].as_object().is_none_or(|all| all.is_empty()), "{report}");
            region.cluster.check_logs()
        };
        std::thread::scope(|scope| {
            let checks: Vec<_> = self.all.iter().map(|r| scope.spawn(move || check(r))).collect();
            checks.into_iter().try_for_each(|one| one.join().expect("a check has panicked"))
        })
    }
}

impl Index<&str> for Regions {
    type Output = Region;

    fn index(&self, name: &str) -> &Region {
        self.all.iter().find(|region| region.name == name).expect("a test names its own regions")
    }
}

impl Region {
    /// Starts a cluster that has the database and its tables.
    pub fn start(name: &str, builder: Builder, schema: &str) -> Result<Self> {
        let region = Self::empty(name, builder)?;
        Session::open(region.gateways[0], region.cluster.login())?
            .simple(&format!("CREATE DATABASE {DATABASE}"))?
            .ok()?;
        region.run(schema)?;
        Ok(region)
    }

    /// Starts a cluster without the database.
    pub fn empty(name: &str, builder: Builder) -> Result<Self> {
        let cluster = builder.start()?;
        let gateways = cluster.nodes().iter().map(|node| node.gateway()).collect();
        Ok(Self { name: name.to_owned(), cluster, gateways })
    }

    fn node(&self) -> Result<&crate::cluster::Node> {
        self.cluster.nodes_up().next().context("no node is up")
    }

    /// The superuser's login to the database.
    pub fn login(&self) -> Login {
        Login { database: DATABASE.to_owned(), ..self.cluster.login().clone() }
    }

    /// A connection string for a running gateway.
    pub fn conninfo(&self) -> Result<String> {
        let (Login { user, password, database }, port) =
            (self.login(), self.node()?.gateway().port());
        Ok(format!("host=127.0.0.1 port={port} user={user} password={password} dbname={database}"))
    }

    /// A new session.
    pub fn session(&self) -> Result<Session> {
        Session::open(self.node()?.gateway(), &self.login())
    }

    /// Runs SQL that must succeed.
    pub fn run(&self, sql: &str) -> Result<()> {
        self.session()?.simple(sql)?.ok().map(drop).with_context(|| format!("{}: {sql}", self.name))
    }

    /// Runs SQL that must fail with a message that contains these words.
    pub fn rejects(&self, sql: &str, words: &str) -> Result<()> {
        let error = self.session()?.simple(sql)?.error();
        let fits =
            error.as_ref().is_some_and(|(code, text)| format!("{code} {text}").contains(words));
        ensure!(fits, "{}: {sql} returned {error:?} instead of {words:?}", self.name);
        Ok(())
    }

    /// The result of a query with one value.
    pub fn value(&self, sql: &str) -> Result<String> {
        self.session()?.value(sql)
    }

    /// Waits until a query returns this value.
    pub fn wait_for(&self, sql: &str, expected: &str) -> Result<()> {
        let mut session = None;
        let is_so = || {
            let mut open = session.take().or_else(|| self.session().ok())?;
            let value = open.simple(sql).ok()?.value();
            session = Some(open);
            value.filter(|value| value == expected)
        };
        let waited =
            self.cluster.wait_until(limits::CONVERGE, &format!("{sql} is {expected:?}"), is_so);
        waited.map(drop).with_context(|| {
            format!(
                "{} has {:?}; its status is {:?}",
                self.name,
                self.value(sql),
                self.command(&["status"])
            )
        })
    }

    /// Runs `quorate region …`.
    pub fn command(&self, args: &[&str]) -> Result<Value> {
        self.cluster.command(self.node()?.name(), &[&["region"], args].concat())
    }

    /// Runs `quorate region …`, which must fail with a message that contains these words.
    pub fn refuses(&self, args: &[&str], words: &str) -> Result<()> {
        let error = self.command(args).err().with_context(|| format!("{args:?} was accepted"))?;
        ensure!(format!("{error:#}").contains(words), "{error:#} lacks {words:?}");
        Ok(())
    }

    /// Waits until the JSON of `quorate region status` contains these words.
    pub fn wait_status(&self, words: &str) -> Result<()> {
        let status = || self.command(&["status"]).map(|status| status.to_string());
        let is_so = || status().ok()?.contains(words).then_some(());
        let waited =
            self.cluster.wait_until(limits::RECOVER, &format!("the status has {words}"), is_so);
        waited.with_context(|| format!("{:?}", status()))
    }

    /// A token for a further region.
    pub fn token(&self) -> Result<String> {
        let answer = self.cluster.command_until_done(self.node()?.name(), &["region", "token"])?;
        Ok(answer["token"].as_str().context("no token")?.to_owned())
    }

    /// Replaces the cluster document.
    pub fn apply(&self, document: &str) -> Result<()> {
        self.cluster.apply(self.node()?.name(), document).map(drop)
    }
}
