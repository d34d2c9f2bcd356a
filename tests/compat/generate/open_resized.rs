//! Run against version 0.1.0: checks that it refuses a copy of a resized log, and changes no data.

use std::collections::BTreeMap;
use std::{env, fs};

use procession_core::ErrorKind;
use procession_file::FileLog;

fn main() {
    let path = env::args().nth(1).expect("the folder of a resized log");
    // Every open for writing puts its process id into `lock`.
    let files = || -> BTreeMap<_, _> {
        let entries = fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path());
        entries.filter(|it| !it.ends_with("lock")).map(|it| (it.clone(), fs::read(it).unwrap())).collect()
    };
    let before = files();
    for error in [
        FileLog::open(&path).open_blocking().unwrap_err(),
        FileLog::open(&path).partitions(4).skip_corruption(true).open_blocking().unwrap_err(),
        FileLog::open(&path).read_only().open_blocking().unwrap_err(),
    ] {
        println!("{error}");
        assert_eq!(error.kind(), ErrorKind::Version);
    }
    assert!(files() == before);
}
