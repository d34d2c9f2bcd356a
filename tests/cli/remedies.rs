//! The library's messages, as the CLI prints them, recommend nothing that only a Rust program can do.

#[path = "../../src/bin/procession/output/remedies.rs"]
mod table;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use self::table::{REMEDIES, translate};
use crate::support::Folder;

const CRATES: [&str; 5] =
    ["core", "backends/file", "backends/kafka", "backends/postgres", "extensions/admin"];

#[test]
fn every_remedy_is_an_option_a_setting_or_a_command() {
    let folder = Folder::new();
    folder.write("c.toml", "nothing = 1");
    let settings = folder.run("consume log --subscription s --config c.toml").err;
    assert!(settings.contains("`absent_key`") && settings.contains("`retry_for`"), "{settings}");
    let sources = sources();
    let after_fn = sources.iter().flat_map(|(_, text)| {
        ["pub fn ", "pub const fn ", "pub async fn "]
            .into_iter()
            .flat_map(|it| text.split(it).skip(1))
    });
    let functions: BTreeSet<_> = after_fn.filter_map(|it| it.split(['(', '<']).next()).collect();
    let is_rust = |name: &str| {
        name.contains("::")
            || (name.ends_with(')') && !name.starts_with("SELECT"))
            || (functions.contains(name) && !settings.contains(&format!("`{name}`")))
    };
    let exempt =
        include_str!("remedies.txt").lines().filter(|it| !it.is_empty() && !it.starts_with('#'));
    let (mut wrong, mut translated) = (BTreeSet::new(), 0);
    for (path, text) in &sources {
        for literal in literals(text).into_iter().filter(|it| it.contains('`')) {
            let message = translate(&literal);
            assert_eq!(translate(&message), message);
            translated += usize::from(message != literal);
            let line = format!("{path}: {message}");
            if message.split('`').skip(1).step_by(2).any(is_rust)
                && !exempt.clone().any(|it| line.contains(it))
            {
                wrong.insert(line);
            }
        }
    }
    assert!(translated >= REMEDIES.len(), "only {translated} messages were translated");
    assert!(
        wrong.is_empty(),
        "add these to output/remedies.rs, or exempt them in remedies.txt: {wrong:#?}"
    );
}

#[test]
fn the_options_that_remedies_name_exist() {
    let folder = Folder::new();
    let help = ["consume", "admin seek", "admin pause"]
        .map(|it| folder.ok(&format!("{it} --help")))
        .concat();
    let own = REMEDIES.iter().map(|(_, cli)| cli).filter(|it| !it.contains("kafka-topics.sh"));
    for option in own.flat_map(|it| it.split([' ', '`'])).filter(|it| it.starts_with("--")) {
        assert!(help.contains(option), "{option}");
    }
}

#[test]
fn a_damaged_log_is_consumed_with_the_option_that_its_error_names() {
    let folder = Folder::new();
    folder.send("log", &[("a", "1")]);
    for name in ["log/progress.a", "log/progress.b"] {
        folder.write(name, "");
    }
    let consume = "consume log --subscription s --until-end --json";
    folder.run(consume).fails(&["--skip-corruption"]);
    assert_eq!(folder.run(&format!("{consume} --skip-corruption")).column("key"), ["a"]);
    assert_eq!(folder.ok(consume), "");
}

/// The path and the code of each file, without comments and tests.
fn sources() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (mut paths, mut sources) =
        (CRATES.map(|it| root.join(it).join("src")).to_vec(), Vec::new());
    while let Some(path) = paths.pop() {
        let name = path.strip_prefix(root).unwrap().display().to_string();
        if path.is_dir() {
            paths.extend(fs::read_dir(path).unwrap().map(|it| it.unwrap().path()));
        } else if name.ends_with(".rs") && !name.contains("test") && !name.contains("fuzz") {
            let text = fs::read_to_string(path).unwrap();
            let code = text.lines().take_while(|it| *it != "mod tests {").map(str::trim_start);
            let code = code.filter(|it| {
                !["//", "#[must_use", "#[deprecated"].iter().any(|start| it.starts_with(start))
            });
            sources.push((name, Vec::from_iter(code).join("\n")));
        }
    }
    sources
}

fn literals(code: &str) -> Vec<String> {
    let code =
        code.replace("\\\\", "").replace("\\\n", "").replace("\\\"", "'").replace("'\"'", "");
    code.split('"').skip(1).step_by(2).map(str::to_owned).collect()
}
