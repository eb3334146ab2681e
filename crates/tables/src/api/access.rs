//! Checks a request against the limits of its access key, before any part of it runs.

use quorate_core::tables::Scope;
use quorate_dynamodb::{Error, Kind, Request};

pub(super) fn check(scope: &Scope, request: &Request) -> Result<(), Error> {
    if !scope.is_limited() {
        return Ok(());
    }
    let (writes, tables) = match request {
        Request::ListTables { .. } => return Ok(()),
        Request::Get { table, .. }
        | Request::Query { table, .. }
        | Request::Scan { table, .. }
        | Request::DescribeTable { table }
        | Request::DescribeContinuousBackups { table }
        | Request::DescribeTimeToLive { table }
        | Request::ListTags { table } => (false, vec![table]),
        Request::Write { table, .. }
        | Request::CreateTable { table, .. }
        | Request::UpdateTable { table, .. }
        | Request::DeleteTable { table }
        | Request::UpdateTimeToLive { table, .. }
        | Request::Tag { table, .. }
        | Request::Untag { table, .. } => (true, vec![table]),
        Request::BatchGet { tables, .. } => {
            (false, tables.iter().map(|part| &part.table).collect())
        }
        Request::BatchWrite { writes, .. } => {
            (true, writes.iter().map(|(table, _)| table).collect())
        }
    };
    let problem = match tables.iter().find(|table| !scope.covers(table)) {
        Some(table) => format!("may not use the table {table}"),
        None if writes && scope.read_only => "may only read".to_owned(),
        None => return Ok(()),
    };
    let message = format!(
        "the access key {problem}. The request changed nothing: use another key, see `quorate \
         tables key create --help`"
    );
    Err(Error::new(Kind::AccessDenied, message))
}
