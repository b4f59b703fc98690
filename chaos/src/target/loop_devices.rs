//! For tests: whether this machine has loop devices for them.

use std::io::Write as _;
use std::process::Command;

/// If it cannot, this says so even while the test's output is captured.
pub fn can_test_power_cuts() -> bool {
    let probe = r#"test -w "$(losetup --find)""#;
    let output = Command::new("unshare").args(["--mount", "sh", "-c", probe]).output();
    let can = output.is_ok_and(|output| output.status.success());
    if !can {
        let _ =
            writeln!(std::io::stderr(), "NOT TESTED: power cuts (they need root and loop devices)");
    }
    can
}
