//! The description of a table in responses.

use serde_json::json;

use super::{Schema, table_arn};
use crate::Json;

/// The facts that `CreateTable`, `DescribeTable` and `DeleteTable` return.
#[derive(Debug, Clone, PartialEq)]
pub struct Description<'a> {
    pub name: &'a str,
    pub id: String,
    pub schema: &'a Schema,
    /// Milliseconds since 1970.
    pub created_ms: u64,
    /// Capacity units for reads and writes. `None` means `PAY_PER_REQUEST`.
    pub throughput: Option<(u64, u64)>,
    /// `ACTIVE` or `DELETING`, for example.
    pub status: &'a str,
    pub items: u64,
    pub bytes: u64,
}

impl Description<'_> {
    /// DynamoDB's `TableDescription`.
    pub fn to_json(&self) -> Json {
        let (mut definitions, mut roles) = (Vec::new(), Vec::new());
        for (key, role) in self.schema.attributes().zip(["HASH", "RANGE"]) {
            let (name, kind) = (&key.name, key.kind.as_str());
            definitions.push(json!({ "AttributeName": name, "AttributeType": kind }));
            roles.push(json!({ "AttributeName": name, "KeyType": role }));
        }
        let created = self.created_ms as f64 / 1000.0;
        let (reads, writes) = self.throughput.unwrap_or_default();
        let mut json = json!({
            "TableName": self.name,
            "TableId": self.id,
            "TableArn": table_arn(self.name),
            "TableStatus": self.status,
            "CreationDateTime": created,
            "AttributeDefinitions": definitions,
            "KeySchema": roles,
            "ProvisionedThroughput": {
                "ReadCapacityUnits": reads,
                "WriteCapacityUnits": writes,
                "NumberOfDecreasesToday": 0,
            },
            "ItemCount": self.items,
            "TableSizeBytes": self.bytes,
            "DeletionProtectionEnabled": false,
        });
        if self.throughput.is_none() {
            json["BillingModeSummary"] = json!({
                "BillingMode": "PAY_PER_REQUEST",
                "LastUpdateToPayPerRequestDateTime": created,
            });
        }
        json
    }
}
