//! The advice while writes wait for a node's copy of the data.

use super::*;

#[test]
fn the_remedy_does_not_count_on_a_lost_standby_whose_link_is_still_open() {
    let mut seen = Seen::three();
    seen.document(toml::from_str("copies = 3\nmin_copies = 3").unwrap());
    seen.rule("a b c", Policy::Copies(3));
    seen.writes("a", &["b"]);
    seen.status("c").doing = Doing::Cloning;
    let text = seen.finding("writes-await-copy").unwrap();
    assert!(text.contains("min_copies 2`") && text.contains("only on a and b until"), "{text}");

    seen.lose("b");
    let text = seen.finding("writes-await-copy").unwrap();
    assert!(text.contains("min_copies 1`") && text.contains("only on a until"), "{text}");
}
