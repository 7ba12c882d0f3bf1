//! Searches in a run that has locked all slots. The shards omit the keys that the run wrote, which this node indexes.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::parts::{Part, kind_of};
use super::{Command, Key, TrialExecutor, encoded, failed};
use crate::ordered::IntoTree;
use crate::runtime::block_in_place;
use crate::script::NO_SEARCH;
use crate::search::{Definition, SearchError, invalid};
use crate::server::cross_shard::access::Stop;
use crate::server::cross_shard::refusal::Refusal;
use crate::server::search::SearchCommand;
use crate::shard::ExecuteOptions;
use crate::shard::search::Uncommitted;
use crate::types::{Db, ReadPolicy};

impl TrialExecutor {
    pub(super) fn search<'s>(&'s mut self, (spec, _, args): Command<'s>) -> BoxFuture<'s, Result<Vec<u8>, Stop>> {
        Box::pin(async move {
            let caller = self.caller.clone().ok_or_else(|| Stop::Failed(Refusal::Other(NO_SEARCH.to_string())))?;
            let (server, protocol) = (Arc::clone(&self.server), self.client.protocol());
            let options = ExecuteOptions {
                protocol,
                policy: server.read_policy().stricter(ReadPolicy::Lease),
                touch: false,
                count: false,
            };
            let command = SearchCommand::new(server, (spec, args), caller, options);
            let result = if self.has_replaced_databases {
                invalid("a search cannot follow a flush or SWAPDB in a script")
            } else if spec.lists_indexes() {
                command.run().await
            } else {
                match command.index(args[1]).await {
                    Ok(index) => command.read(&index, Some(self.uncommitted(&index).await?)).await,
                    Err(error) => Err(error),
                }
            };
            if result == Err(SearchError::Building) {
                return Err(Stop::Failed(Refusal::IndexUnbuilt));
            }
            Ok(result.unwrap_or_else(|error| encoded(protocol, |reply| reply.error(&error.to_string()))))
        })
    }

    /// Returns the keys covered by an index that the writes from position `first` on may have changed.
    fn written_keys(&self, index: &Definition, first: usize) -> BTreeSet<Key> {
        let keys = self.results.writes[first..].iter().filter_map(|(_, operation)| operation.written_keys()).flatten();
        keys.filter(|(db, key)| *db == Db(0) && index.covers(key)).map(|(db, key)| (db, key.to_vec())).into_set()
    }

    async fn uncommitted(&mut self, index: &Arc<Definition>) -> Result<&Uncommitted, Stop> {
        self.access.need_all_slots()?;
        let id = (index.id, index.version());
        let (known, mut own) = self.uncommitted.remove(&id).unwrap_or_else(|| (0, Uncommitted::new(index)));
        let (keys, mut documents) = (self.written_keys(index, known), Vec::new());
        let probes = Vec::from_iter(keys.iter().map(|(db, key)| Part::type_of(*db, key)));
        for (reply, key) in self.probe(probes).await?.into_iter().zip(keys) {
            own.remove(&key.1);
            documents.extend((kind_of(&reply)? == Some(own.kind())).then_some(key));
        }
        let (values, _) = self.fetch(&documents, Vec::new(), false).await?;
        let (encoding, time) = (self.server.settings.encoding(), self.access.time());
        let found = documents.iter().zip(values).filter_map(|(key, value)| Some((&key.1[..], value?)));
        block_in_place(|| own.add(found, &encoding, time)).map_err(failed)?;
        Ok(&self.uncommitted.entry(id).or_insert((self.results.writes.len(), own)).1)
    }
}
