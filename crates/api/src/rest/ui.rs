//! Serves the web page on a member. The rules of REST apply; in addition, a cookie can carry a token.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, header};
use axum::response::Response;
use howdah_core::report::overview::Overview;
use howdah_operations::commands::actions::Action;
use howdah_operations::queries::overview;
use howdah_pki::{Role, token};
use howdah_rpc::access::{AuthMethod, Caller, Principal};

use super::answer::Answer;
use super::authorization::{RequestKind, is_cross_site};
use super::{Rest, restrictions};
use crate::ui::serve::{self, html, redirect};
use crate::ui::{self, Links, Visitor, forms};

/// `name` is the part of the path after `/ui/`.
pub(super) async fn answer(rest: &Rest, name: &str, mut parts: Parts, body: Body) -> Response {
    // A token that has expired must not keep its user from signing in with the password.
    let has_cookie = name != "password" && use_cookie(rest, &mut parts.headers);
    let is_post = parts.method == Method::POST;
    let answered = match (name, is_post) {
        _ if !is_post && !matches!(parts.method, Method::GET | Method::HEAD) => {
            Err(Answer::not_allowed("GET, HEAD, POST"))
        }
        (_, true) if is_cross_site(&parts.headers) => Err(Answer::error(
            403,
            "a web page of another site has sent this request",
            "use the buttons of this page",
        )),
        ("" | "live", false) => cluster(rest, parts, name == "live", has_cookie).await,
        ("login", false) => Ok(sign_in_page(rest, &parts, 200, None)),
        ("login", true) => return sign_in(rest, parts, body).await,
        ("logout", true) => Ok(with_cookie(rest, "", "; Max-Age=0")),
        ("password", false) => return ask_for_password(rest, &parts).await,
        ("action", _) => action(rest, &parts).await,
        _ => Err(Answer::error(404, "this page does not exist", "")),
    };
    answered.unwrap_or_else(|refusal| refused(rest, &refusal))
}

fn refused(rest: &Rest, answer: &Answer) -> Response {
    let scope = &rest.node.config.scope;
    let fields: BTreeMap<String, String> = serde_json::from_str(&answer.body).unwrap_or_default();
    let texts = ["error", "remedy"]
        .into_iter()
        .filter_map(|key| fields.get(key).filter(|value| !value.is_empty()).cloned());
    let title = if answer.code == 404 { "Not found" } else { "Refused" };
    html(answer.code, forms::error(scope, title, &texts.collect::<Vec<_>>().join(": ")))
}

async fn cluster(
    rest: &Rest,
    parts: Parts,
    is_live: bool,
    has_cookie: bool,
) -> Result<Response, Answer> {
    let caller = match rest.admit(&parts, RequestKind::Read).await {
        Ok(admitted) => admitted.caller,
        Err(refusal) => {
            let why = has_cookie.then_some("The token is no longer valid.");
            return Ok(sign_in_page(rest, &parts, refusal.code, why));
        }
    };
    let rest = rest.clone();
    let epoch = serve::epoch(&parts.uri);
    if !is_live {
        let overview = overview::answer(&rest.local(), &caller, epoch, true).await;
        return Ok(html(200, ui::page(&overview, &visitor(&rest, &overview, &caller, has_cookie))));
    }
    Ok(serve::updates(&rest.pages.clone(), move || {
        // A token can be revoked, or expire, while the page is open.
        let admitted = rest.authorize(&parts, RequestKind::Read).ok();
        let rest = rest.clone();
        async move {
            let caller = admitted?.caller;
            let overview = overview::answer(&rest.local(), &caller, epoch, true).await;
            Some(
                ui::live_part(&overview, &visitor(&rest, &overview, &caller, has_cookie))
                    .into_string(),
            )
        }
    }))
}

fn visitor(rest: &Rest, overview: &Overview, caller: &Caller, has_cookie: bool) -> Visitor {
    let has_token =
        matches!(&caller.principal, Principal::Authenticated(it) if it.by == AuthMethod::Token);
    let is_public = rest.insecure || rest.config.anonymous.questions;
    Visitor {
        may_sign_in: true,
        may_sign_out: has_cookie && has_token,
        links: if is_public { Links::All } else { Links::Private },
        ..Visitor::of(overview)
    }
}

