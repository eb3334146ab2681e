//! Quorum tables of a test cluster, and a small client for DynamoDB's protocol.

mod client;
pub mod load;
mod peer;

use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};
pub use client::{Connection, Credentials, Response};
pub use peer::Peer;
use serde_json::{Value, json};

use crate::runtime::runtime;
use crate::{Cluster, limits};

/// Items in one `BatchWriteItem`, and keys in one `BatchGetItem`.
const BATCH: (usize, usize) = (25, 100);

/// An application with an access key. The application's tables have the key `k`, a string.
#[derive(Debug, Clone)]
pub struct Application {
    /// The application's access key.
    pub credentials: Credentials,
}

impl Application {
    /// Switches quorum tables on, and creates an access key.
    pub fn start(cluster: &Cluster) -> Result<Self> {
        cluster.command_until_done("n1", &["tables", "on"])?;
        let key = cluster.command("n1", &["tables", "key", "create", "test"])?;
        let [id, secret] =
            ["id", "secret"].map(|name| key[name].as_str().unwrap_or_default().to_owned());
        cluster.wait_tables_quiet()?;
        let secret = quorate_dynamodb::Secret::new(secret).into();
        Ok(Self { credentials: Credentials { id, secret, ahead: Default::default() } })
    }

    /// Sends one request over a new connection. `headers` are whole lines.
    pub fn send(
        &self,
        at: SocketAddr,
        operation: &str,
        body: &Value,
        headers: &str,
    ) -> Result<Response> {
        let request = self.credentials.request(operation, &body.to_string(), headers);
        runtime()
            .block_on(async { Connection::open(at).await?.send(&request).await })
            .map_err(Into::into)
    }

    /// Sends a request that must succeed, and returns the response's body.
    pub fn ask(&self, at: SocketAddr, operation: &str, body: &Value) -> Result<Value> {
        self.send(at, operation, body, "")?.success()
    }

    /// Creates a table. Pass tag names without the prefix `quorate:`.
    pub fn create(&self, at: SocketAddr, table: &str, tags: &[(&str, &str)]) -> Result<()> {
        let mut body = json!({
            "TableName": table,
            "KeySchema": [{ "AttributeName": "k", "KeyType": "HASH" }],
            "AttributeDefinitions": [{ "AttributeName": "k", "AttributeType": "S" }],
            "BillingMode": "PAY_PER_REQUEST",
        });
        if !tags.is_empty() {
            body["Tags"] = tags
                .iter()
                .map(|(k, v)| json!({ "Key": format!("quorate:{k}"), "Value": v }))
                .collect();
        }
        self.ask(at, "CreateTable", &body).map(drop)
    }

    /// Adds the global index `by-ATTRIBUTE` on a string, and waits until it is active.
    pub fn add_index(&self, cluster: &Cluster, table: &str, attribute: &str) -> Result<()> {
        let name = format!("by-{attribute}");
        let body = json!({
            "TableName": table,
            "AttributeDefinitions": [{ "AttributeName": attribute, "AttributeType": "S" }],
            "GlobalSecondaryIndexUpdates": [{ "Create": {
                "IndexName": name,
                "KeySchema": [{ "AttributeName": attribute, "KeyType": "HASH" }],
                "Projection": { "ProjectionType": "ALL" },
            } }],
        });
        self.ask(cluster.tables_at("n1")?, "UpdateTable", &body)?;
        cluster.wait_until(limits::REJOIN, "the index is active", || {
            cluster.tables_status()?["tables"][table]["indexes"][&name].get("backfill")?.as_null()
        })
    }

