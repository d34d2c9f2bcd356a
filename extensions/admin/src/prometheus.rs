//! The default recorder and the `/metrics` route.

use std::sync::{Arc, LazyLock, Once};
use std::thread;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use procession_core::{Error, ErrorKind};

use crate::consumers::Consumers;
use crate::refusal::Refusal;

pub(crate) type Render = Arc<dyn Fn() -> String + Send + Sync>;

/// In seconds. Without buckets the exporter renders summaries, which cannot be aggregated.
const BUCKETS: [f64; 24] = [
    0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5,
    1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 120.0, 300.0, 600.0, 1800.0, 3600.0,
];
/// The recorder keeps every histogram sample until the next upkeep or scrape.
const UPKEEP_EVERY: Duration = Duration::from_secs(1);
const OTHER_RECORDER: &str = "the process already has another `metrics` recorder; use its exporter, \
                              or pass its render function to `Admin::metrics`";
const NO_SERIES: &str = "the function of `Admin::metrics` renders no series of procession, which \
                         reports only to a recorder of `metrics` 0.25; if the application's is of \
                         another version, call `install_recorder`, and append `render_metrics()` \
                         to that function's output";

static RECORDER: LazyLock<Result<PrometheusHandle, String>> = LazyLock::new(install);

/// Installs a Prometheus recorder as the global recorder of the `metrics` crate. Further calls do nothing.
///
/// [`Admin`](crate::Admin) calls this unless it has a [render function](crate::Admin::metrics). Call it
/// yourself before you open logs and build producers and consumers, so that their metrics are recorded from
/// the start.
///
/// Metric names get no unit suffix, and every histogram has buckets from 50 µs to 1 h. A thread moves the
/// samples into the buckets once a second, so memory stays bounded without scrapes.
///
/// # Errors
/// [`Config`](ErrorKind::Config) if the process has another recorder, or the thread cannot be started.
pub fn install_recorder() -> Result<(), Error> {
    RECORDER.as_ref().map(drop).map_err(|cause| {
        Error::new(ErrorKind::Config, "install the Prometheus recorder").with_hint(cause.as_str())
    })
}

/// Renders the series of the recorder of [`install_recorder`] in Prometheus's text format, and installs it if needed.
/// The text is empty if that fails.
///
/// Each version of the `metrics` crate has its own global recorder, and procession reports to that of 0.25. If your
/// application uses another version, serve both:
///
/// ```
/// # fn f(admin: procession_admin::Admin, render_own: fn() -> String) {
/// let admin = admin.metrics(move || render_own() + &procession_admin::render_metrics());
/// # }
/// ```
pub fn render_metrics() -> String {
    RECORDER.as_ref().map(PrometheusHandle::render).unwrap_or_default()
}

fn install() -> Result<PrometheusHandle, String> {
    let builder = PrometheusBuilder::new().set_buckets(&BUCKETS).expect("there are buckets");
    let handle = builder.install_recorder().map_err(|_| OTHER_RECORDER)?;
    let recorder = handle.clone();
    let upkeep = move || {
        loop {
            thread::sleep(UPKEEP_EVERY);
            recorder.run_upkeep();
        }
    };
    let started = thread::Builder::new().name("procession-metrics".into()).spawn(upkeep);
    started.map(|_| handle).map_err(|cause| format!("cannot start a thread: {cause}"))
}

/// `None` if the recorder cannot be installed.
pub(crate) fn default_render() -> Option<Render> {
    let recorder = RECORDER.as_ref().ok()?;
    Some(Arc::new(|| recorder.render()))
}

/// Wraps the application's function, to say why its output has no series of procession.
pub(crate) fn explaining(render: Render, consumers: Consumers) -> Render {
    let logged = Once::new();
    Arc::new(move || {
        // A consumer publishes when it starts, so one that is ready before the rendering has series.
        let expects_series = consumers.iter().any(|(_, handle)| handle.health().ready);
        let text = render();
        if expects_series && !text.contains("procession") {
            logged.call_once(|| tracing::warn!("{NO_SERIES}"));
        }
        // Other output stays as it is, because OpenMetrics allows no comments.
        if text.trim().is_empty() { format!("# {NO_SERIES}\n") } else { text }
    })
}

pub(crate) async fn scrape(
    State(render): State<Option<Render>>,
) -> Result<impl IntoResponse, Refusal> {
    let Some(render) = render else {
        let cause = RECORDER.as_ref().err().map_or(OTHER_RECORDER, String::as_str);
        return Err(Refusal::new(StatusCode::NOT_IMPLEMENTED, format!("no metrics here: {cause}")));
    };
    // Rendering many series must not delay the health routes.
    let text = tokio::task::spawn_blocking(move || render()).await.map_err(|cause| {
        Refusal::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("cannot render the metrics: {cause}"),
        )
    })?;
    Ok(([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text))
}
