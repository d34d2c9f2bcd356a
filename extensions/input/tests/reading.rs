//! Files as people save them give the clean file's rows, or an error with the line and the cause.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

use std::io::{self, Read};
use std::num::NonZeroU64;

use procession_input::{Error, ErrorKind, Format, Options, Reader};

const CLEAN: &str = "id,item,note\n7,Käse,\"one\ntwo\"\n8,日本,\n";
const ROWS: [&str; 2] =
    [r#"7 {"id":"7","item":"Käse","note":"one\ntwo"}"#, r#"8 {"id":"8","item":"日本","note":""}"#];

/// Returns one byte at a time, so that every character and line end is split across reads.
struct Trickle<'a>(&'a [u8]);

impl Read for Trickle<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&mut self.0).take(1).read(buffer)
    }
}

fn read_with(input: impl Read, key: &str, options: Options) -> Result<Vec<String>, Error> {
    let rows = Reader::new(input, &[key], options)?;
    rows.map(|row| row.map(|row| format!("{} {}", row.field(0), row.clone().into_json()))).collect()
}

fn read(input: impl AsRef<[u8]>) -> Result<Vec<String>, Error> {
    let whole = read_with(input.as_ref(), "id", Options::default());
    assert_eq!(read_with(Trickle(input.as_ref()), "id", Options::default()), whole);
    whole
}

#[test]
fn common_variants_give_the_rows_of_the_clean_file() {
    let variants = [
        CLEAN.to_owned(),
        CLEAN.replace(',', ";"),
        CLEAN.replace(',', "\t"),
        CLEAN.replace(',', "|"),
        CLEAN.replace(',', " , "),
        CLEAN.replace('\n', "\r\n").replace("one\r", "one"),
        CLEAN.replace('\n', "\r").replace("one\r", "one\n"),
        CLEAN.trim_end().to_owned(),
        CLEAN.replace("id,item,note", "ID,ITEM,NOTE"),
        CLEAN.replace("id,item,note", "\"id\" ,\"item \",note,,"),
        CLEAN.replace("\n8", "\n\n  \n,,\n,\n8"),
        CLEAN.replace("\n8", "\n\u{feff}id,item,note\n8"),
        CLEAN.replace("\"\n8,日本,", "\",\n8,日本,,"),
        format!("\u{feff}{CLEAN}\u{1a}"),
        format!("\"Orders, \"May\n,,\nExported by,Ann,\n{CLEAN}"),
        format!("{CLEAN}\0\0\0"),
        format!("{}\0\0\0", CLEAN.trim_end()),
        CLEAN.replace("note\n", "note\n---+---+---\n"),
        format!("sep=;\n{}", CLEAN.replace(',', ";")),
        format!("Id\n{}", CLEAN.replace(',', ";")),
    ];
    for text in variants {
        assert_eq!(read(&text).unwrap(), ROWS, "{text:?}");
    }
}

#[test]
fn utf_16_needs_its_mark_and_other_encodings_are_named() {
    let utf16 = |text: &str, bytes_of: fn(u16) -> [u8; 2]| -> Vec<u8> {
        text.encode_utf16().flat_map(bytes_of).collect()
    };
    let orders = [("utf-16le", u16::to_le_bytes as fn(_) -> _), ("utf-16be", u16::to_be_bytes)];
    for (label, bytes_of) in orders {
        assert_eq!(read(utf16(&format!("\u{feff}{CLEAN}"), bytes_of)).unwrap(), ROWS);
        let options = Options::default().encoding(label).unwrap();
        assert_eq!(read_with(&utf16(CLEAN, bytes_of)[..], "id", options).unwrap(), ROWS);
        for text in [CLEAN, "\r\nid\r\n1", "{\"id\":1}", "номер,id\n", "注文,id\n", "上海,id\n"]
        {
            let error = read(utf16(text, bytes_of)).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Encoding, "{label} {text:?}: {error}");
        }
    }
    let latin = b"id\nBrot\nK\xe4se\n";
    let error = read(latin).unwrap_err();
    assert_eq!((error.kind(), error.line()), (ErrorKind::Encoding, 3));
    let options = Options::default().encoding("windows-1252").unwrap();
    assert_eq!(read_with(&latin[..], "id", options).unwrap()[1], r#"Käse {"id":"Käse"}"#);
    assert!(Options::default().encoding("klingon").is_none());
}

