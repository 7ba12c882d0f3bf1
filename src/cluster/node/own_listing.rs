//! Builds this node's listing from its settings and its open member ports.

use std::net::{IpAddr, UdpSocket};

use super::listings::{Listing, MemberPorts};
use super::{ClusterNode, addresses};
use crate::cluster::metadata::state::ClusterState;
use crate::settings::Setting;

impl ClusterNode {
    /// Updates this node's listing. If clients may be unable to reach an `open` port because of NAT or port mapping,
    /// returns the setting that would announce it.
    pub(crate) fn list_itself(&self, state: &ClusterState, open: MemberPorts) -> Option<Setting> {
        let (settings, endpoint) = (&self.factory.settings, addresses::endpoint(self));
        let record = state.record_at(self.number, &endpoint)?;
        let is_behind_nat = record.host.parse().is_ok_and(|ip: IpAddr| {
            UdpSocket::bind((ip, 0)).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)
        });
        let mut missing = None;
        let mut announced = |is_tls, own: Option<u16>, setting| {
            let open = open.get(is_tls)?;
            let is_mapped = is_behind_nat || endpoint.client_port(record.port, is_tls) != own;
            let port = settings.port(setting).or((!is_mapped).then_some(open));
            missing = missing.or(port.is_none().then_some(setting));
            port
        };
        let member_ports = MemberPorts {
            plain: announced(false, Some(endpoint.port), Setting::ClusterAnnounceMemberPort),
            tls: announced(true, endpoint.tls_port, Setting::ClusterAnnounceMemberTlsPort),
        };
        let hostname = settings.string(Setting::ClusterAnnounceHostname).to_string();
        self.listings.note(self.number, Listing { hostname, member_ports });
        missing
    }
}
