//! The router inside an application's own axum server.

use axum::Router;
use tokio::net::TcpListener;

use crate::support::{App, BEARER, Client, READS, TOKEN};

/// Serves `router` until the test process exits.
pub(crate) fn serve(router: Router) -> Client {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let client = Client::at(listener.local_addr().unwrap().port());
    std::thread::spawn(move || runtime.block_on(async { axum::serve(listener, router).await }));
    client
}

#[test]
fn by_default_a_router_serves_only_health() {
    let app = App::parking();
    let client = serve(app.admin().router().unwrap());
    client.get("/health/ready").ok();
    for target in READS {
        client.get(target).refused(403, "`Admin::token` or `Admin::open_reads`");
    }
}

#[test]
fn a_router_works_under_a_prefix_and_leaves_other_routes_alone() {
    let app = App::parking();
    let client = serve(
        Router::new()
            .route("/orders", axum::routing::post(async || "placed"))
            .nest_service("/ops/admin", app.admin().token(TOKEN).router().unwrap())
            .nest("/open", app.admin().open_reads().router().unwrap()),
    );
    for target in READS.into_iter().chain([""]) {
        let target = format!("/ops/admin{target}");
        assert_eq!(client.get_without_token(&target).status, 401, "{target}");
        assert_eq!(client.request("GET", &target, &[BEARER]).status, 200, "{target}");
    }
    assert_eq!(client.post("/ops/admin/api/pause").ok()["changed"], true);

    assert_eq!(client.get("/open").status, 200);
    client.get("/open/api/status").ok();
    client.post("/open/api/resume").refused(403, "has no token");

    assert_eq!(client.request("POST", "/orders", &["Host: shop.test"]).body, "placed");
    assert_eq!(client.request("GET", "/other", &["Host: shop.test"]).status, 404);
}
