//! The token, the origin, the host and the size of a request.

use procession_core::{ErrorKind, Policy};

use crate::mounted;
use crate::support::{ACTIONS, App, BEARER, Client, READS, TOKEN, wait_until};

#[test]
fn loopback_without_a_token_is_read_only() {
    let app = App::parking();
    let client = Client::serve(app.admin());
    for target in READS {
        assert_eq!(client.get_without_token(target).status, 200, "{target}");
    }
    assert_eq!(client.get("/api/status").ok()["actions"], "disabled");
    client.get("/api/explain?key=a&payload=true").refused(403, "has no token");
    for target in ACTIONS {
        client.post(target).refused(403, "has no token");
        client.request("POST", target, &["Authorization: Bearer "]).refused(403, "has no token");
    }
    assert!(!app.handle.is_paused());
}

#[test]
fn a_token_guards_every_read_on_loopback_but_the_health_checks() {
    let app = App::parking();
    app.send("a", "bad");
    app.wait_for_dead_letters(1);
    let open = app.admin().open_reads().token(TOKEN).router().unwrap();
    for client in [app.serve(), mounted::serve(open)] {
        let others = ["/api/tenant?tenant=a", "/api/key-format", "/api/outbox", "/api/timers"];
        for target in READS.into_iter().chain(others) {
            let reply = client.get_without_token(target);
            assert_eq!(reply.status, 401, "{target}");
            assert!(!reply.body.contains("no such account"), "{target}");
        }
        assert!(client.get("/api/explain?key=a").body.contains("no such account"));
        client.get_without_token("/health/live").ok();
        client.get_without_token("/health/ready").ok();
    }
}

#[test]
fn an_action_needs_exactly_the_token_and_a_post() {
    let app = App::parking();
    let client = app.serve();
    for target in ACTIONS {
        for value in
            ["Bearer", "Bearer 0123456789abcde", "Bearer 0123456789abcdef0", "Bearer é", TOKEN]
        {
            let reply = client.request("POST", target, &[&format!("Authorization: {value}")]);
            reply.refused(401, "token");
            assert!(reply.head.contains("www-authenticate: Bearer"));
        }
        client
            .request("POST", &format!("{target}?token={TOKEN}"), &[])
            .refused(401, "needs the token");
        assert_eq!(client.request("GET", target, &[BEARER]).status, 405);
    }
    assert!(!app.handle.is_paused());
    client.request("GET", "/api/status", &["Authorization: Bearer x"]).refused(401, "wrong");
    client.request("GET", "/api/status", &["Authorization: Basic cHJveHk6"]).refused(401, "needs");
    client.request("POST", "/api/pause", &[&format!("Authorization: bearer {TOKEN}")]).ok();
}

#[test]
fn invalid_tokens_and_hosts_are_refused_at_the_start() {
    let app = App::parking();
    let tokens = ["", " \n", "two words", "é"].map(|token| app.admin().token(token));
    let hosts =
        ["", "a.test:80", "http://a.test", "*.test"].map(|host| app.admin().allow_host(host));
    for admin in tokens.into_iter().chain(hosts) {
        assert_eq!(admin.clone().router().unwrap_err().kind(), ErrorKind::Config);
        assert_eq!(admin.serve("127.0.0.1:0").unwrap_err().kind(), ErrorKind::Config);
    }
    Client::serve(app.admin().token(format!("{TOKEN}\n"))).post("/api/pause").ok();
}

#[test]
fn another_address_needs_the_token_for_all_but_health() {
    let app = App::with(Policy::Stop);
    let error = app.admin().open_reads().serve("0.0.0.0:0").unwrap_err();
    assert!(error.kind() == ErrorKind::Config && error.to_string().contains("set a token"));

    let server = app.admin().open_reads().token(TOKEN).serve("0.0.0.0:0").unwrap();
    assert!(server.url().starts_with("http://127.0.0.1:"));
    let client = Client::of(server);
    for target in READS {
        assert_eq!(client.get_without_token(target).status, 401, "{target}");
        assert_eq!(client.request("GET", target, &[BEARER]).status, 200, "{target}");
    }
    let page = client.get_without_token("/").body;
    assert!(page.contains("Enter the admin token") && !page.contains("billing"));
    client.get_without_token("/health/ready").ok();

    app.send("private-key", "bad");
    wait_until(|| client.request("GET", "/health/live", &[BEARER]).body.contains("private-key"));
    let live = client.get_without_token("/health/live");
    assert!(live.status == 503 && !live.body.contains("private-key"), "{live:?}");
}

#[test]
fn a_cross_origin_action_is_refused_even_with_the_token() {
    let app = App::parking();
    let client = app.serve();
    for target in ACTIONS {
        for header in [
            "Origin: http://other.test",
            "Origin: http://127.0.0.1:1",
            "Origin: null",
            "Sec-Fetch-Site: cross-site",
            "Sec-Fetch-Site: same-site",
        ] {
            client.request("POST", target, &[BEARER, header]).refused(403, "another origin");
        }
        let preflight = client.request("OPTIONS", target, &["Origin: http://other.test"]);
        assert!(preflight.status >= 400 && !preflight.head.contains("access-control"));
    }
    assert!(!app.handle.is_paused());
    let own = format!("Origin: http://127.0.0.1:{}", client.port);
    client.request("POST", "/api/pause", &[BEARER, &own]).ok();
    let proxied = [BEARER, "Origin: https://proxy.test", "Sec-Fetch-Site: same-origin"];
    client.request("POST", "/api/resume", &proxied).ok();
}

#[test]
fn only_addresses_and_allowed_names_pass_as_the_host() {
    let app = App::parking();
    let client = Client::serve(app.admin().token(TOKEN).allow_host("billing.test"));
    for host in ["other.test", "localhost.other.test", "127.0.0.1.other.test", "a@localhost", ""] {
        let headers = [BEARER, &format!("Host: {host}")];
        for target in READS.into_iter().chain(["/health/live", "/health/ready"]) {
            client.request("GET", target, &headers).refused(403, "unexpected Host");
        }
        client.request("POST", "/api/pause", &headers).refused(403, "unexpected Host");
    }
    // The addresses stand for a pod's. They occur only in the header.
    for host in ["localhost:9464", "Billing.test:443", "192.0.2.7:9464", "[2001:db8::7]:9464"] {
        client.request("GET", "/health/ready", &[&format!("Host: {host}")]).ok();
    }
    client.raw("GET /health/ready HTTP/1.0\r\n\r\n").ok();
}

#[test]
fn a_body_is_refused_before_it_arrives() {
    let app = App::parking();
    let client = app.serve();
    for header in
        ["Content-Length: 11", "Content-Length: 99999999999", "Transfer-Encoding: chunked"]
    {
        client.request("POST", "/api/pause", &[BEARER, header]).refused(413, "query string");
    }
    assert!(!app.handle.is_paused());
    client.request("POST", "/api/pause", &[BEARER, "Content-Length: 0"]).ok();
}

#[test]
fn oversized_and_malformed_requests_are_refused() {
    let app = App::parking();
    let client = app.serve();
    client.get(&format!("/api/explain?key={}", "k".repeat(17 << 10))).refused(414, "16 KiB");
    let header = format!("Cookie: {}", "c".repeat(100 << 10));
    assert_eq!(client.request("GET", "/api/status", &[&header]).status, 431);
    assert_eq!(client.raw("\u{1}\u{2}\r\n\r\n").status, 400);
    assert_eq!(client.get("/api/other").status, 404);
    client.get("/health/live").ok();
}
