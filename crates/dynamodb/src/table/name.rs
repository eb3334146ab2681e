//! Names of tables, and Amazon Resource Names (ARNs), which contain them.

use crate::error::{Error, quote, reject};
use crate::limits::{TABLE_NAME_BYTES_MAX, TABLE_NAME_BYTES_MIN};

/// The region in ARNs and signatures that Quorate writes. Clients may use any region.
pub(crate) const REGION: &str = "quorate";

/// The ARN of a table, which clients need for operations on tags.
pub fn table_arn(name: &str) -> String {
    format!("arn:aws:dynamodb:{REGION}:000000000000:table/{name}")
}

/// The table that a name or an ARN refers to.
pub(crate) fn table_name(text: &str) -> Result<String, Error> {
    if text.starts_with("arn:") { table_of_arn(text) } else { check_table_name(text) }
}

/// The table that an ARN refers to. Partition, region and account do not matter.
pub(crate) fn table_of_arn(arn: &str) -> Result<String, Error> {
    if let ["arn", _, "dynamodb", _, _, resource] = arn.splitn(6, ':').collect::<Vec<_>>()[..]
        && let Some(name) = resource.strip_prefix("table/")
    {
        return check_table_name(name);
    }
    reject!("{} is not the ARN of a table: use the TableArn from DescribeTable", quote(arn))
}

/// Returns the name if a table can have it.
pub fn check_table_name(name: &str) -> Result<String, Error> {
    checked_name("table", name)
}

/// Tables and indexes have the same rule for names.
pub(crate) fn checked_name(of: &str, name: &str) -> Result<String, Error> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    let lengths = TABLE_NAME_BYTES_MIN..=TABLE_NAME_BYTES_MAX;
    if !lengths.contains(&name.len()) || !name.bytes().all(allowed) {
        reject!(
            "the {of} name {} is invalid: use {TABLE_NAME_BYTES_MIN} to {TABLE_NAME_BYTES_MAX} \
             letters, digits, '_', '-' or '.'",
            quote(name)
        );
    }
    Ok(name.to_owned())
}
