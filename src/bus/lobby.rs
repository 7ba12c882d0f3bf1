//! A bounded pool of places for unauthenticated or guest connections, each with a time limit. The TLS client port and
//! the HTTP server use it too.
//!
//! Every new connection is admitted, so a flood of unauthenticated peers cannot lock a node out. A full lobby evicts
//! the oldest connection from the address that has the most connections.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

pub(crate) struct Lobby {
    places_max: usize,
    stay_max: Duration,
    /// Oldest first.
    visitors: Mutex<Vec<PendingConnection>>,
}

struct PendingConnection {
    from: IpAddr,
    leave: Arc<Notify>,
}

/// A connection's place in the lobby, which is freed on drop.
pub(crate) struct Place {
    lobby: Arc<Lobby>,
    leave: Arc<Notify>,
    until: Instant,
}

impl Lobby {
    pub(crate) fn new(places_max: usize, stay_max: Duration) -> Arc<Self> {
        Arc::new(Self { places_max, stay_max, visitors: Mutex::default() })
    }

    /// Takes a place, evicting another connection if the lobby is full.
    pub(crate) fn enter(self: &Arc<Self>, from: IpAddr) -> Place {
        let leave = Arc::new(Notify::new());
        let mut visitors = self.visitors.lock();
        if visitors.len() >= self.places_max {
            let leaver = eviction_victim(&visitors);
            visitors.remove(leaver).leave.notify_one();
        }
        visitors.push(PendingConnection { from, leave: Arc::clone(&leave) });
        drop(visitors);
        Place { lobby: Arc::clone(self), leave, until: Instant::now() + self.stay_max }
    }
}

fn eviction_victim(visitors: &[PendingConnection]) -> usize {
    let mut crowds = HashMap::<IpAddr, usize>::new();
    for visitor in visitors {
        *crowds.entry(visitor.from).or_default() += 1;
    }
    let largest = crowds.values().max().copied().unwrap_or_default();
    visitors.iter().position(|visitor| crowds[&visitor.from] == largest).unwrap_or_default()
}

impl Place {
    /// Waits until the connection must be closed, because it was evicted or its time is up.
    pub(crate) async fn is_lost(&self) {
        let _ = tokio::time::timeout_at(self.until, self.leave.notified()).await;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.lobby.visitors.lock().retain(|visitor| !Arc::ptr_eq(&visitor.leave, &self.leave));
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    fn is_lost(place: &Place) -> bool {
        pin!(place.is_lost()).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[tokio::test(start_paused = true)]
    async fn a_crowd_makes_room_for_others() {
        let lobby = Lobby::new(4, Duration::from_secs(10));
        let [crowd, other]: [IpAddr; 2] = [[10, 0, 0, 1].into(), [10, 0, 0, 2].into()];
        let node = lobby.enter(other);
        let places: Vec<Place> = (0..5).map(|_| lobby.enter(crowd)).collect();
        let lost: Vec<bool> = places.iter().map(is_lost).collect();
        assert_eq!(lost, [true, true, false, false, false]);
        assert!(!is_lost(&node), "who comes alone keeps his place");
        drop(places);
        assert_eq!(lobby.visitors.lock().len(), 1);
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert!(is_lost(&node), "no connection stays forever");
    }
}
