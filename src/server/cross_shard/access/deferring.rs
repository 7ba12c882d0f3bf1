//! During a transaction's dry run (trial), batches the commands for other nodes, and continues with predicted replies
//! instead of waiting for each.

use super::{Access, Stop};
use crate::cluster::participants::Replica;
use crate::ordered::VecMap;
use crate::resp::ReplyReader;
use crate::server::cross_shard::mirrors::simple_command;
use crate::shard::locks::{Action, Outcome};
use crate::types::ShardId;

impl Access {
    /// Returns whether a shard's part of the trial runs on another node, and its calls are sent in batches.
    fn is_deferred(&self, shard: ShardId) -> bool {
        let trial = self.trial.as_ref().filter(|trial| trial.has_many_calls && self.hints.predictions.is_on());
        trial.is_some_and(|trial| match trial.replicas.get(&shard) {
            Some((replica, _)) => matches!(replica, Replica::At(_)),
            None => self.hints.predictions.has_unsent_for(shard) || self.routes.participants().local(shard).is_none(),
        })
    }

    pub(super) async fn act_or_predict(
        &mut self,
        actions: Vec<(ShardId, Action)>,
        may_predict: bool,
    ) -> Result<VecMap<ShardId, Vec<Outcome>>, Stop> {
        if self.client != self.deferring_client {
            self.check_predictions().await?;
            self.deferring_client = self.client;
        }
        for (shard, action) in &actions {
            if self.is_deferred(*shard) {
                self.mirror(*shard, action).await?;
            }
        }
        let (mut shares, mut remote, mut choices) = (VecMap::<ShardId, Vec<Action>>::new(), Vec::new(), VecMap::new());
        for (shard, action) in actions {
            if *choices.entry(shard).or_insert_with(|| self.is_deferred(shard)) {
                remote.push((shard, self.hints.predictions.tag(&action), action));
            } else {
                shares.entry(shard).or_default().push(action);
            }
        }
        let predictions = &mut self.hints.predictions;
        // The local copies of keys (mirrors) must see every action, even one whose outcome is not predicted.
        let mirrored = Vec::from_iter(remote.iter().map(|it| self.mirrors.run(&it.2, self.client.protocol())));
        let predicted: Option<Vec<Outcome>> = (remote.iter_mut().zip(mirrored))
            .map(|(call, mirrored)| may_predict.then(|| predictions.predict(&mut call.1, mirrored))?)
            .collect();
        let Some(predicted) = predicted else {
            let has_predicted = predictions.has_unsent();
            remote.into_iter().for_each(|(shard, tag, action)| predictions.defer(shard, action, tag, None));
            return self.send_deferred(shares, has_predicted).await;
        };
        let mut outcomes = self.act_on_shards(shares).await?;
        for ((shard, tag, action), outcome) in remote.into_iter().zip(predicted) {
            outcomes.entry(shard).or_default().push(outcome.clone());
            self.hints.predictions.defer(shard, action, tag, Some(outcome));
        }
        Ok(outcomes)
    }

    /// Sends the calls whose outcomes were predicted. If a prediction was wrong, marks the run as one to repeat.
    pub(in crate::server::cross_shard) async fn check_predictions(&mut self) -> Result<(), Stop> {
        if !self.hints.predictions.has_unsent() || self.failure.is_some() {
            return Ok(());
        }
        let client = std::mem::replace(&mut self.client, self.deferring_client);
        let sent = self.send_deferred(VecMap::new(), true).await;
        self.client = client;
        sent.map(drop)
    }

    async fn send_deferred(
        &mut self,
        mut shares: VecMap<ShardId, Vec<Action>>,
        has_predicted: bool,
    ) -> Result<VecMap<ShardId, Vec<Outcome>>, Stop> {
        shares.extend(self.hints.predictions.take_unsent());
        match self.act_on_shards(shares).await {
            Ok(mut outcomes) => {
                self.hints.predictions.check(&mut outcomes);
                Ok(outcomes)
            }
            // The failure may be due to a wrong prediction, or to the size of the batch.
            Err(Stop::Failed(_)) if has_predicted => {
                self.hints.predictions.give_up();
                Err(Stop::Retry)
            }
            Err(stop) => Err(stop),
        }
    }

    /// Fetches a local copy (mirror) of the action's key to predict replies from, if they were often mispredicted.
    async fn mirror(&mut self, shard: ShardId, action: &Action) -> Result<(), Stop> {
        let Some(wrong_calls) = self.hints.predictions.wants_mirror(action) else { return Ok(()) };
        let Some(command) = simple_command(action).filter(|it| self.mirrors.lack(it.db, it.args[1])) else {
            return Ok(());
        };
        let (db, key) = (command.db, command.args[1]);
        let args = vec![b"MEMORY".to_vec(), b"USAGE".to_vec(), key.to_vec()];
        let bytes = match self.ask(shard, Action::Command { db, args }).await? {
            Outcome::Replied { reply, .. } if reply.starts_with(b":") => ReplyReader::new(&reply).integer(),
            _ => 0,
        };
        if self.mirrors.add(db, key, bytes.unsigned_abs(), wrong_calls)
            && let Outcome::Fetched(value) = self.ask(shard, Action::Fetch { db, key: key.to_vec() }).await?
        {
            self.mirrors.load(&self.routes.server, self.time, value);
        }
        Ok(())
    }

    /// Runs an action that is needed only for predictions, after the calls that are not sent yet.
    async fn ask(&mut self, shard: ShardId, action: Action) -> Result<Outcome, Stop> {
        let tag = self.hints.predictions.tag(&action);
        self.hints.predictions.defer(shard, action, tag, None);
        self.send_deferred(VecMap::new(), true).await?.get_mut(&shard).and_then(Vec::pop).ok_or(Stop::Retry)
    }
}
