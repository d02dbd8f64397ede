//! Checks the imports of `tidings-tracker` and `tidings-node` against their documented layers. Cargo enforces the
//! order of the crates.

use super::{code, files, read, root, table};

#[test]
fn node_modules_import_only_lower_layers() {
    let rows = table("docs/architecture.md", "## Node layers");
    let layers: Vec<&str> = rows.iter().filter_map(|row| code(&row[0]).first().copied()).collect();
    let level = |name: &str| layers.iter().position(|layer| *layer == name);

    let src = root().join("src");
    let mut checked = 0;
    let mut upward = Vec::new();
    for file in ["tracker", "node"].iter().flat_map(|name| files(&src.join(name), "rs")) {
        let relative = file.strip_prefix(&src).unwrap();
        let module = relative.iter().nth(1).unwrap().to_str().unwrap().trim_end_matches(".rs");
        if module == "lib" || file.ends_with("tests.rs") || file.ends_with("tests/mod.rs") {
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
