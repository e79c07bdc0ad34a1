//! One connection: requests are answered in the order in which they come.
//!
//! Records go on to the log while those before them are on their way there. Everything else begins when what was asked before it is
//! answered.

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt as _, StreamExt as _};
use mainstem_core::auth::{Authenticator, Identity};
use mainstem_net::tls::TlsInfo;
use mainstem_net::{Accepted, linger};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use wire_kafka::messages::ProduceRequest;
use wire_kafka::{Api, Request};

use crate::desk::Desk;
use crate::error::Ended;
use crate::fetch::Rest;
use crate::front::{Front, News, count};
use crate::login::{Login, take_token};
use crate::numbers::Numbers;
use crate::produce;
use crate::requests;
use crate::socket::Socket;

/// Requests to produce that wait for their outcomes at once.
const MAX_WAITING: usize = 64;

/// Longest request of a client that is not known yet, and of one that asks for something else than to produce.
const HELLO_BYTES: usize = 64 << 10;
const QUESTION_BYTES: usize = 8 << 20;

/// Who is at the other end, and what is remembered of it.
pub(crate) struct Client {
    pub(crate) front: Arc<Front>,
    pub(crate) peer: SocketAddr,
    /// The address that it came by.
    pub(crate) local: SocketAddr,
    pub(crate) tls: Option<TlsInfo>,
    /// Who it is; `None`: it has not said yet.
    identity: Option<Identity>,
    /// By which that was decided.
    auth: Arc<Authenticator>,
    pub(crate) login: Login,
    /// Until it is in, it sends what SASL says, and no requests.
    pub(crate) sends_tokens: bool,
    pub(crate) numbers: Numbers,
    /// What did not fit into the answer that goes out now.
    pub(crate) rest: Option<Rest>,
}

type Answer = Pin<Box<dyn Future<Output = Vec<Bytes>> + Send>>;

/// Serves a connection until it ends.
pub(crate) async fn serve(front: Arc<Front>, mut accepted: Accepted<()>) {
    let open = front.counts.open.fetch_add(1, Ordering::Relaxed);
    count(&front.counts.connections, 1);
    let max_connections = front.config.load().max_connections;
    let peer = accepted.peer;
    let mut client = Client {
        peer,
        local: accepted.local,
        tls: accepted.tls.take(),
        identity: None,
        auth: front.auth.load_full(),
        login: Login::default(),
        sends_tokens: false,
        numbers: Numbers::default(),
        rest: None,
        front: Arc::clone(&front),
    };
    let why = match Socket::new(accepted) {
        _ if max_connections > 0 && open >= max_connections => Ended::TooMany,
        Err(error) => error.into(),
        Ok(mut socket) => {
            let why = client.converse(&mut socket).await;
            if !matches!(why, Ended::Closed | Ended::Broken(_))
                && let Some((stream, place)) = socket.close()
            {
                linger(stream, place).await;
            }
            why
        }
    };
    client.leave();
    match why.is_trouble() {
        true => tracing::error!("{peer} - kafka: {why}"),
        false => tracing::debug!("{peer} - kafka: {why}"),
    }
    front.counts.open.fetch_sub(1, Ordering::Relaxed);
}

impl Client {
    /// Answers until the connection has to end.
    async fn converse(&mut self, socket: &mut Socket) -> Ended {
        let mut news = self.front.news.subscribe();
        if news.borrow_and_update().is_stopping {
            return Ended::Stopping;
        }
        self.login_by_connection();
        let login_until = Instant::now() + Duration::from_millis(self.front.config.load().connect_timeout_ms);
        let mut waiting = FuturesOrdered::<Answer>::new();
        loop {
            let idle = Duration::from_millis(self.front.config.load().idle_timeout_ms);
            let max_bytes = match self.identity {
                Some(_) => self.front.config.load().max_request_bytes,
                None => HELLO_BYTES,
            };
            let next = tokio::select! {
                biased;
                changed = hear(&mut news) => match self.heed(changed) {
                    Ok(()) => continue,
                    Err(why) => return why,
                },
                Some(mut answers) = waiting.next(), if !waiting.is_empty() => {
                    // What one fsync has made durable is told in one write.
                    while let Some(Some(answer)) = waiting.next().now_or_never() {
                        answers.extend(answer);
                    }
                    match socket.write(answers, self.patience()).await {
                        Ok(()) => continue,
                        Err(why) => return why,
                    }
                }
                () = sleep_until(login_until), if self.identity.is_none() => return Ended::LoginTimeout,
                frame = timeout(idle, socket.frame(max_bytes)), if waiting.len() < MAX_WAITING => {
                    frame.unwrap_or(Err(Ended::Idle))
                }
            };
            let answered = match next {
                Ok(frame) => self.answer(socket, &frame, &mut waiting, &mut news).await,
                Err(why) => Err(why),
            };
            if let Err(why) = answered {
                return why;
            }
        }
    }

