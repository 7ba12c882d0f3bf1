//! Console logins. A token is `name.expiry.signature`, and the server keeps no state for it.
//!
//! The signature covers the user's password hashes, so a password change invalidates the token. The page sends the
//! token in a header, because a cookie would also be sent to every other port of the host.

use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use http_body_util::{BodyExt as _, Limited};
use hyper::Request;
use hyper::body::Incoming;
use hyper::header::CONTENT_TYPE;
use ring::hmac;
use ring::rand::SystemRandom;
use serde_json::Value;

use super::access::Refusal;
use crate::acl::{Context, Denial, Reason, User, Users};
use crate::clock;
use crate::limits::{CONSOLE_LOGIN_MS, HTTP_REQUEST_MAX_BYTES};
use crate::server::Server;
use crate::server::access::audit::{Entry, Event, Outcome};

/// Signs tokens with a random key, so they do not survive a restart.
pub(super) struct Tokens(hmac::Key);

impl Tokens {
    pub(super) fn new() -> anyhow::Result<Self> {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new());
        key.map(Self).map_err(|_| anyhow::anyhow!("the operating system gives no random numbers for console logins"))
    }

    /// Checks the password and returns a token. A failure is counted and logged like a failed AUTH.
    pub(super) async fn log_in(
        &self,
        server: &Server,
        peer: IpAddr,
        request: Request<Incoming>,
    ) -> Result<String, Refusal> {
        let (name, password) = credentials(request).await.ok_or(Refusal::MalformedLogin)?;
        match server.acl.users().get(name.as_bytes()) {
            Some(user) if user.is_enabled() && user.has_password(password.as_bytes()) => {
                Ok(self.issue(user, clock::now().0 + CONSOLE_LOGIN_MS))
            }
            _ => {
                let (client, denial) = (format!("addr={peer} name=web-console"), Denial::new(Reason::Auth, b"AUTH"));
                let name = server.acl.loggable_name(name.as_bytes());
                server.log_denial_of(&client, name, &denial, Context::TopLevel);
                server.audit.log(&Entry::new(Event::Login, name, peer, &[b"console"]), Outcome::Failed);
                Err(Refusal::WrongPassword)
            }
        }
    }

    /// Returns the user of an `Authorization` header. No token means the default user, if it needs no password.
    pub(super) fn user_of(&self, server: &Server, authorization: &str) -> Result<Arc<User>, Refusal> {
        let users = server.acl.users();
        let user = match authorization.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")) {
            Some((_, token)) => self.verify(&users, token, clock::now().0).ok_or(Refusal::StaleLogin),
            None => Some(users.default_user()).filter(|it| it.is_enabled() && it.is_nopass()).ok_or(Refusal::NoLogin),
        };
        user.cloned()
    }

    fn issue(&self, user: &User, expiry_ms: i64) -> String {
        let signature = hmac::sign(&self.0, &signed(user, expiry_ms));
        format!("{}.{expiry_ms}.{}", BASE64.encode(user.name()), BASE64.encode(signature))
    }

    fn verify<'u>(&self, users: &'u Users, token: &str, now_ms: i64) -> Option<&'u Arc<User>> {
        let mut parts = token.splitn(3, '.');
        let user = users.get(&BASE64.decode(parts.next()?).ok()?)?;
        let expiry_ms = parts.next()?.parse().ok()?;
        hmac::verify(&self.0, &signed(user, expiry_ms), &BASE64.decode(parts.next()?).ok()?).ok()?;
        (user.is_enabled() && now_ms < expiry_ms).then_some(user)
    }
}

/// Returns the message to sign. It is unambiguous, because a user name contains no spaces.
fn signed(user: &User, expiry_ms: i64) -> Vec<u8> {
    [user.name(), format!(" {expiry_ms} {} {}", user.is_nopass(), user.hashes().join(" ")).as_bytes()].concat()
}

/// Parses the login body. It must be `application/json`, which a cross-origin page cannot send without a preflight
/// request, and preflights are rejected.
async fn credentials(request: Request<Incoming>) -> Option<(String, String)> {
    let kind = request.headers().get(CONTENT_TYPE)?.to_str().ok()?.split(';').next()?;
    kind.trim().eq_ignore_ascii_case("application/json").then_some(())?;
    let body = Limited::new(request.into_body(), HTTP_REQUEST_MAX_BYTES).collect().await.ok()?.to_bytes();
    let login: Value = serde_json::from_slice(&body).ok()?;
    Some((login["user"].as_str()?.to_owned(), login["password"].as_str()?.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::Channels;

    #[test]
    fn a_token_holds_for_its_user_until_its_expiry() {
        let users = Users::parse(b"user a on >same\nuser b on >same", Channels::None, "").unwrap();
        let tokens = Tokens::new().unwrap();
        let token = tokens.issue(users.get(b"a").unwrap(), 1000);
        assert_eq!(tokens.verify(&users, &token, 999).unwrap().name(), b"a");
        assert!(tokens.verify(&users, &token, 1000).is_none());
        assert!(tokens.verify(&users, &token.replace(".1000.", ".2000."), 0).is_none());
        assert!(tokens.verify(&users, &token.replacen(&BASE64.encode("a"), &BASE64.encode("b"), 1), 0).is_none());
        assert!(Tokens::new().unwrap().verify(&users, &token, 0).is_none());
    }
}
