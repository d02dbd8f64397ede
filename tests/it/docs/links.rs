//! Checks that links, and the pages that code and deployment files name, point to existing files and headings.

use std::path::{Path, PathBuf};

use tidings_telemetry::slo::INSTALLED_GUIDES;

use super::{files, read, root};

#[test]
fn relative_links_resolve() {
    let mut pages = files(&root().join("docs"), "md");
    pages.extend(["README.md", "CONTRIBUTING.md", "CHANGELOG.md", "SECURITY.md"].map(|page| root().join(page)));
    pages.extend(["cluster-configs/README.md", "deploy/README.md", "fuzz/README.md"].map(|page| root().join(page)));

    let mut checked = 0;
    let mut broken = Vec::new();
    for page in &pages {
        for link in links(&read(page)) {
            let (target, anchor) = resolve(page, &link);
            checked += 1;
            if !exists(&target, anchor) {
                broken.push(format!("{} -> {link}", page.display()));
            }
        }
    }

    assert!(checked > 0, "no links found");
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

/// mdBook publishes only the pages of its table of contents, and no file from outside `docs`.
#[test]
fn book_has_every_page_and_link_target() {
    let book = root().join("docs").canonicalize().unwrap();
    let summary = book.join("SUMMARY.md");
    let chapters: Vec<_> = links(&read(&summary)).iter().map(|link| book.join(link)).collect();

    for page in files(&book, "md") {
        assert!(page == summary || chapters.contains(&page), "SUMMARY.md lacks {}", page.display());
        for link in links(&read(&page)) {
            let (target, _) = resolve(&page, &link);
            let is_published =
                target.canonicalize().is_ok_and(|file| file.starts_with(&book) && file.is_file() && file != summary);
            assert!(is_published, "{} links to {link}, which is not in the book", page.display());
        }
    }
}

#[test]
fn pages_named_in_code_exist() {
    let mut sources = Vec::new();
    for dir in ["src", "deploy"] {
        for extension in ["", "js", "json", "rs", "service", "tf", "tftpl", "toml", "tpl", "txt", "yaml", "yml"] {
            sources.extend(files(&root().join(dir), extension));
        }
    }
    sources.extend(files(&root().join("cluster-configs"), "conf"));

    let mut checked = 0;
    let mut broken = Vec::new();
    for source in &sources {
        let bytes = std::fs::read(source).unwrap();
        let text = String::from_utf8_lossy(&bytes);
        let words = text.split(|c: char| !c.is_alphanumeric() && !"/.#-_".contains(c));
        for link in words.filter_map(|word| named_page(word.trim_end_matches('.'))) {
            let (file, anchor) = link.split_once('#').unwrap_or((&link, ""));
            checked += 1;
            if !exists(&root().join(file), anchor) {
                broken.push(format!("{} -> {link}", source.display()));
            }
        }
    }

    assert!(checked > 0, "no pages found");
    assert!(broken.is_empty(), "missing pages:\n{}", broken.join("\n"));
}

/// Returns the path from the repository root, if `word` names a page in the source, in the package or on a node.
fn named_page(word: &str) -> Option<String> {
    if word.starts_with("docs/") {
        Some(word.to_owned())
    } else if let Some(page) = word.strip_prefix(INSTALLED_GUIDES) {
        Some(format!("docs/guide{page}"))
    } else if let Some((_, anchor)) = word.split_once("/runbook#") {
        Some(format!("docs/guide/runbook.md#{anchor}"))
    } else {
        word.contains(".md#").then(|| format!("docs/guide/{word}"))
    }
}

/// Returns the file and the anchor of a link on `page`.
fn resolve<'a>(page: &Path, link: &'a str) -> (PathBuf, &'a str) {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { page.parent().unwrap().join(file) };
    (target, anchor)
}

/// An empty `anchor` stands for the whole file.
fn exists(file: &Path, anchor: &str) -> bool {
    file.exists() && (anchor.is_empty() || anchors(&read(file)).contains(&anchor.to_owned()))
}

/// Returns the targets of inline links, except absolute URLs.
fn links(text: &str) -> Vec<String> {
    let targets = text.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
    targets.map(|(target, _)| target.to_owned()).filter(|target| !target.contains("://")).collect()
}

/// Returns the anchors that GitHub generates for the headings.
fn anchors(text: &str) -> Vec<String> {
    let headings =
        text.lines().filter_map(|line| line.strip_prefix('#').map(|rest| rest.trim_start_matches('#').trim()));
    let kept = |c: char| c.is_alphanumeric() || c == '-' || c == '_' || c == ' ';
    headings
        .map(|heading| heading.to_lowercase().chars().filter(|c| kept(*c)).collect::<String>().replace(' ', "-"))
        .collect()
}
