#[path = "../../runtime_tests.rs"]
mod shared;

use super::Smol;

const fn runtime() -> Smol {
    Smol::new()
}