#[test]
fn values_and_exact_names_are_kept() {
    let rows = read("id;Price, net\n007;1,50\n\" a \";\"x;\"\"y\"\"\"\n5\" pipe;\0\n").unwrap();
    let expected = [
        r#"007 {"id":"007","Price, net":"1,50"}"#,
        r#" a  {"id":" a ","Price, net":"x;\"y\""}"#,
        r#"5" pipe {"id":"5\" pipe","Price, net":"\u0000"}"#,
    ];
    assert_eq!(rows, expected);
    assert_eq!(
        read(",id\n0,a\n,b\n").unwrap(),
        [r#"a {"column 1":"0","id":"a"}"#, r#"b {"id":"b"}"#]
    );
    assert_eq!(read("ID,id\n1,2\n").unwrap(), [r#"2 {"ID":"1","id":"2"}"#]);
    assert_eq!(read("id,\"a\nb\"\n1,2\n").unwrap(), [r#"1 {"id":"1","a\nb":"2"}"#]);
}

#[test]
fn an_export_of_a_database_is_unchanged() {
    let rows = read("ID,firstName,note\n 7 , Ann\t,\"a\r\nb\r\rc\n\r\n\"\n8, ,\n").unwrap();
    let expected = [
        r#"7 {"ID":" 7 ","firstName":" Ann\t","note":"a\r\nb\r\rc\n\r\n"}"#,
        r#"8 {"ID":"8","firstName":" ","note":""}"#,
    ];
    assert_eq!(rows, expected);
}

#[test]
fn a_line_of_json_is_unchanged_and_its_numbers_are_exact() {
    let text =
        "\u{feff}\r\n{\"b\": 1.10, \"id\": 12345678901234567890123}\r\n \n{\"ID\":\"\\u00e4\"}";
    let expected = [
        r#"12345678901234567890123 {"b": 1.10, "id": 12345678901234567890123}"#,
        r#"ä {"ID":"\u00e4"}"#,
    ];
    assert_eq!(read(text).unwrap(), expected);
}

#[test]
fn the_format_is_reported() {
    let format =
        |text: &str| Reader::new(text.as_bytes(), &["id"], Options::default()).unwrap().format();
    assert_eq!(format(" \n"), Format::Empty);
    assert_eq!(format("Title\n\nid,a\n"), Format::Csv { header_line: 3 });
    assert_eq!(format("{}"), Format::JsonLines);
}

#[test]
fn an_error_names_the_line_and_the_cause() {
    let cases: [(&[u8], &str); 28] = [
        (b"id,a,b\n1,x,y\n\nB,ID,a\n", "line 4: \"B,ID,a\" is another header"),
        (b"id,a,b\n1,x,y\nid,a,c\n", "line 3: \"id,a,c\" is another header"),
        (b"id,ascending\nid,a\n1,x\n", "line 2: both \"id,a\" and line 1 could be the header"),
        (b"Key,id\nYear,2024\nid,a\n", "line 3: both \"id,a\" and line 1"),
        (
            b"BZh91AY&SY\xc1",
            "line 1: the text is not valid UTF-8; if it is a spreadsheet or is compressed",
        ),
        (b"\xd0\xcf\x11\xe0", "line 1: the text is not valid UTF-8; if it is a spreadsheet"),
        (
            b"\x1f\x8b\x08\0",
            "line 1: the input is binary data, such as a spreadsheet or a compressed file",
        ),
        (b"\xff\xfe\0\0i\0\0\0d\0\0\0", "line 1: the input is binary data"),
        (b"SQLite format 3\0\x10\0\x01", "line 1: the input is binary data"),
        (b"PAR1\x15\x04\x15\xa0", "line 1: the input is binary data"),
        (b"PAR1,PAR2\n", "line 1: no column"),
        (b"\x7fELF\x02\x01\xff", "line 1: the input is binary data"),
        (b"Title\nname,age\nAnn,7\n", "line 2: no column \"id\" in \"name,age\""),
        (b"id,a,a\n", "line 1: two columns are named \"a\""),
        (b"id,a\r1,\"x\ry\"\r\r2\r", "line 5: 1 field in \"2\", but the header on line 1 has 2"),
        (b"id,a\n1,x,y\n", "line 2: 3 fields"),
        (b"id,a,b\n1,x,\n2,Lee, Ann,\n", "line 3: 4 fields"),
        (b"id,a\n1,\"x\n2,y\n", "line 2: a quote is never closed"),
        (b"id,a\n1,\"x\n2,\"y\"\n", "line 2: text follows a closing quote"),
        (b"id,a\n1,\xc3", "line 2: the text is not valid UTF-8"),
        (b"PK\x03\x04\x14\0\x06", "line 1: the input is binary data, such as a spreadsheet"),
        (b"\n[{\"id\":1}]", "line 2: the input is a JSON array"),
        (b"{\n\"id\":1\n}", "line 1: invalid JSON"),
        (b"{\"id\":1}\n{\"id\":2},\n", "line 2: invalid JSON: trailing characters at column 9"),
        (b"{\"id\":1}\n7\n", "line 2: invalid JSON"),
        (b"{\"id\":1}\n\n{\"a\":1}", "line 3: no field \"id\" in \"a\""),
        (b"{\"id\": null}", "line 1: field \"id\" is null"),
        (b"{\"id\":[1]}", "line 1: field \"id\" is an array"),
    ];
    for (input, expected) in cases {
        let error = read(input).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn the_header_line_can_be_given() {
    let read_at = |text: &str, line| {
        let options = Options::default().header_line(NonZeroU64::new(line).unwrap());
        read_with(text.as_bytes(), "id", options)
    };
    assert_eq!(read_at(&format!("{{Sorted}},id\n\n{CLEAN}"), 3).unwrap(), ROWS);
    assert_eq!(read_at("id,name\nid,Indonesian\n", 1).unwrap().len(), 1);
    for line in [2, 9] {
        assert_eq!(read_at("id\n\nid\n", line).unwrap_err().line(), line);
    }
}

#[test]
fn a_dotted_name_is_a_nested_field_unless_a_field_has_that_name() {
    let key = |text: &str| {
        let mut rows = Reader::new(text.as_bytes(), &["a.b.c"], Options::default()).unwrap();
        rows.next().unwrap().map(|row| row.field(0).to_owned()).map_err(|error| error.kind())
    };
    assert_eq!(key(r#"{"A":{"b":{"c":1}}}"#).unwrap(), "1");
    assert_eq!(key(r#"{"a":7,"a.b":{"c":"x"}}"#).unwrap(), "x");
    assert_eq!(key(r#"{"a":{"b":{"c":1}},"a.b.c":2}"#).unwrap(), "2");
    assert_eq!(key(r#"{"a":{"b":[1]}}"#), Err(ErrorKind::MissingField));
}

#[test]
fn doubtful_input_is_noted_a_few_times_and_other_input_is_not() {
    let notes = |text: &str| {
        let mut reader = Reader::new(text.as_bytes(), &["id"], Options::default()).unwrap();
        reader.by_ref().for_each(|row| drop(row.unwrap()));
        reader.take_notes()
    };
    let cases = [
        ("id,a,b\n1,x,y\n2,\",y\n3,\",z\n", "line 3: a quote joins"),
        ("id\nx\n\"\n\"\ny\n", "line 3: a quote joins"),
        ("a;id\nx;1\nGrand Total:;1\n", "line 3: \"Grand Total:;1\" looks like a total"),
        ("id,a\n1,x\nid,b\n", "line 3: \"id,b\" looks like a header"),
        ("id,role\nann,admin\nbob,id\n", "line 3: \"bob,id\" looks like a header"),
        ("id,2023,2024\na,1,2\n2025,2026,id\n", "line 3: \"2025,2026,id\" looks like a header"),
        ("id,a\n# checked, 3 May\n1,x\n", "line 2: \"# checked, 3 May\" looks like a comment"),
        (
            "a;id\nx;1\n  // checked; 3 May\n",
            "line 3: \"  // checked; 3 May\" looks like a comment",
        ),
        ("id\n1\n#2\n", "line 3: \"#2\" looks like a comment"),
        ("id\ta\n-- checked\tMay\n", "line 2: \"-- checked\\tMay\" looks like a comment"),
        ("id,a\n/* checked, May */\n", "line 2: \"/* checked, May */\" looks like a comment"),
        ("id,a\n; checked, May\n", "line 2: \"; checked, May\" looks like a comment"),
        (
            "id,a\n\"# checked, 3 May\",\n",
            "line 2: \"\\\"# checked, 3 May\\\",\" looks like a comment",
        ),
        ("id,a\n-,-\n", "line 2: \"-,-\" has only placeholders"),
        ("id,a\n===,===\n", "line 2: skipping"),
        ("id,a\n1\0\0,x\n", "line 2: found NUL"),
        ("id,a\n1.23457E+11,x\n", "line 2: the number"),
        ("{\"id\":1E3}", "line 1: the number \"1E3\""),
    ];
    for (text, expected) in cases {
        let notes = notes(text);
        assert!(notes.len() == 1 && notes[0].starts_with(expected), "{text:?}: {notes:?}");
    }
    for text in [CLEAN, "id,a\nid,7\n1.5,total\n", "{\"id\":true}\n{\"id\":-7}\n{\"id\":\"1.0\"}"] {
        assert_eq!(notes(text), [""; 0], "{text:?}");
    }
    assert_eq!(notes("id,a\n1,# 2\n-1,x\n/home,x\n--all,x\n"), [""; 0]);
    let many = notes(&"{\"id\":1.0}\n".repeat(50));
    assert!(many.len() == 10 && many[9].ends_with("not reported)"), "{many:?}");
}

#[test]
fn an_endless_line_or_quote_is_refused() {
    let endless = b"id\n1\n".chain(io::repeat(b'x'));
    let error = read_with(endless, "id", Options::default()).unwrap_err();
    assert_eq!((error.kind(), error.line()), (ErrorKind::TooLarge, 3));
    let open = format!("id\n\"{}", format!("{}\n", "x".repeat(1 << 20)).repeat(17));
    let error = read_with(open.as_bytes(), "id", Options::default()).unwrap_err();
    assert_eq!((error.kind(), error.line()), (ErrorKind::TooLarge, 2));
}

#[test]
fn every_short_input_ends_without_a_panic() {
    let pieces = ["\"", ",", "\n", " ", "\u{feff}", "é"];
    for number in 0..pieces.len().pow(4) {
        let piece = |place| pieces[number / pieces.len().pow(place) % pieces.len()];
        let text = format!("id,a\n{}", (0..4).map(piece).collect::<String>());
        let _ = read_with(text.as_bytes(), "id", Options::default());
    }
}
