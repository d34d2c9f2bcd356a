//! Names in a log's folder that do not depend on its content.

pub(crate) const LOCK: &str = "lock";
pub(crate) const QUARANTINE: &str = "quarantine";

/// Whether a file system, an operating system or a tool puts this entry into otherwise empty
/// folders.
pub(crate) fn is_system_entry(name: &str) -> bool {
    const NAMES: [&str; 13] = [
        "lost+found",
        "aquota.user",
        "aquota.group",
        "System Volume Information",
        "$RECYCLE.BIN",
        "Thumbs.db",
        "desktop.ini",
        "Icon\r",
        "@eaDir",
        "#recycle",
        "#snapshot",
        "~snapshot",
        "CACHEDIR.TAG",
    ];
    name.starts_with('.') || NAMES.iter().any(|known| known.eq_ignore_ascii_case(name))
}
