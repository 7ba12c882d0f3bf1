//! Writes point-in-time images of shards as an RDB file.

use std::fs::File;
use std::io;

use super::images::Images;
use super::ownership::ID_FIELD;
use super::values::{Format, write_values};
use crate::clock;
use crate::script::Libraries;
use crate::server::Server;
use crate::server::version::{KVORUM_VERSION, REDIS_VERSION};
use crate::settings::Setting;
use crate::shard::Feed;
use crate::storage::rdb::Dialect;
use crate::storage::rdb::file::FileWriter;

/// Writes the RDB file. If `replica` is set, keys that only kvorum can load are left out. Blocking.
pub(super) fn write_file(
    file: File,
    (directory_id, dialect): (&str, Dialect),
    libraries: &Libraries,
    images: Images,
    replica: Option<&Feed>,
    server: &Server,
) -> io::Result<File> {
    let settings = &server.settings;
    let format =
        Format { dialect, compress: settings.bool(Setting::Rdbcompression), is_for_replica: replica.is_some() };
    let mut writer = FileWriter::new(file, settings.bool(Setting::Rdbchecksum))?.with_dialect(dialect);
    writer.aux(b"redis-ver", REDIS_VERSION.as_bytes())?;
    writer.aux(b"redis-bits", b"64")?;
    writer.aux(b"ctime", (clock::now().0 / 1000).to_string().as_bytes())?;
    writer.aux(b"used-mem", crate::server::monitoring::memory::allocator().allocated.to_string().as_bytes())?;
    writer.aux(b"kvorum-ver", KVORUM_VERSION.as_bytes())?;
    writer.aux(ID_FIELD, directory_id.as_bytes())?;
    libraries.iter().try_for_each(|library| writer.library(&library.source.text))?;
    write_values(&mut writer, images.local, format, replica)?;
    for (source, covered) in images.remote {
        source.copy_to(&mut writer, (format, covered), server.log.reserve())?;
    }
    if let Some(warning) = writer.portability_warning() {
        tracing::warn!("{warning}");
    }
    writer.finish()
}
