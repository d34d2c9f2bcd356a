//! Goal: a process may end whenever it likes. Method: one that leaves a client behind looks, as the last
//! thing it does, whether what the threads of that client need is still there.
#![expect(unsafe_code, reason = "the end of a process belongs to C")]

use std::ffi::c_int;
use std::process::Command;
use std::time::Duration;

use procession_kafka::KafkaLog;

const CHILD: &str = "PROCESSION_TEST_EXIT";

unsafe extern "C" {
    fn atexit(hook: extern "C" fn()) -> c_int;
    fn _exit(code: c_int) -> !;
}

/// Registered before OpenSSL could register anything, so it runs behind that.
extern "C" fn at_the_very_end() {
    let mut byte = 0;
    // SAFETY: there is room for one byte; and `_exit` is for those who are in the middle of an exit.
    unsafe { _exit(if openssl_sys::RAND_bytes(&mut byte, 1) == 1 { 0 } else { 1 }) }
}

#[test]
fn a_process_that_leaves_clients_behind_ends_without_a_crash() {
    if std::env::var_os(CHILD).is_some() {
        // SAFETY: the hook is a function of this program, and does not unwind.
        assert_eq!(unsafe { atexit(at_the_very_end) }, 0);
        // Nobody is there, which does not matter: a client was made.
        let log = KafkaLog::connect("127.0.0.1:1", "none").connect_within(Duration::from_millis(1));
        log.connect_blocking().unwrap_err();
        std::process::exit(2);
    }
    let name = "exit::a_process_that_leaves_clients_behind_ends_without_a_crash";
    let mut child = Command::new(std::env::current_exe().unwrap());
    let ended = child.args(["--exact", name, "--nocapture"]).env(CHILD, "1").output().unwrap();
    assert!(ended.status.success(), "{ended:?}");
}
