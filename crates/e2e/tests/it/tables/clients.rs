//! Third-party clients and servers, which `cargo xtask test` installs in `QUORATE_TEST_DYNAMODB`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use quorate_e2e::binary::Binary;
use quorate_e2e::tables::{Application, Peer};
use quorate_e2e::{Cluster, Scenario, limits, needs};

use super::setting;

fn installed(path: &str) -> Result<PathBuf> {
    Ok(needs::path("aws", "QUORATE_TEST_DYNAMODB")?.join(path))
}

fn script(name: &str) -> String {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../tools/tables")
        .join(name)
        .display()
        .to_string()
}

/// Runs a client with the application's access key, and returns the client's output.
fn run(app: &Application, program: &Path, args: &[&str]) -> Result<String> {
    let mut command = Command::new(program);
    command.args(args).env("AWS_ACCESS_KEY_ID", &app.credentials.id);
    command
        .env("AWS_SECRET_ACCESS_KEY", app.credentials.secret.text())
        .env("AWS_DEFAULT_REGION", "local");
    command.env("AWS_EC2_METADATA_DISABLED", "true").env("NO_PROXY", "127.0.0.1");
    command.env("NODE_PATH", installed("node_modules")?).env("PYTHONDONTWRITEBYTECODE", "1");
    let output = command.output().with_context(|| program.display().to_string())?;
    let [out, err] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    ensure!(output.status.success(), "{args:?} failed:\n{out}\n{err}");
    Ok(out.into_owned())
}

#[test]
#[ignore = "long, aws"]
fn boto3_the_command_line_and_javascript_work_while_a_node_is_killed() -> Result<()> {
    let _scenario = Scenario::new("AWS's own clients use tables with W 2 and R 2");
    let mut cluster = Cluster::of(3).tables().start()?;
    let app = Application::start(&cluster)?;
    let url = |cluster: &Cluster, node| cluster.tables_at(node).map(|at| format!("http://{at}"));
    let (n1, n2, n3) = (url(&cluster, "n1")?, url(&cluster, "n2")?, url(&cluster, "n3")?);
    let boto3 = |step, url: &str| {
        run(&app, &installed("python/bin/python")?, &[&script("with_boto3.py"), step, url])
    };
    boto3("create", &n1)?;
    cluster.kill_quorate("n3")?;
    boto3("change", &n2)?;
    cluster.restart("n3")?;
    cluster.wait_until(limits::REJOIN, "n3 alone returns the changed items", || {
        boto3("check", &n3).ok()
    })?;
    boto3("carts", &n3)?;

    let key = r#"{"user": {"S": "42"}, "number": {"N": "1"}}"#;
    let ca = cluster.dir().join("ca.pem").display().to_string();
    let dir = cluster.node("n1")?.dir().display().to_string();
    std::fs::write(&ca, run(&app, Binary::find()?.path(), &["ca", "--dir", &dir])?)?;
    let secure = n1.replace("http:", "https:");
    let get = [
        "dynamodb",
        "get-item",
        "--table-name",
        "orders",
        "--key",
        key,
        "--endpoint-url",
        &secure,
        "--ca-bundle",
        &ca,
    ];
    ensure!(run(&app, &installed("python/bin/aws")?, &get)?.contains("paid"));
    run(&app, Path::new("node"), &[&script("with_javascript.cjs"), &n2])?;
    cluster.check_logs()
}

#[test]
#[ignore = "long, aws"]
fn six_libraries_work_with_their_own_tables() -> Result<()> {
    let scenario = Scenario::new("libraries for DynamoDB get only an endpoint and an access key");
    let cluster = Cluster::of(3).tables().start()?;
    let app = Application::start(&cluster)?;
    let url = format!("http://{}", cluster.tables_at("n2")?);
    scenario.step(run(
        &app,
        &installed("python/bin/python")?,
        &[&script("with_libraries.py"), &url],
    )?);
    scenario.step(run(&app, Path::new("node"), &[&script("with_libraries.cjs"), &url])?);
    cluster.check_logs()
}

/// `QUORATE_E2E_SEEDS` sets the number of runs.
#[test]
#[ignore = "long, aws, 2 min"]
fn differential_requests_get_the_answers_of_moto_and_dynalite() -> Result<()> {
    let scenario = Scenario::new("three servers get the same generated requests");
    let cluster = Cluster::of(3).tables().start()?;
    let app = Application::start(&cluster)?;
    let moto = Peer::start(&installed("python/bin/moto_server")?)?;
    let dynalite = Peer::start(&installed("node_modules/.bin/dynalite")?)?;
    let [quorate, moto, dynalite] =
        [cluster.tables_at("n2")?, moto.at, dynalite.at].map(|at| format!("http://{at}"));
    for seed in 1..=setting("QUORATE_E2E_SEEDS", 1) {
        let (script, seed) = (script("differential.py"), seed.to_string());
        let args = [
            &script,
            "--quorate",
            &quorate,
            "--moto",
            &moto,
            "--dynalite",
            &dynalite,
            "--seed",
            &seed,
        ];
        scenario.step(run(&app, &installed("python/bin/python")?, &args)?);
    }
    cluster.check_logs()
}
