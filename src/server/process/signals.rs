//! Signals to the process. They are caught before anything else is done: process 1 of a container has no default action for
//! them, and would not hear them while it loads its data.

use std::io;
use std::sync::Arc;

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::ending::FileNeed;
use super::runtime_files;
use super::supervisor::{self, State};
use crate::runtime;
use crate::server::Server;
use crate::server::monitoring::logging;
use crate::server::persistence::save::state::Occasion;
use crate::settings::Setting;

/// The signals that ask the process to end.
pub(in crate::server) struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    /// Catches them from now on. SIGHUP reopens the log file.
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

    /// The outcome of loading the data. A signal ends the process at once meanwhile: nothing was acknowledged that is not on
    /// disk, and what is there already need not be closed.
    #[expect(clippy::disallowed_methods, reason = "the log is still being read, so there is nothing to close")]
    pub(in crate::server) async fn unless_asked_to_end<T>(&mut self, loading: impl Future<Output = T>) -> T {
        tokio::select! {
            loaded = supervisor::during(State::Loading, loading) => loaded,
            (name, _) = self.next() => {
                tracing::warn!("Received {name} during loading, exiting now.");
                runtime_files::remove_all();
                std::process::exit(0);
            }
        }
    }

    /// Waits until the process is to end, and writes the file that a signal asks for; SHUTDOWN has done so.
    pub(in crate::server) async fn until_asked(&mut self, server: &Arc<Server>) {
        loop {
            let (name, setting) = tokio::select! {
                biased;
                () = server.shutdown_asked() => return,
                asked = self.next() => asked,
            };
            tracing::info!("{name}");
            let flags = server.settings.string(setting);
            let has = |flag: &str| flags.split(' ').any(|word| word == flag);
            if !server.saves_at_end(has("save"), has("nosave")) {
                server.ask_shutdown();
            } else {
                // Meanwhile a client or another signal may ask for an end without a file.
                let server = Arc::clone(server);
                let need = if has("force") { FileNeed::Never } else { FileNeed::IfComplete };
                runtime::spawn(async move {
                    if let Err(error) = server.save_and_end(need, Occasion::Exit).await {
                        tracing::error!(%error, "{name}: shutdown failed; the server keeps running");
                    }
                });
            }
        }
    }
}
