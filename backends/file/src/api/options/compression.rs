//! The compression setting.

use crate::format::codec::Codec;

/// The compression of new batches. Existing batches are readable under any setting, provided the
/// build has the feature for their codec.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// LZ4; requires the `lz4` feature. It is fast, and shrinks JSON to about a third. A batch that
    /// does not shrink is stored uncompressed. A log with LZ4 batches opens only in builds with the
    /// feature.
    #[cfg(feature = "lz4")]
    Lz4,
}

impl Compression {
    pub(crate) const fn codec(self) -> Codec {
        match self {
            Self::None => Codec::Plain,
            #[cfg(feature = "lz4")]
            Self::Lz4 => Codec::Lz4,
        }
    }
}
