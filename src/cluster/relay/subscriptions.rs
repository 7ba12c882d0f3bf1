//! Requests between nodes about their clients' subscriptions: the counts for PUBSUB, and slot leases
//! (`pubsub::slot_leases`).

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::OptionFuture;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::bus::Class;
use crate::cluster::node::{ClusterNode, services};
use crate::limits::PUBSUB_QUESTIONS_IN_FLIGHT_MAX;
use crate::pubsub::{Selection, SlotBits, SubscriberCounts, Subscription, Unannounced};
use crate::runtime::join_all;
use crate::types::NodeId;

/// How long SPUBLISH waits for a node's subscriber count.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);

pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>) {
    let count = node.handler(|node, _, (kind, selection): (Subscription, Selection)| async move {
        Ok(node.factory.pubsub.subscribers(kind, &selection))
    });
    let grant = node.handler(|node, peer, ()| async move { Ok(node.factory.pubsub.slot_leases.grant(peer)) });
    let revoke = node.handler(|node, peer, ()| async move {
        node.factory.pubsub.give_up_lease_of(peer);
        Ok(())
    });
    node.bus.serve(services::COUNT_SUBSCRIBERS, count);
    node.bus.serve(services::GRANT_SLOT_LEASE, grant);
    node.bus.serve(services::REVOKE_SLOT_LEASE, revoke);
}

impl ClusterNode {
    /// Counts the subscribers on all responding nodes. Messages would not reach an unresponsive node anyway.
    pub async fn subscribers(&self, kind: Subscription, selection: &Selection) -> SubscriberCounts {
        let mut counts = self.factory.pubsub.subscribers(kind, selection);
        let Some(state) = self.state() else { return counts };
        let question = (kind, selection);
        let peers = state.nodes.keys().filter(|&&peer| peer != self.number);
        let asking: Vec<_> =
            peers.map(|&peer| self.call::<_, SubscriberCounts>(peer, services::COUNT_SUBSCRIBERS, &question)).collect();
        let mut answers = futures_util::stream::iter(asking).buffer_unordered(PUBSUB_QUESTIONS_IN_FLIGHT_MAX);
        while let Some(answer) = answers.next().await {
            for (name, count) in answer.unwrap_or_default() {
                *counts.entry(name).or_default() += count;
            }
        }
        counts
    }

    /// Returns the known number of a shard channel's subscribers on other nodes. If some nodes have not sent their
    /// counts, also returns a future that queries them.
    pub(crate) fn count_remote_subscribers(
        self: &Arc<Self>,
        channel: &[u8],
    ) -> (usize, Option<impl Future<Output = usize> + use<>>) {
        let (pubsub, mut known, mut peers) = (&self.factory.pubsub, 0, Vec::new());
        for (peer, count) in pubsub.peers_wanting(channel).into_iter().filter(|&(peer, _)| !self.is_down(peer)) {
            match count {
                Some(count) => known += count,
                None => peers.push(peer),
            }
        }
        if peers.is_empty() {
            return (known, None);
        }
        let (node, channel) = (Arc::clone(self), channel.to_vec());
        let counting = async move {
            let question = (Subscription::ShardChannel, Selection::Named(vec![channel]));
            let mut asking = Vec::new();
            for &peer in &peers {
                let counts = node.call::<_, SubscriberCounts>(peer, services::COUNT_SUBSCRIBERS, &question);
                asking.push(timeout(COUNT_TIMEOUT, counts));
            }
            let answers = join_all(asking).await;
            let answers = peers.into_iter().zip(answers);
            let counts = answers.filter_map(|(peer, answer)| Some((peer, answer.ok()?.ok()?.into_values().next()?)));
            let (counts, queues) = (Vec::from_iter(counts), node.factory.pubsub.peers());
            counts.iter().filter_map(|(peer, _)| queues.get(peer)).for_each(|peer| peer.queue.await_confirmation());
            let late = node.confirm_messages(|id| counts.iter().any(|&(peer, _)| peer == id)).await;
            counts.iter().filter(|(peer, _)| !late.contains(peer)).map(|(_, count)| count).sum::<usize>()
        };
        (known, Some(counting))
    }

    /// Asks a peer for the slots in which it has subscribers.
    pub(super) async fn request_slot_lease(&self, peer: NodeId) -> Option<SlotBits> {
        self.call_on(Class::Publish, peer, services::GRANT_SLOT_LEASE, &()).await.ok()
    }

    /// Waits until the other nodes count this node's subscribers, and send it the messages of its new subscriptions.
    pub(crate) async fn announce_subscriptions(&self, change: Unannounced) {
        let revoking = (change == Unannounced::ShardChannels).then(|| self.revoke_outdated_slot_leases());
        tokio::join!(OptionFuture::from(revoking), self.flush_queues());
    }

    async fn revoke_outdated_slot_leases(&self) {
        let leases = &self.factory.pubsub.slot_leases;
        let revoke = |(holder, end): (NodeId, Instant)| async move {
            match timeout_at(end, self.call(holder, services::REVOKE_SLOT_LEASE, &())).await {
                Ok(Ok(())) => leases.note_revoked(holder, end),
                Ok(Err(_)) | Err(_) => sleep_until(end).await,
            }
        };
        if let Some(end) = leases.unknown_holders_until() {
            sleep_until(end).await;
        }
        join_all(leases.outdated().into_iter().map(revoke)).await;
    }
}
