//! Splits a byte stream into messages.

use std::fmt;

pub(crate) use super::field::Field as Message;

/// A decoded frame.
#[derive(Debug)]
pub(crate) struct Frame<M> {
    pub(crate) id: u64,
    pub(crate) message: M,
    /// Its length in the stream.
    pub(crate) bytes: usize,
}

/// Why a stream cannot be decoded any further.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BadFrame {
    TooLarge { bytes: usize, bytes_max: usize },
    Malformed,
}

impl fmt::Display for BadFrame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLarge { bytes, bytes_max } => {
                write!(f, "a frame has {bytes} bytes, but the limit is {bytes_max}")
            }
            Self::Malformed => f.write_str("a frame is malformed"),
        }
    }
}

/// Appends a frame to `out`.
pub(crate) fn encode(out: &mut Vec<u8>, id: u64, message: &impl Message) {
    let start = out.len();
    0_u32.put(out);
    id.put(out);
    message.put(out);
    // The receiver refuses the highest length as too large.
    let length = u32::try_from(out.len() - start - 4).unwrap_or(u32::MAX);
    out[start..start + 4].copy_from_slice(&length.to_le_bytes());
}

/// Decodes the first frame of `input`, or returns `None` if it is incomplete. A length above `bytes_max` is refused
/// before the rest of the frame arrives.
pub(crate) fn decode<M: Message>(
    mut input: &[u8],
    bytes_max: usize,
) -> Result<Option<Frame<M>>, BadFrame> {
    let Some(length) = u32::get(&mut input) else { return Ok(None) };
    let bytes = length as usize;
    if bytes > bytes_max {
        return Err(BadFrame::TooLarge { bytes, bytes_max });
    }
    let Some(mut body) = input.get(..bytes) else { return Ok(None) };
    match <(u64, M)>::get(&mut body) {
        Some((id, message)) if body.is_empty() => Ok(Some(Frame { id, message, bytes: bytes + 4 })),
        _ => Err(BadFrame::Malformed),
    }
}
