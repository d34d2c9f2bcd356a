//! The items that only this workspace's crates use are behind the feature `_internal`.

/// Makes an item public and hidden under the feature `_internal` of the crate that has it, and private to that crate
/// otherwise. An item that its own crate does not use needs only `#[cfg(feature = "_internal")]`.
#[cfg_attr(feature = "_internal", macro_export, doc(hidden))]
macro_rules! internal {
    ($(#[$attribute:meta])* pub $($item:tt)*) => {
        #[cfg(feature = "_internal")]
        #[doc(hidden)]
        $(#[$attribute])*
        pub $($item)*

        #[cfg(not(feature = "_internal"))]
        $(#[$attribute])*
        pub(crate) $($item)*
    };
}

#[cfg(not(feature = "_internal"))]
pub(crate) use internal;
