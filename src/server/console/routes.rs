//! The console's routes and response headers.

use std::net::IpAddr;
use std::sync::Arc;

use hyper::body::Incoming;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use serde_json::json;

use super::access::{self, Refusal};
use super::{Console, panels};

const JSON: &str = "application/json";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Path, content type and content.
const ASSETS: &[(&str, &str, &str)] = &[
    ("/console/", "text/html; charset=utf-8", include_str!("assets/index.html")),
    ("/console/style.css", "text/css; charset=utf-8", include_str!("assets/style.css")),
    ("/console/icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
    ("/console/main.js", SCRIPT, include_str!("assets/main.js")),
    ("/console/panels.js", SCRIPT, include_str!("assets/panels.js")),
    ("/console/charts.js", SCRIPT, include_str!("assets/charts.js")),
    ("/console/patch.js", SCRIPT, include_str!("assets/patch.js")),
    ("/console/format.js", SCRIPT, include_str!("assets/format.js")),
];

/// The Content Security Policy. Requiring Trusted Types while allowing no policy makes the browser reject any string
/// that a script assigns as markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

pub(super) fn header<'r>(request: &'r Request<Incoming>, name: &HeaderName) -> &'r str {
    request.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// `/` redirects to the console only for browsers, so that a health check with a wrong path still fails.
pub(super) fn serves(request: &Request<Incoming>) -> bool {
    match request.uri().path() {
        "/" => request.method() == Method::GET && header(request, &header::ACCEPT).contains("text/html"),
        path => path == "/console" || path.starts_with("/console/"),
    }
}

pub(super) async fn answer(console: &Arc<Console>, peer: IpAddr, request: Request<Incoming>) -> Response<String> {
    route(console, peer, request).await.unwrap_or_else(|refusal| {
        let mut response = respond(refusal.status(), JSON, json!({ "error": refusal.to_string() }).to_string());
        let (name, value) = match refusal {
            Refusal::Method(allowed) => (header::ALLOW, allowed),
            _ if refusal.status() == StatusCode::UNAUTHORIZED => (header::WWW_AUTHENTICATE, "Bearer"),
            _ => return response,
        };
        response.headers_mut().insert(name, HeaderValue::from_static(value));
        response
    })
}

async fn route(console: &Arc<Console>, peer: IpAddr, request: Request<Incoming>) -> Result<Response<String>, Refusal> {
    let admitted = || {
        let server = console.health.server.get().ok_or(Refusal::Loading)?;
        access::check(server, peer, header(&request, &header::HOST)).map(|()| server)
    };
    let body = match (request.method(), request.uri().path()) {
        (&Method::POST, "/console/api/login") => {
            let server = admitted()?;
            json!({ "token": console.tokens.log_in(server, peer, request).await? }).to_string()
        }
        (_, "/console/api/login") => return Err(Refusal::Method("POST")),
        (&Method::GET | &Method::HEAD, "/console/api/state") => {
            let server = admitted()?;
            let user = console.tokens.user_of(server, header(&request, &header::AUTHORIZATION))?;
            panels::state(console, server, &user).await
        }
        (&Method::GET | &Method::HEAD, "/" | "/console") => {
            let mut response = respond(StatusCode::FOUND, "text/plain", String::new());
            // The location is relative, so that it works behind a proxy that adds a path prefix.
            response.headers_mut().insert(header::LOCATION, HeaderValue::from_static("console/"));
            return Ok(response);
        }
        (&Method::GET | &Method::HEAD, path) => {
            let (_, kind, content) = ASSETS.iter().find(|(known, ..)| *known == path).ok_or(Refusal::NotFound)?;
            return Ok(respond(StatusCode::OK, kind, (*content).to_owned()));
        }
        _ => return Err(Refusal::Method("GET, HEAD")),
    };
    Ok(respond(StatusCode::OK, JSON, body))
}

fn respond(status: StatusCode, kind: &'static str, body: String) -> Response<String> {
    Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, kind)
        .header(header::CONTENT_SECURITY_POLICY, POLICY)
        .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff")
        .header(header::CACHE_CONTROL, "no-store")
        .header(header::REFERRER_POLICY, "no-referrer")
        .header("cross-origin-resource-policy", "same-origin")
        .body(body)
        .expect("the headers are constants")
}