    /// Puts an item for each key, through these nodes. `value` returns each item's attribute `v`, a
    /// string that needs no escapes.
    pub fn fill(
        &self,
        at: &[SocketAddr],
        table: &str,
        keys: &[u64],
        value: impl Fn(u64) -> String + Sync,
    ) -> Result<()> {
        let write = |at: SocketAddr, keys: &[u64]| {
            let mut connection = runtime().block_on(Connection::open(at))?;
            for batch in keys.chunks(BATCH.0) {
                let puts = batch.iter().map(|key| {
                    format!(r#"{{"PutRequest":{{"Item":{}}}}}"#, item(*key, &value(*key)))
                });
                let body = format!(
                    r#"{{"RequestItems":{{"{table}":[{}]}}}}"#,
                    puts.collect::<Vec<_>>().join(",")
                );
                let request = self.credentials.request("BatchWriteItem", &body, "");
                // As an SDK does, repeat a batch that a busy cluster has not fully processed.
                let is_done =
                    |r: Response| r.success().is_ok_and(|a| a["UnprocessedItems"] == json!({}));
                let mut attempts =
                    (0..limits::BATCH_TRIES).map(|_| runtime().block_on(connection.send(&request)));
                ensure!(
                    attempts.any(|response| response.is_ok_and(is_done)),
                    "{at} does not take a batch"
                );
            }
            Ok(())
        };
        let parts = keys.chunks(keys.len().div_ceil(limits::FILLERS).max(1)).zip(at.iter().cycle());
        std::thread::scope(|scope| {
            let threads: Vec<_> =
                parts.map(|(keys, at)| scope.spawn(move || write(*at, keys))).collect();
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().ok().context("a thread panicked")?)
        })
    }

    /// Counts the items that a node returns with the expected value at R = 1. A node reads its own
    /// copy if it has one.
    pub fn held(
        &self,
        at: SocketAddr,
        table: &str,
        keys: &[u64],
        value: impl Fn(u64) -> String,
    ) -> Result<usize> {
        let mut count = 0;
        for batch in keys.chunks(BATCH.1) {
            let keys: Vec<_> =
                batch.iter().map(|key| json!({ "k": { "S": key.to_string() } })).collect();
            let body = json!({ "RequestItems": { table: { "Keys": keys } } });
            let answer = self.send(at, "BatchGetItem", &body, "x-quorate-r: 1\r\n")?.success()?;
            let Some(items) = answer["Responses"][table].as_array() else {
                bail!("no items: {answer}")
            };
            let key = |item: &Value| item["k"]["S"].as_str()?.parse().ok();
            count +=
                items.iter().filter(|i| key(i).is_some_and(|k| i["v"]["S"] == value(k))).count();
        }
        Ok(count)
    }
}

/// An item as JSON.
pub fn item(key: u64, value: &str) -> String {
    format!(r#"{{"k":{{"S":"{key}"}},"v":{{"S":"{value}"}}}}"#)
}

impl Cluster {
    /// A node's address for quorum tables.
    pub fn tables_at(&self, node: &str) -> Result<SocketAddr> {
        self.node(node)?.tables().context("the cluster was built without `tables()`")
    }

    /// The answer of `/api/tables` from the first node that runs.
    pub fn tables_status(&self) -> Option<Value> {
        let web = self.nodes_up().next()?.web();
        serde_json::from_str(&crate::status::get_within(web, "/api/tables", limits::STATUS).ok()?)
            .ok()
    }

    /// Waits until every running node listens and has its share of copies, and no hint waits.
    pub fn wait_tables_quiet(&self) -> Result<Value> {
        self.wait_until(limits::REJOIN, "quorum tables are quiet", || {
            let status = self.tables_status()?;
            let is_quiet = |node: &crate::cluster::Node| {
                let seen = &status["nodes"][node.name()];
                let has_share =
                    seen["partitions"] != 0 || status["tables"] == json!({}) || node.is_witness();
                has_share
                    && seen["report"]["address"].is_string()
                    && seen["report"]["hints"] == json!({})
            };
            let is_calm = status["step"] == "stable" && status["problems"] == json!([]);
            (is_calm && self.nodes_up().all(is_quiet)).then_some(status)
        })
    }
}
