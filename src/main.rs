//! The `kvorum` binary: parses the command line, and runs a subcommand or the server.

use std::process::ExitCode;

use kvorum::cli::arguments::{Invocation, command};
use kvorum::cli::terminal::{print, print_error};
use kvorum::cli::{EXIT_ERROR, EXIT_OK, EXIT_USAGE, secrets};
use kvorum::server::persistence::repair;
use kvorum::server::process::{daemon, restart, runtime_files};

/// jemalloc keeps fragmentation low in a long-running process. INFO and MEMORY read its statistics.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc's configuration. The environment variable `_RJEM_MALLOC_CONF` overrides it.
///
/// - A background thread returns free memory to the system after a second, so that request threads need not.
/// - Large allocations are not padded by a page (`cache_oblivious`), because the engine's slabs and the reply chunks
///   have deliberately chosen sizes.
/// - There is one arena, because a shard's writes move between threads. With several, each would keep the memory that
///   evictions free in it.
/// - Size classes with few regions per slab get four-page slabs, because jemalloc never releases a slab's 128 bytes of
///   metadata.
mod allocator {
    #![allow(unsafe_code, reason = "jemalloc looks its configuration up by the name of a symbol")]

    // SAFETY: jemalloc declares this symbol as weak, for programs to define as a pointer to a NUL-terminated string. A
    // reference to a byte array that ends with NUL is such a pointer.
    #[unsafe(export_name = "_rjem_malloc_conf")]
    static MALLOC_CONF: &[u8; 149] =
        b"background_thread:true,dirty_decay_ms:1000,muzzy_decay_ms:0,cache_oblivious:false,\
        narenas:1,slab_sizes:512-512:4|1024-1024:4|2048-2048:4|4096-4096:4\0";
}

fn main() -> ExitCode {
    runtime_files::restrict_umask();
    let args: Vec<_> = std::env::args_os().collect();
    secrets::hide_from_process_list(&args);
    let invocation = match Invocation::parse(&args) {
        Ok(invocation) => invocation,
        Err(error) if error.use_stderr() => {
            print_error(secrets::usage_error(&error, &args));
            return ExitCode::from(EXIT_USAGE);
        }
        Err(error) => error.exit(),
    };
    let report = |error: &dyn std::fmt::Display| {
        print_error(secrets::without_passwords(format_args!("kvorum: {error}\n"), &args));
    };
    let with_code = |(text, is_complete)| Some((text, if is_complete { EXIT_OK } else { EXIT_ERROR }));
    let done: anyhow::Result<_> = match &invocation {
        Invocation::Cluster(options) => options.execute().map(Some).map_err(Into::into),
        Invocation::Backup(options) => options.execute().map(Some),
        Invocation::Import(options) => kvorum::cli::import(options).map(with_code).map_err(Into::into),
        Invocation::Export(options) => kvorum::cli::export(options).map(with_code).map_err(Into::into),
        Invocation::Repair(options) => repair::repair(options).map(|text| Some((text, EXIT_OK))),
        Invocation::Container(request) => kvorum::cli::ask_own_server(*request).map(Some),
        Invocation::Reference(reference) => {
            reference.generate(command()).map(|text| Some((text, EXIT_OK))).map_err(Into::into)
        }
        Invocation::Server { .. } => Ok(None),
    };
    match done {
        Ok(Some((text, code))) => {
            print(text);
            return ExitCode::from(code);
        }
        Err(error) => {
            report(&error);
            return ExitCode::from(EXIT_ERROR);
        }
        Ok(None) => {}
    }
    let settings = match invocation.settings() {
        Ok(settings) => settings,
        Err(error) => {
            let code = if error.is_usage() { EXIT_USAGE } else { EXIT_ERROR };
            report(&format_args!("{:#}", anyhow::Error::from(error)));
            return ExitCode::from(code);
        }
    };
    if matches!(invocation, Invocation::Server { only_checks: true, .. }) {
        let checked = kvorum::server::process::configuration::check(settings).map(print);
        let checked = checked.map_err(|error| report(&format_args!("{error:#}")));
        return ExitCode::from(if checked.is_ok() { EXIT_OK } else { EXIT_ERROR });
    }
    let input = settings.standard_input().map(<[u8]>::to_vec);
    match kvorum::server::serve(settings) {
        Ok(()) => ExitCode::from(EXIT_OK),
        Err(error) => {
            let error = restart::restart_if_needed(error, &args, input.as_deref());
            daemon::report_failure(&error);
            report(&format_args!("{error:#}"));
            ExitCode::from(EXIT_ERROR)
        }
    }
}
