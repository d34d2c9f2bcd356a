//! The Prometheus recorder of `--metrics`.

use anyhow::Result;

/// Installs it, with a thread that renders it as a scrape does.
#[cfg(feature = "metrics")]
pub(crate) fn install() -> Result<()> {
    use std::thread;
    use std::time::Duration;

    use metrics_exporter_prometheus::PrometheusBuilder;

    // From 50 µs to about an hour.
    let buckets: Vec<_> = (0..27).map(|power| 50e-6 * 2_f64.powi(power)).collect();
    let handle = PrometheusBuilder::new().set_buckets(&buckets)?.install_recorder()?;
    thread::spawn(move || {
        loop {
            thread::sleep(Duration::from_secs(1));
            std::hint::black_box(handle.render());
        }
    });
    Ok(())
}

#[cfg(not(feature = "metrics"))]
pub(crate) fn install() -> Result<()> {
    anyhow::bail!("`--metrics` needs a build with `--features metrics`")
}