async fn action(rest: &Rest, parts: &Parts) -> Result<Response, Answer> {
    let is_post = parts.method == Method::POST;
    // A link from another site may lead to the preconditions, which change nothing.
    let caller = match rest
        .admit(parts, if is_post { RequestKind::Command } else { RequestKind::Read })
        .await
    {
        Ok(admitted) if admitted.caller.has_role(Role::Operator) => admitted.caller,
        Err(refusal) if refusal.code != 401 => return Err(refusal),
        _ => {
            return Ok(sign_in_page(
                rest,
                parts,
                403,
                Some("This action requires the role operator."),
            ));
        }
    };
    restrictions::check(
        rest,
        &caller,
        parts.extensions.get::<restrictions::ClientCertificate>().is_some(),
    )
    .await?;
    let action = Action::parse(parts.uri.query().unwrap_or_default());
    let action = action.ok_or_else(|| Answer::error(404, "this action does not exist", ""))?;
    let local = rest.local();
    let scope = &rest.node.config.scope;
    let proposal = action.propose(&local).await;
    Ok(match is_post {
        true => serve::action(scope, &proposal.title, action.run(&local, &caller).await),
        false => html(200, forms::proposal(scope, &proposal)),
    })
}

/// Browsers send a cookie to all ports of a host, where other clusters may have their pages.
fn cookie_name(rest: &Rest) -> String {
    let prefix = if rest.config.is_encrypted() { "__Secure-" } else { "" };
    format!("{prefix}howdah-{}", rest.node.config.scope)
}

fn set_token(headers: &mut HeaderMap, token: &str) -> bool {
    let value =
        token::scope(token).and_then(|_| HeaderValue::from_str(&format!("Bearer {token}")).ok());
    value.map(|value| headers.insert(header::AUTHORIZATION, value)).is_some()
}

/// Treats the token in the cookie as if it were in the header `Authorization`. Returns whether there is one.
fn use_cookie(rest: &Rest, headers: &mut HeaderMap) -> bool {
    let prefix = format!("{}=", cookie_name(rest));
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let token = cookies
        .flat_map(|all| all.split(';'))
        .find_map(|cookie| cookie.trim().strip_prefix(&prefix));
    token.map(str::to_owned).is_some_and(|token| set_token(headers, &token))
}

/// Without `Path`, the cookie applies to the directory of the page, and never reaches the commands of REST.
fn with_cookie(rest: &Rest, token: &str, more: &str) -> Response {
    let secure = if rest.config.is_encrypted() { "; Secure" } else { "" };
    let cookie = format!("{}={token}; HttpOnly; SameSite=Strict{secure}{more}", cookie_name(rest));
    let mut response = redirect("./");
    response
        .headers_mut()
        .extend(HeaderValue::from_str(&cookie).ok().map(|header| (header::SET_COOKIE, header)));
    response
}

/// Others could read a token that crosses the network without TLS, so no form asks for it.
fn sign_in_page(rest: &Rest, parts: &Parts, code: u16, refusal: Option<&str>) -> Response {
    let scope = &rest.node.config.scope;
    let config = &rest.config;
    if is_private(rest, parts) {
        return html(code, forms::sign_in(scope, refusal, config.authentication.is_some()));
    }
    let hint = "This connection is not encrypted. Run `howdah ui` on your own machine, with the options that you use for \
                `howdah list`, or set `restapi.tls: true` to sign in from here.";
    html(403, forms::error(scope, "This page requires credentials", hint))
}

fn is_private(rest: &Rest, parts: &Parts) -> bool {
    let from = parts.extensions.get::<Caller>().and_then(|caller| caller.from);
    rest.config.is_encrypted() || from.is_some_and(|from| from.ip().to_canonical().is_loopback())
}

async fn is_authenticated(rest: &Rest, parts: &Parts) -> bool {
    let caller = rest.admit(parts, RequestKind::Private).await.map(|admitted| admitted.caller);
    caller.is_ok()
}

async fn sign_in(rest: &Rest, mut parts: Parts, body: Body) -> Response {
    let body = match super::read_body(body).await {
        Ok(body) => body,
        Err(refusal) => return refused(rest, &refusal),
    };
    let fields: BTreeMap<String, String> = serde_urlencoded::from_bytes(&body).unwrap_or_default();
    let token = fields.get("token").map_or("", |token| token.trim());
    let is_plain = token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte));
    match is_plain && set_token(&mut parts.headers, token) && is_authenticated(rest, &parts).await {
        true => with_cookie(rest, token, ""),
        false => sign_in_page(rest, &parts, 403, Some("This token is not valid.")),
    }
}

/// Makes the browser ask for the password in `restapi.authentication`, which it then sends to all pages.
async fn ask_for_password(rest: &Rest, parts: &Parts) -> Response {
    if is_authenticated(rest, parts).await {
        return with_cookie(rest, "", "; Max-Age=0");
    }
    let mut response = sign_in_page(rest, parts, 401, None);
    if is_private(rest, parts) {
        response
            .headers_mut()
            .insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"howdah\""));
    }
    response
}
