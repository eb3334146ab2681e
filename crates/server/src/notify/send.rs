//! Sends one message, with an HTTP POST or a command.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::header::HeaderValue;
use quorate_core::state::WallMillis;
use rustix::fs::{Access, access};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::timeout;

use super::payload::payload;
use super::{Format, Message, Receiver, date};
use crate::web::outbound::{Address, client_config};

/// Longest time for an HTTP POST.
const SEND_WAIT: Duration = Duration::from_secs(10);
/// Longest time for a command.
const COMMAND_WAIT: Duration = Duration::from_secs(30);
/// Most bytes of an answer that are read, for the error message.
const ANSWER_MAX: usize = 4 * 1024;

/// Checks the token, files and program that a delivery needs on this host.
///
/// # Errors
/// The first mistake. The error does not quote the token.
pub(super) fn check_host(receiver: &Receiver) -> Result<()> {
    if receiver.token.as_ref().is_some_and(|token| HeaderValue::try_from(token).is_err()) {
        bail!(
            "the setting `token` contains a line break or another control character: remove \
             the character"
        );
    }
    if let Some(url) = &receiver.url
        && Address::parse(url)?.tls
    {
        client_config(receiver.ca.as_deref())?;
    }
    if let Some(program) = receiver.command.first().filter(|program| !can_run(program)) {
        bail!("cannot run {program}: install the program, and make it executable");
    }
    Ok(())
}

/// Whether a program is executable. A name without a slash is looked up in `PATH`.
fn can_run(program: &str) -> bool {
    let runs = |path: &Path| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    if program.contains('/') {
        return runs(program.as_ref());
    }
    // The default is that of glibc's `execvp`.
    let dirs = std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    std::env::split_paths(&dirs).any(|dir| runs(&dir.join(program)))
}

/// Sends a message to one receiver.
///
/// # Errors
/// The reason of the failure. The caller can try again.
pub(super) async fn send(receiver: &Receiver, message: &Message) -> Result<()> {
    let its_time = deliver(receiver, message).await?;
    // Without fractions, like the `Date` header.
    let ends = message.at / 1000 * 1000;
    let judges = receiver.format == Format::Alertmanager && message.resolved;
    if let Some(at) = its_time.filter(|its_time| judges && *its_time < ends) {
        // Alertmanager's clock is behind ours, so for it the alert would fire until that time. Send
        // the end again with its own time.
        deliver(receiver, &Message { at, ..message.clone() }).await?;
    }
    Ok(())
}

/// Sends a message once. Returns the receiver's time, if its answer has one.
async fn deliver(receiver: &Receiver, message: &Message) -> Result<Option<WallMillis>> {
    let body = payload(receiver, message).to_string();
    match &receiver.url {
        Some(url) => {
            let address = Address::parse(url)?;
            let posted = timeout(SEND_WAIT, post(receiver, &address, body)).await;
            posted.with_context(|| format!("no answer within {} s", SEND_WAIT.as_secs()))?
        }
        None => command(&receiver.command, &body).await.map(|()| None),
    }
}

