//! Writes point-in-time images of shards as an RDB file.

use std::fs::File;
use std::io::{self, Write};

use tokio::sync::mpsc;

use super::images::Images;
use super::ownership::ID_FIELD;
use super::values::{Format, write_values};
use crate::clock;
use crate::limits::OUTPUT_TURN_BYTES;
use crate::script::Libraries;
use crate::server::Server;
use crate::server::version::{KVORUM_VERSION, REDIS_VERSION};
use crate::settings::Setting;
use crate::shard::{Change, Feed};
use crate::storage::rdb::Dialect;
use crate::storage::rdb::file::FileWriter;

/// How a file treats the keys that only kvorum can load.
#[derive(Clone, Copy)]
pub(super) enum Unportable<'f> {
    Keep,
    /// Leaves them out, and reports them to the feed.
    Skip(&'f Feed),
    /// Fails with [`io::ErrorKind::Unsupported`].
    Refuse,
}

/// Writes the RDB file. Blocking.
pub(super) fn write_file(
    file: File,
    (directory_id, dialect): (&str, Dialect),
    libraries: &Libraries,
    images: Images,
    unportable: Unportable<'_>,
    server: &Server,
) -> io::Result<File> {
    let settings = &server.settings;
    let replica = if let Unportable::Skip(feed) = unportable { Some(feed) } else { None };
    let format =
        Format { dialect, compress: settings.bool(Setting::Rdbcompression), is_for_replica: replica.is_some() };
    let mut writer = FileWriter::new(file, settings.bool(Setting::Rdbchecksum))?.with_dialect(dialect);
    writer.aux(b"redis-ver", REDIS_VERSION.as_bytes())?;
    writer.aux(b"redis-bits", b"64")?;
    writer.aux(b"ctime", (clock::wall().0 / 1000).to_string().as_bytes())?;
    writer.aux(b"used-mem", crate::server::monitoring::memory::allocator().allocated.to_string().as_bytes())?;
    writer.aux(b"kvorum-ver", KVORUM_VERSION.as_bytes())?;
    writer.aux(ID_FIELD, directory_id.as_bytes())?;
    write_definitions(&mut writer, libraries, server)?;
    write_values(&mut writer, images.local, format, replica)?;
    for (source, covered) in images.remote {
        source.copy_to(&mut writer, (format, covered), Some(server.log.reserve()))?;
    }
    match (unportable, writer.unportable()) {
        (Unportable::Refuse, Some((first, count))) => {
            let lost = format!("the replica cannot load {count} of the keys, such as {first}");
            return Err(io::Error::new(io::ErrorKind::Unsupported, lost));
        }
        (Unportable::Skip(feed), Some((first, _))) => feed.add(&Change::Skipped(first.clone())),
        _ => writer.portability_warning().into_iter().for_each(|warning| tracing::warn!("{warning}")),
    }
    writer.finish()
}

/// Sends a lossless RDB file in pieces, for `kvorum export`. Blocking.
pub(super) fn write_stream(pieces: mpsc::Sender<Vec<u8>>, images: Images, server: &Server) -> io::Result<()> {
    let compress = server.settings.bool(Setting::Rdbcompression);
    let format = Format { dialect: Dialect::Redis, compress, is_for_replica: false };
    let mut writer = FileWriter::new(Pipe(pieces), true)?;
    let libraries = server.known_scripts().libraries.clone();
    write_definitions(&mut writer, &libraries, server)?;
    write_values(&mut writer, images.local, format, None)?;
    for (source, covered) in images.remote {
        source.copy_to(&mut writer, (format, covered), None)?;
    }
    writer.end_stream()
}

fn write_definitions(writer: &mut FileWriter<impl Write>, libraries: &Libraries, server: &Server) -> io::Result<()> {
    libraries.iter().try_for_each(|library| writer.library(&library.source.text))?;
    server.catalog().commands().iter().try_for_each(|command| writer.index(command))
}

struct Pipe(mpsc::Sender<Vec<u8>>);

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(OUTPUT_TURN_BYTES)];
        self.0.blocking_send(piece.to_vec()).or(Err(io::ErrorKind::BrokenPipe))?;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
