//! Registers a metric with the current recorder.

use std::sync::Arc;

use metrics::{
    Counter, Gauge, Histogram, Key, Label, Level, Metadata, SharedString, Unit, with_recorder,
};

static METADATA: Metadata<'static> = Metadata::new("procession", Level::INFO, None);

/// Whether a recorder is installed. It costs a few nanoseconds.
///
/// The `metrics` crate has no such query. Its fallback recorder is a static of size zero, whereas a global recorder
/// of size zero is boxed, which gives it its alignment as its address. A thread-local one of size zero is not found.
#[inline]
pub(crate) fn has_recorder() -> bool {
    with_recorder(|recorder| {
        size_of_val(recorder) > 0 || std::ptr::from_ref(recorder).addr() == align_of_val(recorder)
    })
}

/// The name and the description of a metric.
#[derive(Debug)]
pub(crate) struct Metric {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) unit: Unit,
    pub(super) description: &'static str,
}

#[derive(Debug)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// The labels of a series. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Labels(Arc<[Label]>);

impl Metric {
    pub(crate) fn describe(&self) {
        let (name, unit, text) = (self.name.into(), Some(self.unit), self.description.into());
        with_recorder(|recorder| match self.kind {
            Kind::Counter => recorder.describe_counter(name, unit, text),
            Kind::Gauge => recorder.describe_gauge(name, unit, text),
            Kind::Histogram => recorder.describe_histogram(name, unit, text),
        });
    }

    pub(crate) fn counter(&self, labels: &Labels) -> Counter {
        with_recorder(|recorder| recorder.register_counter(&self.key(labels), &METADATA))
    }

    pub(crate) fn gauge(&self, labels: &Labels) -> Gauge {
        with_recorder(|recorder| recorder.register_gauge(&self.key(labels), &METADATA))
    }

    pub(crate) fn histogram(&self, labels: &Labels) -> Histogram {
        with_recorder(|recorder| recorder.register_histogram(&self.key(labels), &METADATA))
    }

    fn key(&self, labels: &Labels) -> Key {
        Key::from_shared_labels(self.name, Arc::clone(&labels.0))
    }
}

impl Labels {
    /// These labels and one more.
    pub(crate) fn with(&self, name: &'static str, value: impl Into<SharedString>) -> Self {
        Self(self.0.iter().cloned().chain([Label::new(name, value)]).collect())
    }

    /// Adds the attributes that OpenTelemetry's messaging metrics require.
    pub(crate) fn operation(&self, name: &'static str, kind: &'static str) -> Self {
        self.with("messaging.system", "procession")
            .with("messaging.operation.name", name)
            .with("messaging.operation.type", kind)
    }
}

#[cfg(test)]
mod tests {
    use metrics::{KeyName, Recorder, with_local_recorder};

    use super::*;

    struct Discards<T>(T);

    impl<T> Recorder for Discards<T> {
        fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
            Counter::noop()
        }
        fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
            Gauge::noop()
        }
        fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
            Histogram::noop()
        }
    }

    #[test]
    fn a_recorder_is_detected_even_if_it_is_boxed_and_has_no_fields() {
        assert!(!has_recorder());
        assert!(with_local_recorder(&Discards(1_u8), has_recorder));
        // As `set_global_recorder` stores it.
        assert!(with_local_recorder(Box::leak(Box::new(Discards(()))), has_recorder));
    }
}
