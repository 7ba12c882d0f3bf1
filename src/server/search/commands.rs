//! The `FT.*` commands.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::caller::Caller;
use super::cursors::CursorRequest;
use super::fan_out::FanOut;
use super::messages::Message;
use crate::acl::{Context, Denial};
use crate::command::{CommandError, CommandSpec, find};
use crate::limits::FORWARD_TIMEOUT;
use crate::resp::{Protocol, Reply, ReplyReader};
use crate::runtime::block_in_place;
use crate::search::{
    Arguments, Budget, Definition, Part, Request, Result, SearchError, Statistics, TIME_DEFAULT, invalid, quoted,
};
use crate::server::Server;
use crate::server::connection::session::Session;
use crate::server::dispatch::gather::execute_batch;
use crate::server::replies::{LateReply, Pending, lossy};
use crate::shard::search::{KEYS_PER_ANSWER, Output, Task, Uncommitted};
use crate::shard::{CommandBatch, ExecuteOptions};
use crate::types::{Db, NodeId};
use crate::{clock, runtime};

/// With more rows or bytes, merging and parsing hand the thread's other tasks over.
const QUICK_ROWS_MAX: usize = 1000;
const QUICK_BYTES_MAX: usize = 64 << 10;
/// The keys in one of FT.DROPINDEX's batches.
const DELETED_PER_BATCH: usize = 1000;

/// A command in progress.
pub(in crate::server) struct Command {
    server: Arc<Server>,
    spec: &'static CommandSpec,
    /// The name is the declared one.
    args: Vec<Vec<u8>>,
    caller: Arc<Caller>,
    options: ExecuteOptions,
}

impl Caller {
    pub(in crate::server) fn of(session: &Session) -> Arc<Self> {
        let (client, user) = (Arc::clone(&session.client), Arc::clone(&session.user));
        let context = if session.is_in_exec { Context::Multi } else { Context::TopLevel };
        Arc::new(Self { client, user, context, has_met_build: false.into() })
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
    // It goes on if its client leaves, because it may hold locks.
    let (server, protocol, running) =
        (Arc::clone(server), session.protocol, runtime::spawn(async move { command.run().await }));
    Ok(Box::pin(async move {
        let result = running.await.unwrap_or_else(|_| invalid("the command was interrupted; see the server's log"));
        result.map(LateReply::from).unwrap_or_else(|error| {
            server.counters.errors.count(&error.to_string());
            LateReply::error(&error.to_string(), protocol)
        })
    }))
}

fn aside<T>(is_long: bool, work: impl FnOnce() -> T) -> T {
    if is_long { block_in_place(work) } else { work() }
}

fn words(outputs: Vec<Output>) -> BTreeSet<Vec<u8>> {
    outputs.into_iter().flat_map(|output| if let Output::Words(words) = output { words } else { Vec::new() }).collect()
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
        index: &Definition,
        uncommitted: Option<&Uncommitted>,
    ) -> Result<Vec<u8>> {
        let fan_out = FanOut { uncommitted, ..self.fan_out(index) };
        match self.spec.name {
            "FT.INFO" => {
                let outputs = fan_out.round(&Arc::new(Task::Summary), false).await?.into_iter();
                let summary =
                    outputs.filter_map(|it| if let Output::Summary(summary) = it { Some(summary) } else { None }).sum();
                Ok(self.reply(|reply| index.describe(&summary, reply)))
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
            "FT.SEARCH" | "FT.AGGREGATE" | "FT.INFO" | "FT.TAGVALS" => {
                self.read(&*self.index(args[1]).await?, None).await
            }
            "FT.CURSOR" => self.cursor(Arguments(&args[1..])).await,
            "FT._LIST" => {
                let catalog = self.server.catalog();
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

    /// An index that the user may read.
    pub(in crate::server) async fn index(&self, name: &[u8]) -> Result<Arc<Definition>> {
        let index = match self.server.catalog().find(name) {
            Ok(index) => Arc::clone(index),
            Err(_) => Arc::clone(self.server.current_catalog().await?.find(name)?),
        };
        self.authorize(&index, false).map(|()| index)
    }

    fn fan_out<'f>(&'f self, index: &'f Definition) -> FanOut<'f> {
        let deadline = clock::instant() + TIME_DEFAULT;
        FanOut { server: &self.server, index, policy: self.options.policy, deadline, uncommitted: None }
    }

    async fn search(&self, fan_out: FanOut<'_>) -> Result<Vec<u8>> {
        let (index, args) = (fan_out.index, Vec::from_iter(self.args.iter().map(Vec::as_slice)));
        let is_long = args.iter().map(|it| it.len()).sum::<usize>() > QUICK_BYTES_MAX;
        let request = aside(is_long, || Request::parse(index, &args))?;
        let (fan_out, mut statistics) =
            (FanOut { deadline: clock::instant() + request.timeout, ..fan_out }, None::<Statistics>);
        if request.needs_statistics() && fan_out.is_divided() {
            for output in fan_out.round(&Arc::new(Task::Statistics(self.args.clone())), false).await? {
                if let Output::Statistics(own) = output {
                    statistics.get_or_insert_default().add(own);
                }
            }
        }
        let outputs = fan_out.consistently(Task::Run(self.args.clone(), statistics)).await?.into_iter();
        let parts =
            Vec::from_iter(outputs.filter_map(|it| if let Output::Part(part) = it { Some(part) } else { None }));
        aside(request.is_aggregation() || parts.iter().map(Part::size).sum::<usize>() > QUICK_ROWS_MAX, || {
            let mut results = request.merge(parts, &Budget::until(fan_out.deadline))?;
            let Some(options) = request.cursor else { return Ok(self.reply(|reply| results.write(usize::MAX, reply))) };
            let (node, mut cursors) = (self.server.cluster.as_ref(), self.server.search.cursors.lock());
            let id = cursors.open(node.map_or(NodeId(0), |node| node.number), index.id, results, options)?;
            cursors.serve(self.cursor_request(index, id))
        })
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
        let own = self.server.search.cursors.lock().serve(request);
        let (Err(_), Some(node)) = (&own, self.server.cluster.as_ref()) else { return own };
        let all = node.state().map(|it| Vec::from_iter(it.nodes.keys().copied())).unwrap_or_default();
        for other in all {
            if other != node.number
                && request.may_be_on(other)
                && let Some(found @ Ok(_)) = Message::Cursor(request).send(node, other, FORWARD_TIMEOUT).await
            {
                return found;
            }
        }
        own
    }

    /// The index is dropped afterwards, so a command that was interrupted can be repeated.
    async fn delete_documents(&self, name: &[u8], mut args: Arguments<'_>) -> Result<()> {
        let deletes = if self.spec.name == "FT.DROP" { !args.accept("KEEPDOCS") } else { args.accept("DD") };
        // Some versions of redis-py send an empty word in place of the option.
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
            let (router, mut by_shard) = (self.server.router(), BTreeMap::<usize, Vec<&[u8]>>::new());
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
