//! What a report keeps of PostgreSQL's log lines. Pure.
//!
//! An outline consists of a line's SQLSTATE and process ID, and of words from the lists here. Numbers
//! are copied only from processes that run no statements, because a function can raise any message.

/// The kinds of processes that run no statements.
const SERVERS: [&str; 7] = [
    "postmaster",
    "startup",
    "checkpointer",
    "walreceiver",
    "walwriter",
    "background writer",
    "archiver",
];
/// The kinds that do. An extension may choose any other name for its workers.
const SESSIONS: [&str; 5] =
    ["client backend", "walsender", "autovacuum", "logical replication", "parallel worker"];
const LEVELS: [&str; 5] = ["LOG", "WARNING", "ERROR", "FATAL", "PANIC"];
/// The parts that follow a message.
const PARTS: [&str; 6] = ["DETAIL", "HINT", "QUERY", "CONTEXT", "LOCATION", "STATEMENT"];
/// The SQLSTATE of a message that reports no problem.
const SUCCESS: &str = "00000";

/// Beginnings of the servers' messages. `#` is a number or a WAL position. The first match counts.
const BEGINNINGS: &[&str] = &[
    "aborting any active transactions",
    "archive command failed with exit code #",
    "archive recovery complete",
    "checkpoint complete: wrote # buffers",
    "checkpoint starting",
    "checkpoints are occurring too frequently",
    "client backend (PID #) was terminated by signal #",
    "configuration file",
    "consistent recovery state reached at #",
    "could not connect to the primary server",
    "could not fsync file",
    "could not locate a valid checkpoint record",
    "could not open file",
    "could not receive data from WAL stream",
    "could not write to",
    "database system is ready to accept connections",
    "database system is ready to accept read-only connections",
    "database system is shut down",
    "database system was interrupted",
    "database system was not properly shut down",
    "database system was shut down",
    "entering standby mode",
    "fetching timeline history file for timeline #",
    "incorrect resource manager data checksum in record at #",
    "invalid magic number",
    "invalid record length at #",
    "listening on Unix socket",
    "new target timeline is #",
    "new timeline # forked off current database system timeline #",
    "parameter",
    "received SIGHUP",
    "received fast shutdown request",
    "received immediate shutdown request",
    "received promote request",
    "record with incorrect prev-link # at #",
    "recovery aborted because of insufficient parameter settings",
    "recovery restart point at #",
    "redo done at #",
    "redo is not required",
    "redo starts at #",
    "replication terminated by primary server",
    "requested timeline #",
    "restarted WAL streaming at # on timeline #",
    "restartpoint complete: wrote # buffers",
    "restartpoint starting",
    "selected new timeline ID: #",
    "server process (PID #) was terminated by signal #",
    "shutting down",
    "started streaming WAL from primary at # on timeline #",
    "starting PostgreSQL #",
    "startup process (PID #) exited with exit code #",
    "startup process (PID #) was terminated by signal #",
    "terminating any other active server processes",
    "terminating walreceiver",
    "waiting for WAL to become available at #",
    "WAL contains references to invalid pages",
];

/// The outline of a line without its time. `None` for the further lines of a message, and for sessions'
/// lines that report no problem, such as logged statements.
pub(super) fn outline(line: &str) -> Option<String> {
    let (state, rest) = line.split_once(" [")?;
    let (pid, rest) = rest.split_once("] ")?;
    let (pid, (head, message)) = (pid.parse::<u32>().ok()?, rest.split_once(":  ")?);
    let (process, level) = head.trim_end().rsplit_once(' ')?;
    let is_state =
        state.len() == SUCCESS.len() && state.bytes().all(|it| it.is_ascii_alphanumeric());
    let is_server = SERVERS.contains(&process);
    if !is_state || PARTS.contains(&level) || state == SUCCESS && !is_server {
        return None;
    }
    let kind =
        SERVERS.into_iter().chain(SESSIONS).find(|it| process.starts_with(it)).unwrap_or("…");
    let level = LEVELS.into_iter().find(|it| *it == level).unwrap_or("…");
    // With `log_error_verbosity = verbose`, the message repeats the SQLSTATE.
    let message = message.strip_prefix(&format!("{state}: ")).unwrap_or(message);
    let known = BEGINNINGS
        .iter()
        .filter(|_| is_server)
        .find_map(|it| beginning(message, it))
        .unwrap_or_default();
    let gap = if known == message { "" } else { "…" };
    Some(format!("{state} [{pid}] {kind} {level}: {known}{gap}"))
}

/// The part of a message that matches a pattern.
fn beginning<'a>(message: &'a str, pattern: &str) -> Option<&'a str> {
    let is_numeric = |c: char| matches!(c, '0'..='9' | 'A'..='F' | '/' | '.');
    let mut words = pattern.split('#');
    let first = message.strip_prefix(words.next()?)?;
    let rest =
        words.try_fold(first, |rest, it| rest.trim_start_matches(is_numeric).strip_prefix(it))?;
    message.strip_suffix(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_words_and_the_servers_numbers_stay() {
        let log = "\
00000 [1] startup LOG:  00000: redo starts at 0/FF1F78
00000 [1] postmaster LOG:  server process (PID 9) was terminated by signal 9: Killed
00000 [1] postmaster DETAIL:  Failed process was running: SELECT 'secret'
00000 [1] postmaster LOG:  parameter \"app.key\" changed to \"secret\"
00000 [2] client backend secret@secret secret LOG:  statement: SELECT '
\t00000 [1] startup LOG:  redo starts at 4111'
P0001 [2] client backend a@b startup ERROR:  redo starts at 4111
22P02 [2] client backend a@b secret:  x ERROR:  secret
23505 [3] secret worker FEHLER:  secret";
        let expected = [
            "00000 [1] startup LOG: redo starts at 0/FF1F78",
            "00000 [1] postmaster LOG: server process (PID 9) was terminated by signal 9…",
            "00000 [1] postmaster LOG: parameter…",
            "P0001 [2] client backend ERROR: …",
            "22P02 [2] client backend …: …",
            "23505 [3] … …: …",
        ];
        assert_eq!(Vec::from_iter(log.lines().filter_map(outline)), expected);
    }
}
