//! Checks that every test which CI leaves to `tests/acceptance` runs in the nightly workflow.

use super::{files, read, root};

/// Returns the lines of the table of scenarios.
fn scenario_lines() -> Vec<String> {
    let script = read(&root().join("tests/acceptance"));
    let (table, _) = script.split_once("SCENARIOS='").unwrap().1.split_once("\n'").unwrap();
    table.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect()
}

#[test]
fn nightly_workflow_runs_every_group() {
    let lines = scenario_lines();
    let groups: Vec<_> = lines.iter().filter_map(|line| line.strip_prefix('[')?.strip_suffix(']')).collect();
    let workflow = read(&root().join(".github/workflows/acceptance.yml"));
    assert!(workflow.contains(&format!("suite: [{}]", groups.join(", "))), "the groups are {groups:?}");
}

#[test]
fn every_acceptance_test_is_in_a_scenario() {
    let lines = scenario_lines();
    let is_in_scenario = |binary: &str, test: &str| {
        lines.iter().any(|line| match Vec::from_iter(line.split_whitespace())[..] {
            [_, its_binary, filters, ..] => its_binary == binary && filters.split(',').any(|it| test.contains(it)),
            _ => false,
        })
    };
    let mut checked = 0;
    for binary in ["it", "sim", "system"] {
        let dir = root().join("tests").join(binary);
        for file in files(&dir, "rs") {
            let path = file.strip_prefix(&dir).unwrap().with_extension("");
            let module = path.to_str().unwrap().trim_end_matches("/mod").replace('/', "::");
            for rest in read(&file).split("\n#[ignore = \"acceptance\"]").skip(1) {
                let (name, _) = rest.split_once("fn ").unwrap().1.split_once('(').unwrap();
                assert!(is_in_scenario(binary, &format!("{module}::{name}")), "no scenario runs {module}::{name}");
                checked += 1;
            }
        }
    }
    assert!(checked > 0, "no acceptance tests found");
}
