//! The demo's quorum tables: switches them on, and prints example commands.

use anyhow::{Context, Result};
use quorate_api::tables::{CreateTablesKey, NewTablesKey, RevokeTablesKey, TablesKeyRequest};

use super::super::{Global, api_client, tables};

/// The name of the demo's access key.
const KEY: &str = "demo";

/// Example commands for the AWS command line and for boto3.
pub(super) async fn guide(global: &Global) -> Result<String> {
    let status = tables::switch_on(global).await?;
    let address = status.nodes.values().find_map(|node| node.report.as_ref()?.address.as_ref());
    let address = address.with_context(|| status.problems.join("; "))?;
    let key = TablesKeyRequest { name: KEY.to_owned() };
    // A reused demo already has the key, but a secret is shown only once, so replace the key.
    if status.keys.contains_key(KEY) {
        api_client::call::<RevokeTablesKey>(global, key.clone()).await?;
    }
    let key = NewTablesKey { name: key.name, ..NewTablesKey::default() };
    let exports = tables::exports(api_client::call::<CreateTablesKey>(global, key).await?);
    Ok(format!(
        "use quorum tables, with DynamoDB's clients:\n  {exports}\n  \
         aws dynamodb list-tables --endpoint-url http://{address}\n  \
         python3 -c 'import boto3; print(boto3.client(\"dynamodb\", \
         endpoint_url=\"http://{address}\").list_tables()[\"TableNames\"])'"
    ))
}
