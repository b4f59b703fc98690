//! The launcher's other programs. This is not a unit test, because until its `exec` a child holds
//! the locks and sockets that other unit tests have dropped.

use std::path::Path;
use std::time::Duration;

#[path = "../../src/cli/harness/cluster/process.rs"]
#[expect(dead_code, reason = "the library uses the rest")]
mod launcher;

use launcher::Process;

#[tokio::test]
async fn a_foreign_program_stops_when_its_parent_is_gone() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let sleep = Process::spawn_foreign(Path::new("sleep"), &["60".to_owned()], log.path());
    let mut sleep = sleep.unwrap();
    assert_eq!(sleep.end_within(Duration::from_millis(100)).await, None);
    sleep.close_stdin();
    assert!(sleep.end_within(Duration::from_secs(20)).await.is_some());
}
