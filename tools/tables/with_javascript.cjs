// @ts-check
// Uses a conditional table with AWS's JavaScript SDK: `node with_javascript.cjs URL`.
const assert = require("node:assert");
const { DynamoDB } = require("@aws-sdk/client-dynamodb");

/**
 * @param {string} endpoint
 * @returns {Promise<void>}
 */
async function main(endpoint) {
  const dynamodb = new DynamoDB({ endpoint, region: "local" });
  const TableName = "counters";
  const Key = { name: { S: "visits" } };
  await dynamodb.createTable({
    TableName,
    KeySchema: [{ AttributeName: "name", KeyType: "HASH" }],
    AttributeDefinitions: [{ AttributeName: "name", AttributeType: "S" }],
    BillingMode: "PAY_PER_REQUEST",
    Tags: [{ Key: "quorate:kind", Value: "conditional" }],
  });
  const add = { TableName, Key, UpdateExpression: "ADD hits :n", ExpressionAttributeValues: { ":n": { N: "1" } } };
  await Promise.all(Array.from({ length: 20 }, () => dynamodb.updateItem(add)));
  const put = dynamodb.putItem({ TableName, Item: Key, ConditionExpression: "attribute_not_exists(hits)" });
  await assert.rejects(put, { name: "ConditionalCheckFailedException" });
  assert.deepStrictEqual((await dynamodb.scan({ TableName })).Items, [{ ...Key, hits: { N: "20" } }]);
}

main(process.argv[2]);
