//! Executes a command or a script in a batch of its own.

use std::sync::Arc;

use crate::server::dispatch::dispatcher::{Dispatcher, Outcome};
use crate::server::dispatch::driven::Single;
use crate::server::dispatch::plan::{Place, Routed};
use crate::server::dispatch::request::Request;
use crate::shard::CommandBatch;
use crate::types::ReadPolicy;

impl Dispatcher<'_> {
    pub(super) fn execute_alone(&mut self, request: &mut Request<'_>, place: Place, policy: ReadPolicy) -> Outcome {
        let (spec, db, args) = request.command();
        self.begin_unlocked(request);
        if let Place::Shard(position) = place
            && self.router.target(position).serving().is_none()
        {
            // The leader's node counts the command.
            request.batches.push(Routed { position, slot: None }, spec, db, args);
            request.batches.demand(position, policy);
            return Outcome::Submit;
        }
        let (server, router, mut batch) = (Arc::clone(self.server), Arc::clone(self.router), CommandBatch::default());
        batch.push(spec, db, args);
        let mut single = Single::of(&server, request.session, batch, place == Place::Driver);
        single.options.policy = policy;
        let Place::Shard(position) = place else {
            return Outcome::Wait(Box::pin(async move { single.at_driver(&server).await.into() }));
        };
        let executing = Box::pin(async move { single.at_shard(&server, router.target(position)).await.into() });
        self.timed(request).record_on_completion(args, executing)
    }
}
