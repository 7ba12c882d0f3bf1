//! The `FT.*` commands.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::caller::Caller;
use super::cursors::{self, Cursor};
use super::fan_out::FanOut;
use super::messages::{CursorRequest, Message};
use super::rounds::{QUICK_ROWS_MAX, Rounds, aside};
use crate::acl::{Context, Denial};
use crate::command::{CommandError, CommandSpec, find};
use crate::limits::FORWARD_TIMEOUT;
use crate::ordered::{IntoTree, VecMap};
use crate::resp::{Protocol, Reply, ReplyReader};
use crate::search::{Arguments, Definition, Result, SearchError, TIME_MAX, invalid, quoted};
use crate::server::Server;
use crate::server::connection::session::Session;
use crate::server::dispatch::driven::execute_batch;
use crate::server::replies::{LateReply, Pending, lossy};
use crate::settings::Setting;
use crate::shard::search::{KEYS_PER_ANSWER, Output, Task, Uncommitted};
use crate::shard::{CLIENT_LEFT, CommandBatch, ExecuteOptions};
use crate::types::{Db, NodeId};
use crate::{clock, runtime};

/// The number of documents that FT.DROPINDEX deletes per batch.
const DELETED_PER_BATCH: usize = 1000;

pub(in crate::server) struct Command {
    server: Arc<Server>,
    spec: &'static CommandSpec,
    /// `args[0]` is the command's declared name, even if it was renamed.
    args: Vec<Vec<u8>>,
    caller: Arc<Caller>,
    options: ExecuteOptions,
}

impl Server {
    /// Returns the timeout of a search that has no TIMEOUT option. It also bounds a transaction's wait for an index.
    pub(in crate::server) fn search_timeout(&self) -> Duration {
        let time = Duration::from_millis(self.settings.unsigned(Setting::SearchTimeout));
        if time.is_zero() { TIME_MAX } else { time.min(TIME_MAX) }
    }
}

impl Caller {
    pub(in crate::server) fn of(session: &Session) -> Arc<Self> {
        let (client, user) = (Arc::clone(&session.client), Arc::clone(&session.user));
        let context = if session.is_in_exec { Context::Multi } else { Context::TopLevel };
        Arc::new(Self { client, user, context, hit_index_build: false.into() })
    }
}

pub(in crate::server) fn execute(
    server: &Arc<Server>,
    session: &Session,
    args: &[&[u8]],
) -> std::result::Result<Pending, CommandError> {
    let spec = find(args[0]).expect("the dispatcher has found it");
    if spec.name == "FT.CREATE" && session.db != Db(0) {
        return Err(CommandError::Static("ERR Cannot create index on db != 0"));
    }
    if spec.is_write() && session.db != Db(0) {
        return Err(CommandError::Static("ERR indexes belong to database 0; select it to change them"));
    }
    spec.is_write().then(|| server.refusal_without_keys(spec, None)).flatten().map_or(Ok(()), Err)?;
    let options = ExecuteOptions { policy: session.read_policy.unwrap_or(server.read_policy()), ..session.options() };
    let command = Command::new(Arc::clone(server), (spec, args), Caller::of(session), options);
    // The command may hold locks, so spawn a task that completes even if the client disconnects.
    let (protocol, running) = (session.protocol, runtime::spawn(session.on_behalf(async move { command.run().await })));
    Ok(Box::pin(async move {
        let result = running.await.unwrap_or_else(|_| invalid("the command was interrupted; see the server's log"));
        result.map(LateReply::from).unwrap_or_else(|error| LateReply::error(&error.to_string(), protocol))
    }))
}

fn words(outputs: Vec<Output>) -> BTreeSet<Vec<u8>> {
    outputs.into_iter().flat_map(|output| if let Output::Words(words) = output { words } else { Vec::new() }).into_set()
}

