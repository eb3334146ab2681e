//! Limits for sizes that a client chooses. Each limit is DynamoDB's, unless its comment gives a
//! reason.

/// Longest body of a request.
pub const REQUEST_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Largest item, as [`item_bytes`](crate::item_bytes) counts it.
pub const ITEM_BYTES_MAX: usize = 400 * 1024;

/// Deepest nesting of values, and most steps of a path. A top-level attribute has depth 1.
pub const ITEM_DEPTH_MAX: usize = 32;

/// Longest name of an attribute.
pub const ATTRIBUTE_NAME_BYTES_MAX: usize = 65_535;

/// Longest name of a key attribute, or of the attribute for time to live.
pub const KEY_NAME_BYTES_MAX: usize = 255;

/// Longest partition key.
pub const HASH_KEY_BYTES_MAX: usize = 2048;

/// Longest sort key.
pub const RANGE_KEY_BYTES_MAX: usize = 1024;

/// Maximum number of significant digits in a number.
pub const NUMBER_DIGITS_MAX: u32 = 38;

/// Lowest exponent of a number in scientific notation.
pub const NUMBER_EXPONENT_MIN: i64 = -130;

/// Highest exponent of a number in scientific notation.
pub const NUMBER_EXPONENT_MAX: i64 = 125;

/// Longest expression.
pub const EXPRESSION_BYTES_MAX: usize = 4096;

/// Most operators and functions in an expression.
pub const EXPRESSION_OPERATORS_MAX: usize = 300;

/// Deepest nesting of parentheses, which bounds the parser's stack. An expression with the maximum
/// number of comparisons needs up to 150 levels.
pub const EXPRESSION_DEPTH_MAX: usize = 160;

/// Most operands in the list of `IN`.
pub const IN_OPERANDS_MAX: usize = 100;

/// Longest placeholder, with its `#` or `:`.
pub const PLACEHOLDER_BYTES_MAX: usize = 255;

/// Most bytes that replace the placeholders of a request. Unlike DynamoDB, Quorate counts each use
/// of a placeholder, because each use is a copy.
pub const SUBSTITUTION_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Most bytes that one update copies. An update that copies more cannot produce a valid item.
pub const UPDATE_COPY_BYTES_MAX: usize = 2 * ITEM_BYTES_MAX;

/// A page of `Query` or `Scan` ends with the item that reaches this size, before any filter.
pub const PAGE_BYTES_MAX: usize = 1024 * 1024;

/// Most segments of a parallel `Scan`.
pub const SEGMENTS_MAX: u32 = 1_000_000;

/// Most keys of a `BatchGetItem`.
pub const BATCH_GET_KEYS_MAX: usize = 100;

/// Most writes of a `BatchWriteItem`.
pub const BATCH_WRITES_MAX: usize = 25;

/// Shortest name of a table.
pub const TABLE_NAME_BYTES_MIN: usize = 3;

/// Longest name of a table.
pub const TABLE_NAME_BYTES_MAX: usize = 255;

/// Most global secondary indexes of a table.
pub const GLOBAL_INDEXES_MAX: usize = 20;

/// Most local secondary indexes of a table.
pub const LOCAL_INDEXES_MAX: usize = 5;

/// Most `NonKeyAttributes` of all indexes of a table.
pub const INCLUDED_ATTRIBUTES_MAX: usize = 100;

/// Most names in a response of `ListTables`.
pub const LIST_TABLES_MAX: usize = 100;

/// Most tags of a table. This crate checks each request; the server must check the total.
pub const TAGS_MAX: usize = 50;

/// Longest key of a tag.
pub const TAG_KEY_CHARS_MAX: usize = 128;

/// Longest value of a tag.
pub const TAG_VALUE_CHARS_MAX: usize = 256;

/// Largest difference between the time of a signature and the server's clock.
pub const CLOCK_SKEW_SECONDS_MAX: u64 = 15 * 60;

/// Most signed headers. Each header costs a search before the client is authenticated; SDKs sign
/// about 10.
pub const SIGNED_HEADERS_MAX: usize = 64;

/// Most characters of a client's text that an error message quotes, so that messages stay short.
pub const QUOTE_CHARS_MAX: usize = 64;