    async fn answer(
        &mut self,
        socket: &mut Socket,
        frame: &Bytes,
        waiting: &mut FuturesOrdered<Answer>,
        news: &mut watch::Receiver<News>,
    ) -> Result<(), Ended> {
        count(&self.front.counts.requests, 1);
        if self.sends_tokens {
            let answer = take_token(self, frame.clone()).await?;
            return socket.write(answer, self.patience()).await;
        }
        let request = Request::read(frame)?;
        if request.key == Api::PRODUCE.key
            && let Some(answer) = self.produce(socket, &request, waiting).await?
        {
            waiting.push_back(answer);
            return Ok(());
        } else if request.key != Api::PRODUCE.key {
            if frame.len() > QUESTION_BYTES {
                return Err(Ended::TooLong {
                    length: frame.len(),
                    max_bytes: QUESTION_BYTES,
                });
            }
            self.write_all(socket, waiting).await?;
            let answer = tokio::select! {
                biased;
                answer = requests::answer(self, &request) => answer?,
                () = stops(news) => return Err(Ended::Stopping),
            };
            let written = socket.write(answer, self.patience());
            match self.rest.take().zip(self.front.store()) {
                Some((rest, store)) => Box::pin(join(rest.read_ahead(&store.streams), written)).await.1?,
                None => written.await?,
            }
            if self.login.has_failed() {
                return Err(Ended::Refused);
            }
        }
        Ok(())
    }

    /// Stores records. `None`: that is answered, or is not to be.
    async fn produce(
        &mut self,
        socket: &mut Socket,
        request: &Request<'_>,
        waiting: &mut FuturesOrdered<Answer>,
    ) -> Result<Option<Answer>, Ended> {
        let (api, mut body) = requests::body(self, request)?;
        let (version, correlation_id) = (request.version, request.correlation_id);
        let produce = ProduceRequest::read(&mut body)?;
        if version < 3 {
            let refused = requests::refuse_records(&produce);
            let answer = requests::write((api, version), correlation_id, &refused);
            self.write_all(socket, waiting).await?;
            socket.write(answer, self.patience()).await?;
            return Ok(None);
        }
        let store = self.front.store().ok_or(Ended::NoStreams)?;
        let wants_answer = produce.acks != 0;
        let desk = Desk {
            client: self,
            store: &store,
            version,
            client_id: request.client_id,
        };
        let sent = produce::send(&desk, &produce).await;
        if !wants_answer && !sent.is_numbered() {
            return Ok(None);
        }
        let numbers = self.numbers.clone();
        Ok(Some(Box::pin(async move {
            let answer = sent.answer(numbers).await;
            match wants_answer {
                true => requests::write((api, version), correlation_id, &answer),
                false => Vec::new(),
            }
        })))
    }

    async fn write_all(
        &self,
        socket: &mut Socket,
        waiting: &mut FuturesOrdered<Answer>,
    ) -> Result<(), Ended> {
        while let Some(answer) = waiting.next().await {
            socket.write(answer, self.patience()).await?;
        }
        Ok(())
    }

    fn patience(&self) -> Duration {
        Duration::from_millis(self.front.config.load().write_deadline_ms)
    }

    pub(crate) fn identity(&self) -> Option<&Identity> {
        self.identity.as_ref()
    }

    /// The account whose streams the client sees.
    pub(crate) fn account(&self) -> &str {
        self.identity
            .as_ref()
            .map_or("", |identity| &identity.account.name)
    }

    /// The client is who it says, as `auth` has found.
    ///
    /// # Errors
    /// Its account has as many connections as it may.
    pub(crate) fn enter(&mut self, identity: Identity, auth: Arc<Authenticator>) -> Result<(), Ended> {
        if !identity.account.try_connect() {
            return Err(Ended::TooMany);
        }
        self.leave();
        let user = identity.user.as_deref().unwrap_or_default();
        tracing::debug!("{} - kafka: connected as {user:?}", self.peer);
        self.identity = Some(identity);
        self.auth = auth;
        Ok(())
    }

    /// What users may do is still what was found when the client was looked at last.
    pub(crate) fn is_current(&self) -> bool {
        Arc::ptr_eq(&self.auth, &self.front.auth.load())
    }

    fn leave(&mut self) {
        if let Some(identity) = self.identity.take() {
            identity.account.disconnect();
        }
    }

    /// Looks whether something changed that concerns the client.
    fn heed(&mut self, news: News) -> Result<(), Ended> {
        if news.is_stopping {
            return Err(Ended::Stopping);
        }
        let auth = self.front.auth.load_full();
        if let Some(identity) = &self.identity {
            let now = auth.renewed(identity, &self.auth).ok_or(Ended::UserGone)?;
            self.identity = Some(now);
        }
        self.auth = auth;
        Ok(())
    }
}

/// What is new, when something is.
async fn hear(news: &mut watch::Receiver<News>) -> News {
    match news.changed().await {
        Ok(()) => *news.borrow_and_update(),
        // The front is gone.
        Err(_) => News {
            is_stopping: true,
            ..News::default()
        },
    }
}

/// Returns when the server stops. Other news is heard afterwards.
async fn stops(news: &mut watch::Receiver<News>) {
    // An error means that the front is gone.
    let _ = news.wait_for(|news| news.is_stopping).await;
}
