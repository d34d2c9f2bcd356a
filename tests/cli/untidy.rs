//! `send` with input that could be misread.

use crate::support::{Ended, Folder};

fn send(input: impl AsRef<[u8]>, options: &str) -> (Ended, Vec<String>) {
    let folder = Folder::new();
    folder.send("log", &[]);
    folder.write("in", input);
    let ended = folder.run(&format!("send log --file in {options}"));
    (ended, folder.run("cat log --json").column("key"))
}

#[track_caller]
fn assert_refused(input: impl AsRef<[u8]>, parts: &[&str]) {
    let (ended, keys) = send(input, "--key id");
    ended.fails(parts);
    assert!(keys.is_empty() && !ended.err.contains("--encoding"), "{keys:?}: {ended:?}");
}

#[track_caller]
fn assert_noted(input: &str, note: &str, expected: &[&str]) {
    let (ended, keys) = send(input, "--key id");
    assert_eq!(keys, expected, "{ended:?}");
    assert!(ended.code == Some(0) && ended.err.matches(note).count() == 1, "{ended:?}");
}

#[test]
fn joined_exports_with_other_headers_are_refused() {
    assert_refused("id,v\na,1\nv,id\n2,b\n", &["line 3", "another header"]);
}

#[test]
fn a_title_that_names_the_key_needs_the_header_line() {
    let input = "Sorted by,id\nid,v\na,1\n";
    assert_refused(input, &["line 2", "line 1", "--header-line"]);
    assert_eq!(send(input, "--key id --header-line 2").1, ["a"]);
}

#[test]
fn ditto_marks_that_join_rows_are_noted() {
    assert_noted("id,city\na,Oslo\nb,\"\nc,\"\n", "line 3: a quote joins", &["a", "b"]);
}

#[test]
fn rows_that_are_not_data_are_skipped_or_noted() {
    assert_noted("id,v\na,1\nTotal,1\n", "line 3", &["a", "Total"]);
    assert_noted("id,v\n# checked, 3 May\na,1\n", "looks like a comment", &["# checked", "a"]);
    assert_noted("id,v\n--,-\na,1\n", "line 2", &["a"]);
    assert_noted("id\na\nid\nb\n", "line 3", &["a", "id", "b"]);
    assert_noted("id\na\n\0\0\0\0", "line 3", &["a"]);
}

#[test]
fn a_number_with_several_spellings_is_noted() {
    let input = "{\"id\":1000}\n{\"id\":1000.0}\n{\"id\":1e3}\n";
    assert_noted(input, "line 2", &["1000", "1000.0", "1e3"]);
}

#[test]
fn the_key_can_be_a_nested_field() {
    assert_eq!(send("{\"order\":{\"id\":7}}", "--key order.id").1, ["7"]);
}

#[test]
fn binary_formats_are_refused() {
    for input in [&b"BZh91AY&SY\xc1\xc0\x80\xe2"[..], b"PAR1\x15\x04\x15\xa0\xff"] {
        // They cannot be told from text in another encoding, so the error names both causes.
        let (ended, keys) = send(input, "--key id");
        ended.fails(&["compressed", "--encoding", "Sent 0"]);
        assert!(keys.is_empty(), "{keys:?}");
        let (ended, keys) = send(input, "--key id --encoding windows-1252");
        assert!(ended.code == Some(1) && keys.is_empty(), "{keys:?}: {ended:?}");
    }
}

#[test]
fn a_row_of_millions_of_fields_is_refused_before_it_is_split() {
    assert_refused(format!("id,v\na,1\n{}\n", ",".repeat(2_000_000)), &["line 3", "fields"]);
}

#[test]
fn utf16_needs_a_mark_or_its_name_and_a_drawn_table_is_named() {
    let folder = Folder::new();
    let orders = [("utf-16le", u16::to_le_bytes as fn(_) -> _), ("utf-16be", u16::to_be_bytes)];
    for name in ["ORDER", "Sku", "PAR", "номер", "注文", "Größe", "上海"] {
        for (label, unit) in orders {
            let bytes = |mark: &str| {
                Vec::from_iter(format!("{mark}{name},k\r\né,1\r\n").encode_utf16().flat_map(unit))
            };
            let send = format!("send log --key {name}");
            assert!(folder.pipe(bytes("\u{feff}"), &send).ok().contains("1 record"));
            folder.pipe(bytes(""), &send).fails(&["--encoding"]);
            let named = folder.pipe(bytes(""), &format!("{send} --encoding {label}"));
            assert!(named.ok().contains("1 record"));
        }
    }
    for table in [" k | n\n---+---\n a | 1\n(1 row)\n", " k\n---\n a\n b\n(2 rows)\n"] {
        folder.write("table", table);
        folder.run("send log --key k --file table").fails(&["psql --csv", "Sent 0"]);
    }
}
