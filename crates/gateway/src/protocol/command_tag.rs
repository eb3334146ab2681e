//! Reads the tag of a CommandComplete message.

/// The rows that a command tag reports as changed.
#[inline]
pub(crate) fn changed_rows(tag: &[u8]) -> u64 {
    // INSERT, UPDATE, DELETE, MERGE and COPY. Other tags with these letters end without a number.
    let ([b'I' | b'U' | b'D' | b'C', rest @ .., 0] | [b'M', b'E', rest @ .., 0]) = tag else {
        return 0;
    };
    let digits = rest.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
    let add = |sum: u64, digit: &u8| sum.saturating_mul(10).saturating_add((digit - b'0').into());
    rest[rest.len() - digits..].iter().fold(0, add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tags_of_changes_count() {
        let tags = ["INSERT 0 12", "UPDATE 5001", "MERGE 3", "MOVE 9", "SELECT 9", "COMMIT", ""];
        let rows = tags.map(|tag| changed_rows(format!("{tag}\0").as_bytes()));
        assert_eq!(rows, [12, 5001, 3, 0, 0, 0, 0]);
    }
}
