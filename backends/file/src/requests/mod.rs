//! Messages to the workers, and the mailboxes that carry them.

pub(crate) mod read;
