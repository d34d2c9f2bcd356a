//! A process that already has a recorder. The recorder is global, so this test has its own binary.

use std::io::{self, Write};
use std::net::TcpStream;

use procession_admin::{Admin, install_recorder};
use procession_core::BoxError;
use procession_memory::MemoryLog;

#[test]
fn the_metrics_route_explains_that_another_recorder_is_installed() -> Result<(), BoxError> {
    metrics::set_global_recorder(metrics::NoopRecorder)?;
    assert!(install_recorder().is_err_and(|error| error.to_string().contains("`Admin::metrics`")));

    let consumer = MemoryLog::new(1).subscribe("billing").build()?;
    let server = Admin::new(consumer.handle()).serve("127.0.0.1:0")?;
    let mut stream = TcpStream::connect(server.address())?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
    let response = io::read_to_string(stream)?;
    assert!(response.starts_with("HTTP/1.1 501") && response.contains("`Admin::metrics`"));
    Ok(())
}
