//! Messages to the workers, and the mailboxes that carry them.

pub(crate) mod links;
pub(crate) mod mailbox;
pub(crate) mod maintenance;
pub(crate) mod progress;
pub(crate) mod read;