async fn post(receiver: &Receiver, address: &Address, body: String) -> Result<Option<WallMillis>> {
    let mut client = address.connect(receiver.ca.clone()).await?;
    let mut request = address.post();
    if let Some(token) = &receiver.token {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    let response = client.sender.send_request(request.body(Full::new(Bytes::from(body)))?).await?;
    let status = response.status();
    let its_time = response.headers().get("date").and_then(|date| date::parse(date.to_str().ok()?));
    let answer = Limited::new(response.into_body(), ANSWER_MAX).collect().await;
    if status.is_success() {
        return Ok(its_time);
    }
    let answer = answer.map(|a| a.to_bytes()).unwrap_or_default();
    bail!("the receiver answered {status}: {}", String::from_utf8_lossy(&answer).trim())
}

async fn command(words: &[String], body: &str) -> Result<()> {
    let Some((program, arguments)) = words.split_first() else {
        bail!("the receiver's command is empty")
    };
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot run {program}"))?;
    let done = async {
        if let Some(mut stdin) = child.stdin.take() {
            // A command that does not read its input can still succeed.
            let _ = stdin.write_all(body.as_bytes()).await;
        }
        child.wait().await
    };
    let waited = timeout(COMMAND_WAIT, done).await;
    let status = waited
        .with_context(|| format!("{program} took more than {} s", COMMAND_WAIT.as_secs()))??;
    if !status.success() {
        bail!("{program} ended with {status}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_core::NodeId;
    use quorate_core::alert::{Alert, Key, Rule, Severity};
    use serde_json::Value;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;

    /// 2026-11-21, 01:55:00 UTC: the time by Alertmanager's clock.
    const ITS_TIME: WallMillis = 1_795_226_100_000;

    /// Receives messages like Alertmanager. Returns for each whether the alert still fires
    /// afterwards.
    async fn alertmanager(listener: TcpListener, messages: usize) -> Vec<bool> {
        let mut fires = Vec::new();
        for _ in 0..messages {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut read = String::new();
            let mut chunk = [0; 4096];
            let body = loop {
                let n = stream.read(&mut chunk).await.unwrap();
                read += std::str::from_utf8(&chunk[..n]).unwrap();
                let (_, body) = read.split_once("\r\n\r\n").unwrap_or_default();
                if let Ok(body) = serde_json::from_str::<Value>(body) {
                    break body;
                }
            };
            let its_time = quorate_core::human_readable::clock(ITS_TIME).replacen(' ', "T", 1);
            // An alert without an end fires until its repeats stop.
            fires.push(body[0]["endsAt"].as_str().is_none_or(|ends| *ends > *its_time));
            let answer = "HTTP/1.1 200 OK\r\ndate: Sat, 21 Nov 2026 01:55:00 GMT\r\n\
                          content-length: 0\r\n\r\n";
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
        fires
    }

    #[tokio::test]
    async fn alertmanager_gets_the_end_even_if_clocks_differ() {
        const HOUR: WallMillis = 3_600_000;
        for (at, resolved, expected) in [
            (ITS_TIME + 700, true, &[false][..]),
            (ITS_TIME - HOUR, true, &[false]),
            (ITS_TIME + HOUR, true, &[true, false]),
            (ITS_TIME - HOUR, false, &[true]),
            (ITS_TIME + HOUR, false, &[true]),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}/api/v2/alerts", listener.local_addr().unwrap());
            let text = format!("name = \"am\"\nurl = \"{url}\"\nformat = \"alertmanager\"");
            let receiver: Receiver = toml::from_str(&text).unwrap();
            let key = Key { rule: Rule::NodeDown, subject: "n3".to_owned() };
            let since = at - 1000;
            let alert =
                Alert { key, severity: Severity::Warning, since, sentence: "gone".to_owned() };
            let (cluster, by) = ("c".to_owned(), NodeId::new("n1").unwrap());
            let message =
                Message { resolved, again: false, alert, cluster, cluster_name: None, by, at };
            let (sent, fires) =
                tokio::join!(send(&receiver, &message), alertmanager(listener, expected.len()));
            sent.unwrap();
            assert_eq!(fires, expected, "{at} {resolved}");
        }
    }

    #[test]
    fn addresses() {
        let address = |url| Address::parse(url).unwrap();
        let parts = |a: Address| (a.tls, a.host, a.port, a.path);
        assert_eq!(
            parts(address("http://h:81/a/b?c=d")),
            (false, "h".to_owned(), 81, "/a/b?c=d".to_owned())
        );
        assert_eq!(parts(address("https://h")), (true, "h".to_owned(), 443, "/".to_owned()));
        assert_eq!(parts(address("http://[::1]/x")).1, "::1");
        for wrong in ["h/secret", "ftp://h/secret", "http://h/secret and more"] {
            let told = format!("{:#}", Address::parse(wrong).unwrap_err());
            assert!(!told.contains("secret"), "{told}");
        }
    }
}
