//! SeaweedFS on the loopback interface: a real S3 server, which checks signatures and keeps its data
//! on a disk.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use anyhow::{Result, ensure};

use crate::{limits, needs};

/// The secret key of the only account.
pub const SECRET: &str = "b25seS1mb3ItdGVzdHM=";

/// The value for `archive.to`.
pub const TO: &str = "s3://backups/shop";

/// The services of one process. Each has a port for HTTP and one for gRPC.
const SERVICES: [&str; 4] = ["master", "volume", "filer", "s3"];

/// A running server with the bucket `backups`. Dropping it ends its process.
pub struct Seaweed {
    process: Child,
    ports: Vec<u16>,
    dir: tempfile::TempDir,
}

impl Seaweed {
    /// Starts one, and waits until it has the bucket.
    pub fn start() -> Result<Self> {
        Self::with_options(&[])
    }

    /// The same with further options of `weed server`.
    pub fn with_options(more: &[String]) -> Result<Self> {
        let program = needs::path("seaweedfs", "QUORATE_TEST_SEAWEEDFS")?;
        let dir = tempfile::tempdir()?;
        let keys = serde_json::json!([{ "accessKey": "quorate-test", "secretKey": SECRET }]);
        let user = serde_json::json!({ "name": "test", "credentials": keys, "actions": ["Admin"] });
        let users = serde_json::json!({ "identities": [user] });
        std::fs::write(dir.path().join("s3.json"), users.to_string())?;
        let free = (0..2 * SERVICES.len()).map(|_| TcpListener::bind("127.0.0.1:0"));
        let free = free.collect::<Result<Vec<_>, _>>()?;
        let ports = free.into_iter().map(|port| Ok(port.local_addr()?.port()));
        let ports = ports.collect::<Result<Vec<_>>>()?;
        let mut command = Command::new(program);
        let options = "server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -filer \
                       -s3 -s3.config=s3.json -s3.port.iceberg=0 -master.volumeSizeLimitMB=256 \
                       -volume.max=30";
        command.args(options.split(' ')).args(more).current_dir(dir.path()).stdin(Stdio::null());
        for (service, ports) in SERVICES.iter().zip(ports.chunks(2)) {
            command.arg(format!("-{service}.port={}", ports[0]));
            command.arg(format!("-{service}.port.grpc={}", ports[1]));
        }
        let log = File::create(dir.path().join("log"))?;
        let process = command.stdout(log.try_clone()?).stderr(log).spawn()?;
        let (this, began) = (Self { process, ports, dir }, Instant::now());
        while !this.make_bucket().unwrap_or(false) {
            let log = || std::fs::read_to_string(this.dir.path().join("log")).unwrap_or_default();
            ensure!(began.elapsed() < limits::COMMAND, "SeaweedFS does not start: {}", log());
            std::thread::sleep(limits::POLL);
        }
        Ok(this)
    }

    /// The text of `archive.env`.
    pub fn env(&self) -> String {
        Self::env_for(&format!("http://{}", self.address()))
    }

    /// The same for another way to the server.
    pub fn env_for(url: &str) -> String {
        format!(
            "AWS_ACCESS_KEY_ID=quorate-test\nAWS_SECRET_ACCESS_KEY={SECRET}\nAWS_ENDPOINT_URL={url}\n"
        )
    }

    /// Where it speaks S3.
    pub fn address(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.port("s3")).into()
    }

    /// The filer's listing of a folder below [`TO`], as text.
    pub fn listing(&self, folder: &str) -> Result<String> {
        let mut filer = TcpStream::connect(("127.0.0.1", self.port("filer")))?;
        filer.set_read_timeout(Some(limits::PAGE))?;
        let path = format!("/buckets/backups/shop/{folder}/");
        write!(filer, "GET {path} HTTP/1.0\r\nAccept: application/json\r\n\r\n")?;
        // The filer keeps the connection open for seconds after its answer.
        let (mut answer, mut chunk) = (Vec::new(), [0; 4096]);
        while !answer.trim_ascii_end().ends_with(b"}") {
            let read = filer.read(&mut chunk)?;
            ensure!(read > 0, "the filer's answer is cut off");
            answer.extend(&chunk[..read]);
        }
        Ok(String::from_utf8(answer)?)
    }

    fn port(&self, service: &str) -> u16 {
        self.ports[2 * SERVICES.iter().position(|name| *name == service).unwrap_or_default()]
    }

    /// A bucket is a directory of the filer, which needs no signature.
    fn make_bucket(&self) -> Result<bool> {
        TcpStream::connect(("127.0.0.1", self.port("s3")))?;
        let mut filer = TcpStream::connect(("127.0.0.1", self.port("filer")))?;
        filer.set_read_timeout(Some(limits::PAGE))?;
        filer.write_all(b"POST /buckets/backups/ HTTP/1.0\r\nContent-Length: 0\r\n\r\n")?;
        let mut answer = String::new();
        filer.read_to_string(&mut answer)?;
        Ok(answer.starts_with("HTTP/1.0 201"))
    }
}

/// Writes a file with credentials that only its owner can read.
pub fn write_env(file: &Path, text: &str) -> Result<()> {
    let mut opened =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(file)?;
    opened.write_all(text.as_bytes())?;
    // The attack cuts the power.
    Ok(opened.sync_all()?)
}

impl Drop for Seaweed {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        for (service, ports) in SERVICES.iter().zip(self.ports.chunks(2)) {
            for (kind, port) in ["", "grpc-"].iter().zip(ports) {
                let _ = std::fs::remove_file(format!("/tmp/seaweedfs-{service}-{kind}{port}.sock"));
            }
        }
    }
}
