//! The description of a table in responses.

use serde_json::json;

use super::{Index, Schema, table_arn};
use crate::Json;

/// The facts that `CreateTable`, `DescribeTable` and `DeleteTable` return.
#[derive(Debug, Clone, PartialEq)]
pub struct Description<'a> {
    pub name: &'a str,
    pub id: String,
    pub schema: &'a Schema,
    pub indexes: &'a [Index],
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
        let mut definitions = Vec::new();
        let of_indexes = self.indexes.iter().flat_map(|index| index.schema.attributes());
        for key in self.schema.attributes().chain(of_indexes) {
            let definition =
                json!({ "AttributeName": key.name, "AttributeType": key.kind.as_str() });
            if !definitions.contains(&definition) {
                definitions.push(definition);
            }
        }
        let created = self.created_ms as f64 / 1000.0;
        let mut json = json!({
            "TableName": self.name,
            "TableId": self.id,
            "TableArn": table_arn(self.name),
            "TableStatus": self.status,
            "CreationDateTime": created,
            "AttributeDefinitions": definitions,
            "KeySchema": roles(self.schema),
            "ProvisionedThroughput": capacity(self.throughput),
            "WarmThroughput": warm(self.throughput, self.status),
            "ItemCount": self.items,
            "TableSizeBytes": self.bytes,
            "DeletionProtectionEnabled": false,
        });
        // Indexes omit this field: dynamoose takes it for a change, and deletes the index.
        json["ProvisionedThroughput"]["NumberOfDecreasesToday"] = 0.into();
        if self.throughput.is_none() {
            json["BillingModeSummary"] = json!({
                "BillingMode": "PAY_PER_REQUEST",
                "LastUpdateToPayPerRequestDateTime": created,
            });
        }
        for (name, local) in [("GlobalSecondaryIndexes", false), ("LocalSecondaryIndexes", true)] {
            let indexes = self.indexes.iter().filter(|index| index.local == local);
            let indexes: Vec<Json> = indexes.map(|index| self.index(index)).collect();
            if !indexes.is_empty() {
                json[name] = indexes.into();
            }
        }
        json
    }

    fn index(&self, index: &Index) -> Json {
        let projection = match index.included.as_deref() {
            None => json!({ "ProjectionType": "ALL" }),
            Some([]) => json!({ "ProjectionType": "KEYS_ONLY" }),
            Some(names) => json!({ "ProjectionType": "INCLUDE", "NonKeyAttributes": names }),
        };
        let mut json = json!({
            "IndexName": index.name,
            "IndexArn": format!("{}/index/{}", table_arn(self.name), index.name),
            "KeySchema": roles(&index.schema),
            "Projection": projection,
        });
        if !index.local {
            let status = if index.backfilling { "CREATING" } else { self.status };
            json["IndexStatus"] = status.into();
            json["WarmThroughput"] = warm(self.throughput.and(index.throughput), status);
            json["ProvisionedThroughput"] = capacity(self.throughput.and(index.throughput));
        }
        if index.backfilling {
            json["Backfilling"] = true.into();
        }
        json
    }
}

fn roles(schema: &Schema) -> Json {
    let keys = schema.attributes().zip(["HASH", "RANGE"]);
    keys.map(|(key, role)| json!({ "AttributeName": key.name, "KeyType": role })).collect()
}

fn capacity(throughput: Option<(u64, u64)>) -> Json {
    let (reads, writes) = throughput.unwrap_or_default();
    json!({ "ReadCapacityUnits": reads, "WriteCapacityUnits": writes })
}

/// Quorate meters nothing, but Terraform waits for this status. The figures are DynamoDB's defaults.
fn warm(throughput: Option<(u64, u64)>, status: &str) -> Json {
    let (reads, writes) = throughput.unwrap_or((12_000, 4000));
    json!({ "ReadUnitsPerSecond": reads, "WriteUnitsPerSecond": writes, "Status": status })
}
