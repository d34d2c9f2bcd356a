//! Who can read the copies of a file log's records.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use futures::executor::block_on;
use procession::{Failure, FileLog, Record};

#[test]
fn the_park_log_and_a_backup_get_the_permissions_of_the_source() {
    let mode_of = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    // The modes of the source's folder and files, and that of the new files.
    for (folder_mode, file_mode, expected) in
        [(0o700, 0o644, 0o600), (0o755, 0o600, 0o600), (0o770, 0o660, 0o660), (0o755, 0o644, 0o644)]
    {
        let folder = tempfile::tempdir().unwrap();
        let log = FileLog::open(folder.path().join("orders")).open_blocking().unwrap();
        block_on(log.producer().send(Record::new("a", "secret"))).unwrap();
        fs::set_permissions(log.path(), Permissions::from_mode(folder_mode)).unwrap();
        fs::set_permissions(log.path().join("meta"), Permissions::from_mode(file_mode)).unwrap();
        let builder = block_on(log.subscribe_for_production("billing")).unwrap().until_end();
        let run = builder.run(|_| async { Err::<(), _>(Failure::permanent("rejected")) });
        assert_eq!(block_on(run).unwrap().records_parked, 1);
        block_on(log.backup(folder.path().join("backup"))).unwrap();
        for copy in ["billing-parked", "backup"].map(|name| folder.path().join(name)) {
            assert_eq!(mode_of(&copy), folder_mode, "{copy:?}");
            let files = fs::read_dir(copy).unwrap().map(|entry| entry.unwrap().path());
            let segments: Vec<_> =
                files.filter(|file| file.extension().is_some_and(|it| it == "seg")).collect();
            assert!(!segments.is_empty() && segments.iter().all(|file| mode_of(file) == expected));
        }
    }
}
