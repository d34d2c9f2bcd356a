//! The library's messages, as the CLI prints them, recommend nothing that only a Rust program can do.

use crate::support::Folder;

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

#[test]
fn a_connection_string_is_not_repeated() {
    let folder = Folder::new();
    for text in
        ["host=a password=s3cret", "host=a password = 's3cret:b@c'", "Host=a;Password=s3cret"]
    {
        for command in ["create", "status", "init --subscription s", "parked list --log"] {
            let output = folder.command(command).arg(text).output().unwrap();
            assert_eq!(output.status.code(), Some(2));
            assert!(!String::from_utf8_lossy(&output.stderr).contains("s3cret"), "{output:?}");
        }
    }
}

#[test]
fn a_retention_limit_that_the_volume_cannot_reach_gets_a_warning() {
    let folder = Folder::new();
    for (command, warns) in [
        ("create log --retain-bytes 100000TiB", true),
        ("retention log", true),
        ("retention log --retain-bytes 10MiB", false),
    ] {
        let ended = folder.run(command);
        assert_eq!(ended.err.contains("full before retention"), warns, "{command}: {ended:?}");
        ended.ok();
    }
}
