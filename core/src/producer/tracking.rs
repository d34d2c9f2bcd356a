//! The metrics and the span of one record's send.

use super::error::SendError;
#[cfg(feature = "metrics")]
use super::metered::MeteredSend;
use crate::log::Receipt;

/// Empty without the features `metrics` and `opentelemetry`. Dropping it counts the send and closes the span.
#[derive(Default)]
pub(super) struct Tracking {
    #[cfg(feature = "metrics")]
    pub(super) metered: Option<MeteredSend>,
    #[cfg(feature = "opentelemetry")]
    pub(super) span: Option<Box<tracing::Span>>,
}

impl Tracking {
    #[inline]
    pub(super) fn finish(self, result: &Result<Receipt, SendError>) {
        #[cfg(feature = "metrics")]
        if let Some(metered) = self.metered {
            metered.finish(result.as_ref().err().map(SendError::kind));
        }
        #[cfg(feature = "opentelemetry")]
        if let (Some(span), Err(error)) = (self.span, result) {
            let kind = format!("{:?}", error.kind());
            crate::trace_context::set_error(&span, &kind, &error.to_string());
        }
        let _ = result;
    }
}
