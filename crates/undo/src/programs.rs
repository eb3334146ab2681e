//! Runs `pg_dump` and `pg_restore` with the login of a server.

use std::path::Path;
use std::process::{Command, Output, Stdio};

use quorate_sql::Server;

use crate::Error;

/// Prepares one of PostgreSQL's programs, which connects to a server's socket.
pub(crate) fn command(bin: &Path, program: &str, server: &Server) -> Command {
    let mut command = Command::new(bin.join(program));
    command.env_clear().env("LC_ALL", "C").envs(server.environment()).arg("--no-password");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// A program's standard output, if it has succeeded. Lines after its first error may quote rows.
pub(crate) fn success(
    program: &'static str,
    output: std::io::Result<Output>,
) -> Result<Vec<u8>, Error> {
    let said = match output {
        Ok(output) if output.status.success() => return Ok(output.stdout),
        Ok(output) => {
            let text = String::from_utf8_lossy(&output.stderr);
            let error = text.lines().find_map(|line| line.split_once(": error: "));
            error.map_or_else(|| output.status.to_string(), |(_, error)| error.to_owned())
        }
        Err(error) => error.to_string(),
    };
    Err(Error::Program { program, said })
}

/// Runs work that waits for programs.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let lost = |error: tokio::task::JoinError| Error::Program {
        program: "pg_dump",
        said: error.to_string(),
    };
    tokio::task::spawn_blocking(work).await.map_err(lost)?
}

/// One section of the chosen objects, as statements for a session.
pub(crate) async fn script(
    bin: &Path,
    server: &Server,
    section: &str,
    chosen: &[String],
) -> Result<String, Error> {
    let mut command = command(bin, "pg_dump", server);
    command.args(["--encoding=UTF8", "--no-publications", "--no-subscriptions", "--strict-names"]);
    command.arg(format!("--section={section}")).args(chosen);
    let text = blocking(move || success("pg_dump", command.output())).await?;
    Ok(for_session(&String::from_utf8_lossy(&text)))
}

/// Removes the commands for `psql`, keeps the session's limit for locks, and restores its `search_path`.
fn for_session(script: &str) -> String {
    let mut script = script.replacen("\nSET lock_timeout = 0;\n", "\n", 1);
    let mut header = script.lines().take_while(|line| !line.starts_with("SET "));
    if let Some(key) = header.find_map(|line| line.strip_prefix("\\restrict ")).map(str::to_owned) {
        for command in ["restrict", "unrestrict"] {
            script = script.replace(&format!("\n\\{command} {key}\n"), "\n");
        }
    }
    script + "\nSET search_path = pg_catalog, pg_temp"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_dumps_own_commands_are_removed() {
        let script = "--\n\\restrict K\nSET a = 1;\nSET lock_timeout = 0;\nSELECT '\n\\restrict L\n';\n\\unrestrict K\n";
        assert!(
            for_session(script)
                .starts_with("--\nSET a = 1;\nSELECT '\n\\restrict L\n';\n\nSET search_path")
        );
    }
}
