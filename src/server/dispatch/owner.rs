//! Finds the shard that owns a slot, even if the routing table is stale.

use std::borrow::Cow;

use super::all_shards::CannotRead;
use crate::clock;
use crate::cluster::forwarding::reroute::Hints;
use crate::cluster::node::ask::{Question, Reply};
use crate::cluster::node::router::{Router, Target};
use crate::limits::FORWARD_TIMEOUT;
use crate::server::Server;
use crate::shard::Moved;
use crate::types::{ReadPolicy, ShardId, Slot};

impl Server {
    /// Returns a shard by its ID, even if it is not in `router`. `None` if it is deleted or unknown to this node.
    pub(in crate::server) fn target_of<'r>(&self, router: &'r Router, shard: ShardId) -> Option<Cow<'r, Target>> {
        router.find(shard).map(Cow::Borrowed).or_else(|| self.cluster.as_ref()?.newest_target(shard).map(Cow::Owned))
    }

    /// Returns the shard to try next for a slot: from the hints, else from the cluster's metadata, else from `router`,
    /// which must not be empty.
    pub(super) fn likely_owner<'r>(&self, router: &'r Router, hints: &Hints, slot: Slot) -> Cow<'r, Target> {
        let shard = self.cluster.as_ref().and_then(|node| hints.shard_of(&*node.state()?, slot));
        let by_table = || Cow::Borrowed(router.target(router.position_of(slot)));
        shard.and_then(|shard| self.target_of(router, shard)).unwrap_or_else(by_table)
    }

    /// Sends a request to the leader of the shard that owns a slot. Returns that shard and its reply.
    pub(in crate::server) async fn ask_owner(
        &self,
        slot: Slot,
        policy: ReadPolicy,
        question: impl Fn(ShardId) -> Question,
    ) -> Result<(Target, Reply), CannotRead> {
        let (deadline, mut hints) = (clock::instant() + FORWARD_TIMEOUT, Hints::default());
        while clock::instant() < deadline {
            hints.next_round().await;
            let target = self.likely_owner(&self.router(), &hints, slot).into_owned();
            match self.ask_with_policy(&target, &question(target.id()), policy).await? {
                Reply::Moved(sent_to) => hints.learn(&Moved { shard: target.id(), slots: vec![(slot, sent_to.0)] }),
                reply => return Ok((target, reply)),
            }
        }
        Err(CannotRead)
    }
}
