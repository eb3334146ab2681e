//! Object stores for tests, on the loopback interface: moto for S3, Azurite for Azure.
//!
//! `cargo xtask test --soak` installs both. Clients always get static credentials and this
//! endpoint, so no test asks a provider's metadata address.

use std::fs::{self, File};
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The secret of both stores: "only-for-tests" in Base64.
pub(crate) const SECRET: &str = "b25seS1mb3ItdGVzdHM=";

/// Long, because the machine may be busy.
const START_MAX: Duration = Duration::from_secs(180);

/// Creates the bucket `backups`. Azure wants the request signed; moto accepts any request.
const CREATE_BUCKET: &str = r#"
import base64, email.utils, hmac, http.client, sys
kind, address, secret = sys.argv[1:]
path, headers = "/backups", {}
if kind == "Azure":
    path = "/quorate/backups?restype=container"
    headers = {"x-ms-date": email.utils.formatdate(usegmt=True), "x-ms-version": "2021-08-06"}
    signed = "PUT" + "\n" * 12 + "".join(f"{k}:{v}\n" for k, v in headers.items())
    signed += "/quorate/quorate/backups\nrestype:container"
    digest = hmac.digest(base64.b64decode(secret), signed.encode(), "sha256")
    headers["Authorization"] = "SharedKey quorate:" + base64.b64encode(digest).decode()
connection = http.client.HTTPConnection(address)
connection.request("PUT", path, headers=headers)
answer = connection.getresponse()
assert answer.status < 300, answer.read()
"#;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    S3,
    Azure,
}

/// A running store with the bucket `backups`. Dropping it ends its process.
pub(crate) struct Emulator {
    kind: Kind,
    process: Child,
    pub(crate) address: SocketAddr,
    dir: tempfile::TempDir,
}

impl Emulator {
    /// For a test with the mark `stores`.
    pub(crate) fn start(kind: Kind) -> Self {
        let (variable, args) = match kind {
            Kind::S3 => ("QUORATE_TEST_MOTO", "-H 127.0.0.1 -p 0"),
            Kind::Azure => (
                "QUORATE_TEST_AZURITE",
                "--blobHost 127.0.0.1 --blobPort 0 --inMemoryPersistence --disableTelemetry \
                 --skipApiVersionCheck --silent",
            ),
        };
        let Some(program) = std::env::var_os(variable) else {
            panic!("this test needs `stores`: run `cargo xtask test --soak`, or set {variable}");
        };
        let dir = tempfile::tempdir().expect("a directory");
        let log = File::create(dir.path().join("log")).expect("a log file");
        let mut command = Command::new(program);
        command.args(args.split(' ')).current_dir(dir.path()).stdin(Stdio::null());
        command.env("AZURITE_ACCOUNTS", format!("quorate:{SECRET}"));
        command.env("AWS_EC2_METADATA_DISABLED", "true");
        command.stdout(log.try_clone().expect("a log file")).stderr(log);
        let process = command.spawn().expect("the store's program starts");
        let mut this = Self { kind, process, address: ([127, 0, 0, 1], 0).into(), dir };
        this.address.set_port(this.port());
        let mut create = Command::new("python3");
        create.args(["-c", CREATE_BUCKET, &format!("{kind:?}"), &this.address.to_string(), SECRET]);
        assert!(create.status().expect("python3 starts").success(), "no bucket was created");
        this
    }

    /// Waits until the store logs the port that it got.
    fn port(&self) -> u16 {
        let began = Instant::now();
        loop {
            let log = fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
            let line = log.split_once("http://127.0.0.1:").and_then(|(_, r)| r.split_once('\n'));
            if let Some(port) = line.and_then(|(port, _)| port.trim().parse().ok()) {
                return port;
            }
            assert!(began.elapsed() < START_MAX, "the store does not listen: {log}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// The value for `archive.to`.
    pub(crate) fn to(&self) -> &'static str {
        match self.kind {
            Kind::S3 => "s3://backups/shop",
            Kind::Azure => "az://backups/shop",
        }
    }

    /// The text of `archive.env` for this store, reached at an address.
    pub(crate) fn env(&self, address: SocketAddr) -> String {
        match self.kind {
            Kind::S3 => format!(
                "AWS_ACCESS_KEY_ID=quorate-test\nAWS_SECRET_ACCESS_KEY={SECRET}\n\
                 AWS_ENDPOINT_URL=http://{address}\n"
            ),
            Kind::Azure => format!(
                "AZURE_STORAGE_ACCOUNT_NAME=quorate\nAZURE_STORAGE_ACCOUNT_KEY={SECRET}\n\
                 AZURE_STORAGE_ENDPOINT=http://{address}/quorate\n"
            ),
        }
    }
}

impl Drop for Emulator {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Writes `archive.env` into a directory, as an operator would.
pub(crate) fn write_env(dir: &Path, text: &str) {
    let mut file = File::options();
    let file = file.write(true).create(true).truncate(true).mode(0o600);
    let written = file.open(dir.join("archive.env")).and_then(|mut f| f.write_all(text.as_bytes()));
    written.expect("archive.env is written");
}

/// Makes a key with the program `age-keygen`, and returns its public half.
pub(crate) fn keygen(file: &Path) -> String {
    let keygen = |flag| Command::new("age-keygen").arg(flag).arg(file).output();
    let public = keygen("-o").and_then(|_| keygen("-y")).expect("install the program age");
    String::from_utf8_lossy(&public.stdout).trim().to_owned()
}
