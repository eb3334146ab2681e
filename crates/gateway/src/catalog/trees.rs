//! Finds the arguments of `set_config` in PostgreSQL's internal form of an expression. To print that as
//! SQL, PostgreSQL would wait for locks on its tables.

/// The beginning of a call. PostgreSQL keeps the OIDs of built-in functions from release to release.
const CALL: &str = "funcid 2078 ";

/// The calls as SQL, in lower case. An argument that is no constant becomes a name.
pub(super) fn settings(tree: &[u8]) -> Vec<u8> {
    let tree = String::from_utf8_lossy(tree);
    let call = |(at, _): (usize, &str)| {
        let arguments = arguments(&tree[at..]);
        let constant = |index: usize| constant(arguments.get(index)?);
        // Four bytes of length precede a text.
        let name = constant(0).and_then(|bytes| String::from_utf8(bytes.get(4..)?.to_vec()).ok());
        let name = name.map_or("unknown".to_owned(), |name| format!("'{name}'"));
        let is_local = constant(2).is_some_and(|bytes| bytes.contains(&1));
        format!("set_config({name}, value, {is_local});").to_ascii_lowercase().into_bytes()
    };
    tree.match_indices(CALL).flat_map(call).collect()
}

/// The nodes within the one that has begun.
fn arguments(call: &str) -> Vec<&str> {
    let (mut all, mut depth, mut start) = (Vec::new(), 0, 0);
    let mut bytes = call.bytes().enumerate();
    while let Some((at, byte)) = bytes.next() {
        match (byte, depth) {
            (b'\\', _) => _ = bytes.next(),
            (b'{', 0) => (start, depth) = (at, 1),
            (b'{', _) => depth += 1,
            (b'}', 0) => break,
            (b'}', 1) => {
                all.push(&call[start..at]);
                depth = 0;
            }
            (b'}', _) => depth -= 1,
            _ => {}
        }
    }
    all
}

/// The bytes in `{CONST … :constvalue 1 [ 1 0 0 0 ]`.
fn constant(node: &str) -> Option<Vec<u8>> {
    let numbers = node.strip_prefix("{CONST ")?.split_once('[')?.1.split_once(']')?.0;
    numbers.split_whitespace().map(|number| number.parse().ok()).collect()
}
