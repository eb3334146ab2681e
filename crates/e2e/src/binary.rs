//! Finds the `quorate` binary and runs its commands.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::{limits, name_server};

/// A built `quorate`.
#[derive(Debug, Clone)]
pub struct Binary {
    path: PathBuf,
    env: Vec<(String, String)>,
    namespace: Option<Namespace>,
    advertises_names: bool,
}

/// The network namespace of one node.
#[derive(Debug, Clone)]
pub(crate) struct Namespace {
    /// The file on which it is mounted.
    pub(crate) file: PathBuf,
    pub(crate) address: Ipv4Addr,
}

/// Where a node listens, on 127.0.0.1 or in its namespace.
#[derive(Debug, Clone, Copy)]
pub struct Ports {
    /// Other nodes.
    pub link: u16,
    /// Applications.
    pub gateway: u16,
    /// Status page.
    pub web: u16,
}

impl Binary {
    /// The binary named by `QUORATE_BIN`, or else a debug build of today's sources.
    pub fn find() -> Result<Self> {
        static BUILT: OnceLock<Result<PathBuf, String>> = OnceLock::new();
        if let Some(path) = std::env::var_os("QUORATE_BIN") {
            return Self::at(PathBuf::from(path));
        }
        let built = BUILT.get_or_init(|| build().map_err(|error| format!("{error:#}")));
        Self::at(built.clone().map_err(anyhow::Error::msg)?)
    }

    /// The binary with removable fences (cargo feature `sabotage`), for a test with that mark.
    pub fn find_sabotaged() -> Result<Self> {
        Self::at(crate::needs::path("sabotage", "QUORATE_SABOTAGE_BIN")?)
    }

    /// The program of the earlier release that the test's mark names.
    pub fn find_released() -> Result<Self> {
        Self::at(crate::needs::path("release VERSION", "QUORATE_RELEASED_BIN")?)
    }

    /// This binary.
    pub fn at(path: PathBuf) -> Result<Self> {
        let path = std::fs::canonicalize(&path)
            .with_context(|| format!("no quorate binary at {}", path.display()))?;
        Ok(Self { path, env: Vec::new(), namespace: None, advertises_names: false })
    }

    /// The same binary, whose commands get an environment variable.
    #[must_use]
    pub fn with_env(&self, key: &str, value: &str) -> Self {
        Self { env: vec![(key.to_owned(), value.to_owned())], ..self.clone() }
    }

    /// The same binary, whose commands run in a node's namespace if it has one.
    pub(crate) fn within(&self, namespace: Option<&Namespace>) -> Self {
        Self { namespace: namespace.cloned(), ..self.clone() }
    }

    /// The same binary, whose new nodes advertise names of the [`name_server`].
    #[must_use]
    pub fn with_host_names(&self) -> Self {
        Self { advertises_names: true, ..self.clone() }
    }

    /// The host by which others reach a node.
    pub(crate) fn host(&self, node: &str) -> String {
        if self.advertises_names { name_server::host(node) } else { self.address() }
    }

