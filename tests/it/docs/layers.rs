//! Checks the imports of `tidings-tracker` and `tidings-node` against their documented layers, and those of the member,
//! diagnosis and the admin server. Cargo enforces the order of the crates.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::{code, files, read, root, table};

#[test]
fn node_modules_import_only_lower_layers() {
    let rows = table("CONTRIBUTING.md", "## Node layers");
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
        let own = level(module).unwrap_or_else(|| panic!("CONTRIBUTING.md does not list the layer {module}"));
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

/// Returns the code of a file, without its comments and its tests.
fn product_code(file: &Path) -> String {
    let text = read(file);
    let lines = text.lines().take_while(|line| *line != "mod tests {").filter(|line| !line.trim().starts_with("//"));
    lines.collect::<Vec<_>>().join("\n")
}

#[test]
fn member_diagnosis_and_admin_know_nothing_of_the_next() {
    for (part, unknown) in [
        ("src/node/server/member", &["tidings_diagnosis", "tidings_admin", "tidings_api"][..]),
        ("src/diagnosis", &["tidings_admin", "axum", "hyper", "maud"]),
    ] {
        let sources = files(&root().join(part), "rs");
        assert!(sources.len() > 5, "{part}");
        for file in sources {
            let code = product_code(&file);
            let found = unknown.iter().find(|name| code.contains(&format!("{name}::")));
            assert_eq!(found, None, "{}", file.display());
        }
    }
}

/// Expands `a::{b, c::{d, e}}` at the start of `text` into its paths, and returns the rest of the text.
fn expand<'a>(mut text: &'a str, mut path: Vec<&'a str>, paths: &mut Vec<Vec<&'a str>>) -> &'a str {
    loop {
        if let Some(mut rest) = text.strip_prefix('{') {
            while let Some(first) = rest.chars().next().filter(|first| *first != '}') {
                let starts_path = first.is_alphabetic() || first == '_';
                rest = if starts_path { expand(rest, path.clone(), paths) } else { &rest[first.len_utf8()..] };
            }
            return rest.strip_prefix('}').unwrap_or(rest);
        }
        let (name, rest) = text.split_at(text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len()));
        path.push(name);
        let Some(rest) = rest.strip_prefix("::") else {
            paths.push(path);
            return rest;
        };
        text = rest;
    }
}

/// Returns the files of the crate in `dir` that each of its files names in a path.
fn imports(dir: &Path) -> BTreeMap<PathBuf, BTreeSet<PathBuf>> {
    let module = |file: &Path| {
        let relative = file.strip_prefix(dir).unwrap().with_extension("");
        let names = relative.iter().map(|name| name.to_str().unwrap().to_owned());
        names.filter(|name| name != "mod" && name != "lib").collect::<Vec<_>>()
    };
    let sources = files(dir, "rs").into_iter().filter(|file| !file.ends_with("tests.rs"));
    let modules: BTreeMap<_, _> = sources.map(|file| (module(&file), file)).collect();
    let mut imports = BTreeMap::new();
    for (own, file) in &modules {
        let code = product_code(file);
        let mut paths = Vec::new();
        let mut rest = code.as_str();
        while let Some(start) = rest.find(|c: char| c.is_alphabetic() || c == '_') {
            rest = expand(&rest[start..], Vec::new(), &mut paths);
        }
        let mut named = BTreeSet::new();
        for path in paths.into_iter().filter(|path| path.len() > 1) {
            let mut at = own.clone();
            for name in path {
                match name {
                    "crate" => at.clear(),
                    "super" => drop(at.pop()),
                    "self" => {}
                    _ if modules.contains_key(&[&at[..], &[name.to_owned()]].concat()) => at.push(name.to_owned()),
                    _ => break,
                }
            }
            named.insert(modules[&at].clone());
        }
        imports.insert(file.clone(), named);
    }
    imports
}

#[test]
fn no_import_cycle_of_the_three_parts_has_more_than_ten_files() {
    let mut longest = 0;
    for (dir, part) in [("src/node", "src/node/server/member"), ("src/diagnosis", "src"), ("src/admin", "src")] {
        let imports = imports(&root().join(dir));
        let reachable = |start: &Path| {
            let mut found = BTreeSet::new();
            let mut open = vec![imports.get_key_value(start).unwrap().0];
            while let Some(file) = open.pop() {
                open.extend(imports[file].iter().filter(|next| found.insert(*next)));
            }
            found
        };
        for file in imports.keys().filter(|file| file.starts_with(root().join(part))) {
            let cycle: Vec<_> = reachable(file).into_iter().filter(|other| reachable(other).contains(file)).collect();
            assert!(cycle.len() <= 10, "{cycle:#?}");
            longest = longest.max(cycle.len());
        }
    }
    assert!(longest > 1, "no imports found");
}
