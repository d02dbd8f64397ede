//! The README is for a first visit.

use super::{read, root};

#[test]
fn readme_has_at_most_800_words() {
    let words = read(&root().join("README.md")).split_whitespace().count();
    assert!(words <= 800, "{words} words; move details to the guides");
}
