//! An application whose recorder is of another version of `metrics`, so that this version has none. The recorder and
//! the subscriber are global, so this test has its own binary.

use std::io::{self, Write};
use std::net::TcpStream;
use std::{fs, thread};

use procession_admin::{Admin, AdminServer, install_recorder, render_metrics};
use procession_core::{BoxError, Handle};
use procession_memory::MemoryLog;
use procession_testkit::wait_until;

const CAUSE: &str = "`metrics` 0.25";

#[test]
fn missing_series_are_explained_once_and_the_remedy_serves_both_recorders() -> Result<(), BoxError>
{
    let log = tempfile::NamedTempFile::new()?;
    tracing_subscriber::fmt().with_writer(log.reopen()?).init();
    let warnings = || fs::read_to_string(&log).map(|text| text.matches(CAUSE).count());
    let serve = |handle: &Handle, render: fn() -> String| {
        Admin::new(handle.clone()).metrics(render).serve("127.0.0.1:0")
    };

    let handle = start();
    let empty = serve(&handle, String::new)?;
    for _ in 0..2 {
        let text = scrape(&empty)?;
        assert!(text.starts_with("# ") && text.contains(CAUSE), "{text}");
        assert_eq!(warnings()?, 1);
    }
    assert_eq!(scrape(&serve(&handle, || "up 1\n".into())?)?, "up 1\n");
    assert_eq!(warnings()?, 2);

    install_recorder()?;
    let text = scrape(&serve(&start(), || "up 1\n".to_owned() + &render_metrics())?)?;
    assert!(text.starts_with("up 1\n") && text.contains("\nprocession_"), "{text}");
    assert_eq!(warnings()?, 2);
    Ok(())
}

/// Runs a consumer until the process ends.
fn start() -> Handle {
    let consumer = MemoryLog::new(1).subscribe("billing").build().expect("valid settings");
    let handle = consumer.handle();
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    thread::spawn(move || runtime.block_on(consumer.run(|_| async { Ok::<_, BoxError>(()) })));
    wait_until(|| handle.health().ready);
    handle
}

fn scrape(server: &AdminServer) -> Result<String, BoxError> {
    let mut stream = TcpStream::connect(server.address())?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    let response = io::read_to_string(stream)?;
    Ok(response.split_once("\r\n\r\n").ok_or("no body")?.1.to_owned())
}