impl Command {
    pub(in crate::server) fn new(
        server: Arc<Server>,
        (spec, args): (&'static CommandSpec, &[&[u8]]),
        caller: Arc<Caller>,
        options: ExecuteOptions,
    ) -> Self {
        let args = [spec.name.as_bytes()].iter().chain(&args[1..]).map(|arg| arg.to_vec()).collect();
        Self { server, spec, args, caller, options }
    }

    /// Executes a command that reads the documents of an index.
    pub(in crate::server) async fn read(
        &self,
        index: &Arc<Definition>,
        uncommitted: Option<&Uncommitted>,
    ) -> Result<Vec<u8>> {
        let fan_out = FanOut { uncommitted, ..self.fan_out(index) };
        match self.spec.name {
            "FT.INFO" => {
                let outputs = fan_out.round(&Arc::new(Task::Summary), false).await?.into_iter();
                let summary =
                    outputs.filter_map(|it| if let Output::Summary(summary) = it { Some(summary) } else { None }).sum();
                Ok(self
                    .reply(|reply| index.describe(&summary, self.server.search.cursors.lock().counts(index.id), reply)))
            }
            "FT.TAGVALS" => {
                let tags = words(fan_out.consistently(Task::Tags(self.args[2].clone())).await?);
                Ok(self.set(tags.iter().map(Vec::as_slice).collect()))
            }
            _ => self.search(fan_out).await,
        }
    }

    pub(in crate::server) async fn run(&self) -> Result<Vec<u8>> {
        let args = Vec::from_iter(self.args.iter().map(Vec::as_slice));
        match self.spec.name {
            "FT.SEARCH" | "FT.AGGREGATE" | "FT.HYBRID" | "FT.INFO" | "FT.TAGVALS" => {
                self.read(&self.index(args[1]).await?, None).await
            }
            "FT.CURSOR" => self.cursor(Arguments(&args[1..])).await,
            "FT._LIST" => {
                let catalog = match self.options.policy.asks_majority() {
                    true => self.server.current_catalog().await?,
                    false => self.server.catalog(),
                };
                Ok(self.set(catalog.indexes().filter(|it| self.check(it, false).is_ok()).map(|it| it.name()).collect()))
            }
            "FT.ALIASLIST" if self.index(args[1]).await?.name() != args[1] => {
                Err(SearchError::NoIndex(quoted(args[1])))
            }
            "FT.ALIASLIST" => Ok(self.set(self.server.catalog().aliases_of(args[1]))),
            name => {
                if name.starts_with("FT.DROP") {
                    self.delete_documents(args[1], Arguments(&args[2..])).await?;
                }
                self.server.change_indexes(&args, &|index| self.authorize(index, true)).await?;
                Ok(self.reply(|reply| reply.ok()))
            }
        }
    }

    fn reply(&self, write: impl FnOnce(&mut Reply<'_>)) -> Vec<u8> {
        let mut out = Vec::new();
        write(&mut Reply::new(&mut out, self.options.protocol));
        out
    }

    fn set(&self, words: Vec<&[u8]>) -> Vec<u8> {
        self.reply(|reply| {
            reply.set(words.len());
            words.iter().for_each(|word| reply.bulk(word));
        })
    }

    fn check(&self, index: &Definition, writes: bool) -> std::result::Result<(), Denial> {
        let args = Vec::from_iter(self.args.iter().take(2).map(Vec::as_slice));
        self.caller.user.permissions().check_prefixes(self.spec, &args, &index.prefixes, writes)
    }

    fn authorize(&self, index: &Definition, writes: bool) -> Result<()> {
        self.check(index, writes).map_err(|denial| {
            let Caller { client, user, context, .. } = &*self.caller;
            self.server.log_denial(client, user.name(), &denial, *context);
            SearchError::Unavailable(denial.error(user.name()))
        })
    }

    /// Looks up an index, and checks that the user may read it.
    pub(in crate::server) async fn index(&self, name: &[u8]) -> Result<Arc<Definition>> {
        let index = match self.server.catalog().find(name) {
            Ok(index) => Arc::clone(index),
            Err(_) => Arc::clone(self.server.current_catalog().await?.find(name)?),
        };
        self.authorize(&index, false).map(|()| index)
    }

    fn fan_out<'f>(&'f self, index: &'f Arc<Definition>) -> FanOut<'f> {
        let deadline = clock::instant() + self.server.search_timeout();
        FanOut { server: &self.server, index, policy: self.options.policy, deadline, uncommitted: None }
    }

    async fn search(&self, fan_out: FanOut<'_>) -> Result<Vec<u8>> {
        let (mut command, dialect, begun) =
            (self.args.clone(), self.server.settings.int(Setting::SearchDefaultDialect), clock::instant());
        if dialect > 1 && self.spec.name != "FT.HYBRID" {
            // Pass the default dialect to the shards inside the command. A DIALECT from the client comes later, and so
            // overrides it.
            command.splice(3..3, ["DIALECT".into(), dialect.to_string().into()]);
        }
        let rounds = Rounds::parse(fan_out.index, command)?;
        let (timeout, cursor) = (rounds.request.timeout.unwrap_or(self.server.search_timeout()), rounds.request.cursor);
        let fan_out = FanOut { deadline: clock::instant() + timeout, ..fan_out };
        let max_bytes = cursor.map_or(0, |_| cursors::snapshots_max_bytes(&self.server));
        let room = || self.server.search.cursors.lock().room_for_snapshot(max_bytes);
        let (mut results, stream) = rounds.run(&fan_out, &room).await?;
        let Some((rows_per_read, idle_max)) = cursor else {
            return Ok(aside(results.count() > QUICK_ROWS_MAX, || {
                self.reply(|reply| match self.spec.name {
                    "FT.HYBRID" => results.write_fused(begun.elapsed(), reply),
                    _ => results.write(usize::MAX, reply),
                })
            }));
        };
        let cursor = Cursor {
            index: Arc::clone(fan_out.index),
            policy: fan_out.policy,
            timeout,
            results,
            stream,
            rows_per_read,
            idle_max,
        };
        let node = self.server.cluster.as_ref().map_or(NodeId(0), |node| node.number);
        let id = self.server.search.cursors.lock().admit(node, &cursor)?;
        let first = cursor.read(&self.server, self.cursor_request(fan_out.index, id)).await;
        self.server.search.cursors.lock().rewind(id);
        self.server.drop_cursors_for_memory();
        // After an error the client does not learn the cursor's ID, so delete the cursor.
        first.inspect_err(|_| self.server.search.cursors.lock().remove(id))
    }

    fn cursor_request(&self, index: &Definition, id: u64) -> CursorRequest {
        CursorRequest {
            index: index.id,
            id,
            deletes: false,
            count: None,
            is_resp3: self.options.protocol == Protocol::Resp3,
        }
    }

    async fn cursor(&self, mut args: Arguments<'_>) -> Result<Vec<u8>> {
        let deletes = args.choice("FT.CURSOR", &[("READ", false), ("DEL", true)])?;
        let (index, id) = (self.index(args.value("FT.CURSOR")?).await?, args.integer("the cursor", 0..=usize::MAX)?);
        let count = args.accept("COUNT").then(|| args.integer("COUNT", 1..=usize::MAX)).transpose()?;
        args.end()?;
        let request = CursorRequest { deletes, count, ..self.cursor_request(&index, id as u64) };
        let own = cursors::serve(&self.server, request).await;
        let (true, Some(node)) = (own == request.not_found(), self.server.cluster.as_ref()) else { return own };
        let all = node.state().map(|it| Vec::from_iter(it.nodes.keys().copied())).unwrap_or_default();
        for other in all {
            if other != node.number
                && request.may_be_on(other)
                && let Some(found) = Message::Cursor(request)
                    .send_while_up::<Result<Vec<u8>>>(node, other, TIME_MAX + FORWARD_TIMEOUT)
                    .await
                && found != own
            {
                return found;
            }
        }
        own
    }

    /// Deletes an index's documents, if the command asks for that. The index is dropped only afterwards, so an
    /// interrupted command can be repeated.
    async fn delete_documents(&self, name: &[u8], mut args: Arguments<'_>) -> Result<()> {
        let deletes = if self.spec.name == "FT.DROP" { !args.accept("KEEPDOCS") } else { args.accept("DD") };
        // Some versions of redis-py send an empty argument in place of the option.
        args.accept("");
        args.end()?;
        let index = match self.index(name).await {
            Err(SearchError::NoIndex(_)) => return Err(SearchError::NothingToDrop),
            found if deletes => found?,
            _ => return Ok(()),
        };
        self.authorize(&index, true)?;
        let unlink = find(b"UNLINK").expect("it is in the table");
        loop {
            let keys = words(self.fan_out(&index).round(&Arc::new(Task::Keys), false).await?);
            if self.caller.client.mailbox.requester().is_some_and(|requester| !requester.make_unstoppable()) {
                return Err(SearchError::Unavailable(CLIENT_LEFT.to_owned()));
            }
            let (router, mut by_shard) = (self.server.router(), VecMap::<usize, Vec<&[u8]>>::new());
            keys.iter().for_each(|key| by_shard.entry(router.position_of_key(key)).or_default().push(key));
            for (position, keys) in by_shard {
                for keys in keys.chunks(DELETED_PER_BATCH) {
                    let (mut batch, mailbox) = (CommandBatch::default(), self.caller.client.mailbox.sibling());
                    keys.iter().for_each(|key| batch.push_write(unlink, Db(0), &[b"UNLINK", key]));
                    let replies =
                        execute_batch(&self.server, router.target(position), &mut batch, &mailbox, self.options).await;
                    if let Some(error) =
                        ReplyReader::new(&replies.bytes.into_vec()).find_map(|it| ReplyReader::new(it).error())
                    {
                        return Err(SearchError::Unavailable(lossy(error).into_owned()));
                    }
                }
            }
            if keys.len() < KEYS_PER_ANSWER {
                return Ok(());
            }
        }
    }
}
