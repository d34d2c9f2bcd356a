//! An HTTP endpoint that measures its callers, and a bare client loop.

mod endpoint;

use anyhow::Result;
use futures::future::try_join_all;
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::{HeaderMap, Request, Uri};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use tokio::runtime::Builder;

pub use self::endpoint::Endpoint;

/// Posts the payloads of each lane in order, and the lanes at once.
pub fn bare_loop(uri: &Uri, headers: &HeaderMap, lanes: Vec<Vec<Bytes>>) -> Result<()> {
    // The CLI's scheduler.
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    let client =
        Client::builder(TokioExecutor::new()).pool_timer(TokioTimer::new()).build(connector);
    let loops = lanes.into_iter().map(|payloads| {
        let (client, uri, headers) = (client.clone(), uri.clone(), headers.clone());
        runtime.spawn(async move {
            for payload in payloads {
                let mut request = Request::post(uri.clone()).body(Full::new(payload))?;
                *request.headers_mut() = headers.clone();
                client.request(request).await?.into_body().collect().await?;
            }
            anyhow::Ok(())
        })
    });
    runtime.block_on(try_join_all(loops))?.into_iter().collect()
}
