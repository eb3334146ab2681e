//! Values may pass only between equal types. A narrower type would round or cut them silently.

/// The first of these columns whose types differ. Each has its name, the local type and the peer's.
pub fn first_difference<'a>(
    columns: impl IntoIterator<Item = (&'a str, &'a str, &'a str)>,
) -> Option<(&'a str, &'a str, &'a str)> {
    columns.into_iter().find(|(_, ours, theirs)| ours != theirs)
}