    fn address(&self) -> String {
        self.namespace.as_ref().map_or(Ipv4Addr::LOCALHOST, |it| it.address).to_string()
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Makes the first node.
    pub fn init(&self, dir: &Path, name: &str, ports: Ports, password_file: &Path) -> Result<()> {
        let mut command = self.command("init");
        command.arg("--dir").arg(dir).arg("--name").arg(name).args(self.listen(ports));
        command.args(["--advertise", &self.host(name)]);
        command.arg("--superuser-password-file").arg(password_file);
        output(&mut command).map(drop)
    }

    /// Makes the first node from an archive, which `args` name. Returns the command's answer.
    pub fn init_from(&self, dir: &Path, name: &str, ports: Ports, args: &[&str]) -> Result<Value> {
        let (listen, address) = (self.listen(ports), self.host(name));
        let own = ["init", "--name", name, "--advertise", &address];
        self.json(dir, &[&own[..], &listen.each_ref().map(String::as_str), args].concat())
    }

    /// A token that admits one node.
    pub fn token(&self, dir: &Path) -> Result<String> {
        let answer = self.json(dir, &["token"])?;
        let token = answer["token"].as_str().context("`quorate token --json` has no token")?;
        Ok(token.to_owned())
    }

    /// Admits a node through the member whose link port is at `through`.
    pub fn join(
        &self,
        through: &str,
        token: &str,
        dir: &Path,
        name: &str,
        ports: Ports,
        witness: bool,
    ) -> Result<()> {
        let address = self.host(name);
        let words = ["--advertise", &address, if witness { "--witness" } else { "" }];
        self.join_with(through, token, dir, name, ports, &words)
    }

    /// The same with these options, `--advertise` among them.
    pub fn join_with(
        &self,
        through: &str,
        token: &str,
        dir: &Path,
        name: &str,
        ports: Ports,
        words: &[&str],
    ) -> Result<()> {
        let mut command = self.command("join");
        // Other users of this host cannot see a pipe, unlike an argument.
        let (said, mut say) = std::io::pipe()?;
        writeln!(say, "{token}")?;
        drop(say);
        command.arg(through).stdin(said);
        command.arg("--dir").arg(dir).arg("--name").arg(name).args(self.listen(ports));
        command.args(words.iter().filter(|word| !word.is_empty()));
        output(&mut command).map(drop)
    }

    /// Starts a node in the foreground. `log` receives its output.
    ///
    /// The node gets a session of its own, as a service does. Linux may share processors equally
    /// among sessions, and each of PostgreSQL's processes has one: in the test's session, all nodes
    /// together would get as much time as one backend.
    pub fn run(&self, dir: &Path, log: &Path, env: &[(String, String)]) -> Result<Child> {
        let log = File::options().create(true).append(true).open(log)?;
        let mut command = self.command_through(&["setsid"], "run");
        command.arg("--dir").arg(dir).current_dir(dir);
        command.envs(env.iter().map(|(k, v)| (k, v)));
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        command.spawn().with_context(|| format!("cannot run {}", self.path.display()))
    }

    /// Runs any other command of a running node. Returns its JSON answer, or the last one if the
    /// command prints several.
    pub fn json(&self, dir: &Path, args: &[&str]) -> Result<Value> {
        let mut command = self.command(args.first().copied().unwrap_or_default());
        command.args(args.get(1..).unwrap_or_default()).arg("--dir").arg(dir).arg("--json");
        let text = output(&mut command)?;
        let answers = serde_json::Deserializer::from_str(&text).into_iter();
        let answers: Vec<Value> =
            answers.collect::<Result<_, _>>().with_context(|| format!("{args:?} said: {text}"))?;
        Ok(answers.into_iter().last().unwrap_or_default())
    }

    fn command(&self, subcommand: impl AsRef<OsStr>) -> Command {
        self.command_through(&[], subcommand)
    }

    /// `launcher` is a command that replaces itself by the one after it.
    fn command_through(&self, launcher: &[&str], subcommand: impl AsRef<OsStr>) -> Command {
        let mut words: Vec<OsString> = launcher.iter().map(OsString::from).collect();
        if let Some(namespace) = &self.namespace {
            words.extend(["nsenter".into(), format!("--net={}", namespace.file.display()).into()]);
        }
        words.push(self.path.clone().into());
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]);
        command.arg(subcommand).env_remove("QUORATE_SABOTAGE").stdin(Stdio::null());
        // Many nodes share the host, so none may size PostgreSQL for all of it.
        let small = std::env::var_os("QUORATE_SMALL").unwrap_or_else(|| "true".into());
        command.env("QUORATE_SMALL", small).envs(self.env.clone());
        command
    }

    fn listen(&self, ports: Ports) -> [String; 6] {
        let at = |port| format!("{}:{port}", self.address());
        [
            "--link".to_owned(),
            at(ports.link),
            "--gateway".to_owned(),
            at(ports.gateway),
            "--web".to_owned(),
            at(ports.web),
        ]
    }
}

/// Builds the program, because `cargo test` builds no binary of another package. Only cargo knows
/// whether one in the target directory is stale.
fn build() -> Result<PathBuf> {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["build", "-p", "quorate", "--message-format", "json-render-diagnostics"]);
    cargo.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
    // Build scripts watch the variables that cargo has set for this test, and would all run again.
    let is_of_test = |it: &str| it.starts_with("CARGO_PKG_") || it.starts_with("CARGO_MANIFEST_");
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(is_of_test) {
            cargo.env_remove(name);
        }
    }
    let built = cargo.stderr(Stdio::inherit()).output();
    let built = built.context("cannot run cargo: name a built quorate with QUORATE_BIN")?;
    anyhow::ensure!(
        built.status.success(),
        "`cargo build -p quorate` failed: see its errors above"
    );
    let messages = serde_json::Deserializer::from_slice(&built.stdout).into_iter::<Value>();
    let mut own = messages.map_while(Result::ok).filter(|it| it["target"]["name"] == "quorate");
    let program = own.find_map(|message| message["executable"].as_str().map(PathBuf::from));
    program.context("cargo has built no program quorate")
}

/// Runs a command, within [`limits::COMMAND`]. Returns its standard output.
fn output(command: &mut Command) -> Result<String> {
    let what = format!("{command:?}");
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().with_context(|| format!("cannot run {what}"))?;
    let out = read_all(child.stdout.take());
    let err = read_all(child.stderr.take());
    let deadline = Instant::now() + limits::COMMAND;
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if Instant::now() > deadline {
            child.kill()?;
            child.wait()?;
            bail!("{what} did not end within {:?}", limits::COMMAND);
        }
        std::thread::sleep(Duration::from_millis(5));
    };
    let (out, err) = (joined(out), joined(err));
    anyhow::ensure!(status.success(), "{what} ended with {status}: {}{}", err.trim(), out.trim());
    Ok(out)
}

type Reading = std::thread::JoinHandle<String>;

fn read_all(pipe: Option<impl Read + Send + 'static>) -> Option<Reading> {
    pipe.map(|mut pipe| {
        std::thread::spawn(move || {
            let mut bytes = Vec::new();
            let _ = pipe.read_to_end(&mut bytes);
            String::from_utf8_lossy(&bytes).into_owned()
        })
    })
}

fn joined(reading: Option<Reading>) -> String {
    reading.and_then(|r| r.join().ok()).unwrap_or_default()
}
