//! Serves one request: relays it, selects its service and sends the response.

use std::time::Duration;

use front_jetstream::NOT_LEADER;
use mainstem_core::Injection;
use mainstem_core::limits::Limit;
use mainstem_monitoring::Reply;

use super::envelope::{Answer, ServerInfo};
use super::options::{self, Options, ServerFilter};
use super::request::{Request, ServerQuery, Service};
use super::taps::MAX_TENANT_BODY_BYTES;
use super::{Context, accounts, control, relay, statsz, user_info};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a response to a request from outside the system account.
const MAX_TENANT_RESPONSE_BYTES: usize = 8 << 20;

pub(super) async fn serve(context: &Context, request: &Request) {
    let Some(service) = Service::parse(&request.subject) else {
        return;
    };
    let refuse = |code, text: String| {
        Limit::SystemRequests.report_in(&request.account, &text);
        Answer::Error(code, text)
    };
    let answer = match &request.body {
        Some(body) => tokio::time::timeout(REQUEST_TIMEOUT, answer(context, service, request, body))
            .await
            .unwrap_or_else(|_| refuse(500, "the request timed out".to_owned())),
        None => refuse(400, format!("the request exceeds {MAX_TENANT_BODY_BYTES} bytes")),
    };
    let answer = match answer {
        Answer::Data(data) if request.is_from_tenant && data.len() > MAX_TENANT_RESPONSE_BYTES => {
            let text = format!("the response exceeds {MAX_TENANT_RESPONSE_BYTES} bytes: ask for less");
            refuse(400, text)
        }
        answer => answer,
    };
    if let Some(response) = answer.into_response(&context.front) {
        let node = &context.front.node;
        let mut injection = Injection::new(&node.accounts.get_or_create(&request.account));
        injection.push(&request.reply, &request.reply, b"", b"", response.as_bytes());
        node.inject(injection);
    }
}

async fn answer(context: &Context, service: Service<'_>, request: &Request, body: &[u8]) -> Answer {
    let server = ServerInfo::new(&context.front);
    match service {
        Service::UserInfo => return user_info::answer(context, request.caller.as_deref()),
        Service::Server(ServerQuery::Identity) => return Answer::Bare(server.identity_response()),
        Service::Control(id, _) if id != server.id => {
            if request.needs_relay {
                relay::send(context, Some(id), request, body);
            }
            return Answer::None;
        }
        Service::Account(..) if request.needs_relay => relay::send(context, None, request, body),
        _ => {}
    }
    let options = match options::read(body) {
        Ok(options) => options,
        Err(problem) => return Answer::Error(400, problem),
    };
    if !ServerFilter::read(&options).matches(&server) {
        return Answer::None;
    }
    match service {
        Service::Server(ServerQuery::Stats) => Answer::Bare(statsz::message(context).await),
        Service::Server(ServerQuery::Monitoring(path)) => monitor(context, path, &options).await,
        Service::Control(_, action) => control::perform(context, action, &request.user, &options).await,
        Service::Account(token, query) => {
            accounts::answer(context, token, query, options, request.is_from_tenant).await
        }
        Service::UserInfo | Service::Server(ServerQuery::Identity) => Answer::None,
    }
}

/// Answers a request with the response of the monitoring endpoint at `path`.
pub(super) async fn monitor(context: &Context, path: &str, options: &Options) -> Answer {
    let Some(handler) = context.handler(path) else {
        return Answer::None;
    };
    let request = mainstem_monitoring::Request {
        path: path.to_owned(),
        query: options::query(path, options),
    };
    match handler(request).await {
        Reply::Error { message, .. } if message == NOT_LEADER => Answer::None,
        Reply::Json { status, body } if path == "/healthz" => {
            Answer::Bare(ServerInfo::next(&context.front).health_response(status, &body))
        }
        Reply::Json { body, .. } => Answer::Data(body),
        Reply::Error { status, message } => Answer::Error(status, message),
        Reply::Html(text) | Reply::Text { body: text, .. } => Answer::Error(500, text),
    }
}
