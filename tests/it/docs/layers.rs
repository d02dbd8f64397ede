//! Checks the imports of `tidings-node` against its documented layers. Cargo enforces the order of the crates.

use super::{code, files, read, root, table};

#[test]
fn node_modules_import_only_lower_layers() {
    let rows = table("docs/architecture.md", "## Node layers");
    let layers: Vec<&str> = rows.iter().filter_map(|row| code(&row[0]).first().copied()).collect();
    let level = |name: &str| layers.iter().position(|layer| *layer == name);

    let node = root().join("src/node");
    let (mut checked, mut upward) = (0, Vec::new());
    for file in files(&node, "rs") {
        let relative = file.strip_prefix(&node).unwrap();
        let module = relative.iter().next().unwrap().to_str().unwrap().trim_end_matches(".rs");
        if module == "lib" || file.ends_with("tests.rs") {
            continue;
        }
        let own = level(module).unwrap_or_else(|| panic!("docs/architecture.md does not list the layer {module}"));
        let text = read(&file);
        let lines =
            text.lines().take_while(|line| *line != "mod tests {").filter(|line| !line.trim().starts_with("//"));
        for path in lines.flat_map(|line| line.split("crate::").skip(1)) {
            let target = path.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap();
            checked += 1;
            if level(target).is_none_or(|target| target > own) {
                upward.push(format!("{}: crate::{path}", relative.display()));
            }
        }
    }
    assert!(checked > 0, "no imports found");
    assert!(upward.is_empty(), "imports that do not name a lower layer:\n{}", upward.join("\n"));
}
