//! Writes the keys of images to an RDB file, or to a fragment of one.

use std::io::{self, Write};

use crate::codec::{Decode, Encode};
use crate::shard::{Change, Feed, ShardImage};
use crate::storage::rdb::file::FileWriter;
use crate::storage::rdb::{self, Dialect, SaveOptions};
use crate::storage::stored::{Saved, Stored};

#[derive(Clone, Copy, Encode, Decode)]
pub(super) struct Format {
    pub(super) dialect: Dialect,
    pub(super) compress: bool,
    /// If set, keys that only kvorum can load are left out, and reported to the feed.
    pub(super) is_for_replica: bool,
}

pub(super) fn write_values(
    writer: &mut FileWriter<impl Write>,
    images: Vec<ShardImage>,
    format: Format,
    feed: Option<&Feed>,
) -> io::Result<()> {
    let step = crate::clock::step();
    let on_wall_clock = |at| step.on_wall_clock(at);
    for image in images {
        let encoding = image.encoding().clone();
        let options = SaveOptions { encoding: &encoding, compress: format.compress };
        image.for_each_stored(&mut |db, key, expires_at, value| {
            if let Saved::Stored(Stored::Whole(object)) = &value
                && let Some((feed, identity)) = feed.filter(|_| format.is_for_replica).zip(rdb::unportable_type(object))
            {
                feed.add(&Change::Skipped(rdb::describe_unportable(db, key, identity)));
                return Ok(());
            }
            writer.select(db)?;
            value.save(writer, (key, expires_at.map(on_wall_clock)), options, &on_wall_clock)
        })?;
    }
    Ok(())
}
