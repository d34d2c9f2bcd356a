//! Fuzzes the reader with CSV and JSON Lines.

use std::collections::BTreeMap;
use std::io::{self, Read};

use procession_fuzz::Fuzzer;
use serde_json::value::RawValue;

use crate::error::Error;
use crate::reader::{Format, Options, Reader};

/// Returns one byte per read, as a pipe may.
struct Bytewise<'a>(&'a [u8]);

impl Read for Bytewise<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&mut self.0).take(1).read(buffer)
    }
}

/// The line, key and JSON of each row.
type Rows = Vec<(u64, String, String)>;

fn read(input: impl Read) -> Result<(Format, Rows), Error> {
    let reader = Reader::new(input, &["id"], Options::default())?;
    let format = reader.format();
    let rows =
        reader.map(|row| row.map(|row| (row.line(), row.field(0).to_owned(), row.into_json())));
    Ok((format, rows.collect::<Result<_, _>>()?))
}

fn check(input: &[u8]) -> bool {
    let result = read(input);
    assert_eq!(result, read(Bytewise(input)));
    let lines = 1 + input.iter().filter(|byte| matches!(byte, b'\n' | b'\r')).count() as u64;
    let (format, rows) = match result {
        Ok(read) => read,
        Err(error) => {
            assert!((1..=lines).contains(&error.line()), "{error}");
            assert!(!error.to_string().contains(char::is_control), "{error:?}");
            return false;
        }
    };
    assert!(rows.is_sorted_by(|a, b| a.0 < b.0) && rows.iter().all(|row| row.0 <= lines));
    for (_, key, json) in rows {
        let object: BTreeMap<String, &RawValue> = serde_json::from_str(&json).unwrap();
        if format != Format::JsonLines {
            assert!(!key.contains('\n') || input.contains(&b'"'), "lines were joined: {json}");
            let length = serde_json::to_string(&object).unwrap().len();
            assert_eq!(length, json.len(), "two values have the same name in {json}");
        }
        let (format, rows) = read(json.as_bytes()).unwrap();
        let rows = Vec::from_iter(rows.iter().map(|(line, key, json)| (*line, key.trim(), json)));
        assert_eq!((format, rows), (Format::JsonLines, vec![(1, key.trim(), &json)]));
    }
    true
}

fn fuzzer(texts: &[&str]) -> Fuzzer {
    let marked = format!("\u{feff}{}", texts[0]);
    let utf16 = |encode: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(encode).collect();
    let utf8 = texts.iter().map(|text| text.as_bytes().to_vec());
    // A reader has two buffers of 64 KiB.
    Fuzzer::new(utf8.chain([utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]))
        .memory(256 << 10, 64)
}

#[test]
fn fuzz_csv() {
    let valid = [
        "id,state\n17,paid\n18,\"a \"\"b\"\",\nc\"\n",
        "\u{feff}Orders\r\n\r\nID;Größe\r\n17; \"2;5\" \r\n;\r\n\u{feff}ID;Größe\r\n18;3\r\n\u{1a}",
        "id\t\tcolumn 3\r17\tx\ty\r",
        "\u{feff}id\n\u{feff}17\n\"18\"\n",
    ];
    fuzzer(&valid).cases(200).run(check);
}

#[test]
fn fuzz_json_lines() {
    let valid = [
        "{\"id\":17,\"items\":[{\"n\":1.5e3},null]}\n{\"ID\":\"größe \\u00e9\\n\"}\n",
        "\u{feff} {\"id\":true,\"note\":\"\\ud83d\\ude00\"}\r\n\r\n{\"id\":\"\"}",
    ];
    fuzzer(&valid).cases(500).run(check);
}

#[test]
fn a_column_cannot_have_the_name_of_an_unnamed_one() {
    let error = read(&b"id,,column 2\n17,x,y\n"[..]).unwrap_err();
    assert!(error.to_string().contains("two columns are named \"column 2\""), "{error}");
}

#[test]
fn repeated_byte_order_marks_do_not_join_lines() {
    for text in ["id\n\u{feff}\u{feff}\n17\n", "id\n\u{feff}\u{feff}\"17\"\n"] {
        let (_, rows) = read(text.as_bytes()).unwrap();
        assert_eq!(rows.iter().map(|(_, key, _)| key).collect::<Vec<_>>(), ["17"]);
    }
    assert_eq!(read("id\n \u{feff}\n17\n".as_bytes()).unwrap().1.len(), 2);
}
