//! The page that a history is drawn on.

use std::process::Command;

use procession_ordercheck::{Options, Plot};

fn page(history: &str) -> String {
    let mut plot = Plot::new(Options::default());
    crate::support::lines(history).iter().for_each(|line| plot.line(line).unwrap());
    plot.finish("</title><b>&").1
}

/// The data of the page, as its script reads it.
fn data(page: &str) -> serde_json::Value {
    let (_, rest) = page.split_once("id=\"data\">").unwrap();
    let (data, _) = rest.split_once("</script>").unwrap();
    serde_json::from_str(data).unwrap()
}

#[test]
fn a_group_named_like_markup_is_text_on_the_page() {
    let plain = page("stored o=0 g=a");
    let history = "stored o=0 g=</script><script>alert(1)</script>\n\
        begin o=0 g=</script><script>alert(1)</script> m=<img/src=x> ep=1\n\
        own m=<!-- ep=1\n crash m=<!--\n stored o=1 g=x{{data}}{{title}}";
    let page = page(history);
    for markup in ["<", ">"] {
        let count = |page: &str| page.matches(markup).count();
        assert_eq!(count(&page), count(&plain), "the history added a {markup}");
    }
    let data = data(&page);
    let mut names: Vec<&str> =
        data["lanes"].as_array().unwrap().iter().map(|lane| lane[0].as_str().unwrap()).collect();
    names.sort_unstable();
    assert_eq!(names, ["\"</script><script>alert(1)</script>\"", "\"x{{data}}{{title}}\""]);
}

#[test]
fn every_part_of_a_turn_is_on_its_lane() {
    let data = data(&page(
        "own m=x ep=1\n stored o=0 g=a\n begin o=0 g=a m=x ep=1\n end o=0 g=a m=x ep=1 v=panic\n\
        begin o=0 g=a a=2 m=x ep=1\n end o=0 g=a a=2 m=x ep=1 v=ok\n stored o=1 g=b\n\
        begin o=1 g=b m=x ep=1\n crash m=x\n skip o=1 g=b why=w",
    ));
    // From the part before (at first: from the first ticket), length, kind.
    let expected = serde_json::json!([
        ["a", 2, 0, [1, 1, 0, 1, 1, 2, 1, 1, 4, 1, 1, 1]],
        ["b", 1, 0, [6, 1, 0, 1, 1, 3, 2, 1, 5]],
    ]);
    assert_eq!(data["lanes"], expected);
    assert_eq!(data["marks"].as_array().unwrap().len(), 2, "a handoff and a crash");
}

#[test]
fn groups_with_anomalies_come_first_and_point_at_their_tickets() {
    let data = data(&page(
        "stored o=0 g=a\n stored o=1 g=b\n stored o=2 g=b\n begin o=0 g=a m=x ep=1\n\
        end o=0 g=a m=x ep=1 v=ok\n begin o=0 g=a a=1 m=x ep=1\n end o=0 g=a m=x ep=1 v=ok\n\
        begin o=2 g=b m=x ep=1",
    ));
    assert_eq!(data["lanes"][0][0], "b");
    assert_eq!(data["found"], 1);
    let anomaly = &data["anomalies"][0];
    assert_eq!((&anomaly[0], &anomaly[1]), (&0.into(), &serde_json::json!([2, 8])));
    assert!(anomaly[2].as_str().unwrap().starts_with("A3 overtake group=b"));
}

#[test]
fn the_program_writes_the_page_and_needs_nothing_else_for_it() {
    let dir = tempfile::tempdir().unwrap();
    let (history, out) = (dir.path().join("history"), dir.path().join("page.html"));
    std::fs::write(
        &history,
        crate::support::lines("own m=x ep=1\n stored o=1 g=a\n finish").join("\n"),
    )
    .unwrap();
    let program = || Command::new(env!("CARGO_BIN_EXE_ordercheck"));
    let output = program().arg("plot").arg(&history).arg("--out").arg(&out).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "A14, as `check` says");
    let page = std::fs::read_to_string(&out).unwrap();
    assert!(page.contains("A14 silent drop") && !page.contains("{{"));
    for elsewhere in ["http:", "https:", "src=", "href=", "@import", "url("] {
        assert!(!page.contains(elsewhere), "{elsewhere}");
    }
    std::fs::write(&history, "{").unwrap();
    std::fs::remove_file(&out).unwrap();
    let output = program().arg("plot").arg(&history).arg("--out").arg(&out).output().unwrap();
    assert_eq!((output.status.code(), out.exists()), (Some(2), false), "no page without a verdict");
}
