//! Signal handling. The handlers are installed before the data is loaded, because PID 1 of a container has no default
//! signal actions and would ignore signals meanwhile.

use std::io;
use std::sync::Arc;

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::ending::SaveRequirement;
use super::runtime_files;
use super::supervisor::{self, State};
use crate::runtime;
use crate::server::Server;
use crate::server::monitoring::logging;
use crate::server::persistence::save::state::Occasion;
use crate::settings::Setting;

pub(in crate::server) struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    /// Installs the handlers. SIGHUP reopens the log file.
    pub(in crate::server) fn catch() -> io::Result<Self> {
        let mut hangup = signal(SignalKind::hangup())?;
        runtime::spawn(async move {
            while hangup.recv().await.is_some() {
                logging::reopen();
            }
        });
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    async fn next(&mut self) -> (&'static str, Setting) {
        tokio::select! {
            _ = self.terminate.recv() => ("SIGTERM", Setting::ShutdownOnSigterm),
            _ = self.interrupt.recv() => ("SIGINT", Setting::ShutdownOnSigint),
        }
    }

    /// Runs a step of loading the data. SIGTERM or SIGINT during it exits the process immediately, without closing the
    /// log. As in a crash of the process, a durable server loses no acknowledged write.
    #[expect(clippy::disallowed_methods, reason = "the log is still being read, so there is nothing to close")]
    pub(in crate::server) async fn exit_on_signal_during<T>(&mut self, loading: impl Future<Output = T>) -> T {
        tokio::select! {
            loaded = supervisor::during(State::Loading, loading) => loaded,
            (name, _) = self.next() => {
                tracing::warn!("Received {name} during loading, exiting now.");
                runtime_files::remove_all();
                std::process::exit(0);
            }
        }
    }

    /// Waits for a shutdown request. A signal also starts the final save, if configured. SHUTDOWN does its own save.
    pub(in crate::server) async fn wait_for_shutdown(&mut self, server: &Arc<Server>) {
        loop {
            let (name, setting) = tokio::select! {
                biased;
                () = server.shutdown_asked() => return,
                asked = self.next() => asked,
            };
            tracing::info!("{name}");
            let flags = server.settings.string(setting);
            let has = |flag: &str| flags.split(' ').any(|word| word == flag);
            if !server.saves_on_shutdown(has("save"), has("nosave")) {
                server.ask_shutdown();
            } else {
                // Use a separate task, so that a client or another signal can still request a shutdown without a save.
                let server = Arc::clone(server);
                let need = if has("force") { SaveRequirement::Never } else { SaveRequirement::IfComplete };
                runtime::spawn(async move {
                    if let Err(error) = server.save_and_shut_down(need, Occasion::Exit).await {
                        tracing::error!(%error, "{name}: shutdown failed; the server keeps running");
                    }
                });
            }
        }
    }
}
