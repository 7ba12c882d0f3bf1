//! Streaming upload and download of images.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use bytes::{Buf, Bytes};
use futures_util::StreamExt;
use object_store::{GetOptions, GetResultPayload, MultipartUpload, ObjectStoreExt};
use tokio::sync::{mpsc, watch};

use super::archive::Archive;
use super::envelope::{Decoder, Encoder, HEADER_MAX_BYTES, Header};
use super::error::{ArchiveError, Result};
use super::names::{ImageRef, Name};
use super::objects::{ChainId, ImageHeader, Origin};
use super::store::{blocking, decode_extended, encode};
use crate::runtime::spawn_on;
use crate::types::ShardId;

/// Returns the size of a part of a multipart upload. S3 allows 10,000 parts of 5 MiB to 5 GiB. An image's size is not
/// known in advance, so the part size doubles after every thousand parts.
pub(super) fn part_bytes(number: usize) -> usize {
    (8 << 20) << (number / 1000).min(9)
}

/// Splits the written bytes into parts. Blocks while the upload is behind.
struct Parts {
    sender: mpsc::Sender<Vec<u8>>,
    part: Vec<u8>,
    sent: usize,
}

impl Parts {
    fn send(&mut self) -> io::Result<()> {
        self.sent += 1;
        self.sender.blocking_send(std::mem::take(&mut self.part)).map_err(|_| io::Error::other("the upload has ended"))
    }
}

impl Write for Parts {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == part_bytes(self.sent) {
            self.send()?;
        }
        let room = part_bytes(self.sent) - self.part.len();
        self.part.reserve_exact(room);
        self.part.extend_from_slice(&bytes[..bytes.len().min(room)]);
        Ok(bytes.len().min(room))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Aborts the upload when dropped, after a failure or cancellation. S3 would otherwise keep its parts.
struct AbortOnDrop(Option<Box<dyn MultipartUpload>>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        if let (Some(mut upload), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
            spawn_on(&runtime, async move { upload.abort().await });
        }
    }
}

/// Adapts a download to `io::Read`, for a thread that may block.
struct Chunks(mpsc::Receiver<Bytes>, Bytes);

impl io::Read for Chunks {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.1.is_empty() {
            let Some(chunk) = self.0.blocking_recv() else { return Ok(0) };
            self.1 = chunk;
        }
        let count = out.len().min(self.1.len());
        self.1.copy_to_slice(&mut out[..count]);
        Ok(count)
    }
}

/// Reports the bytes read so far, and fails once the receiver has been dropped.
struct Counted(Box<dyn io::Read + Send>, watch::Sender<u64>);

impl io::Read for Counted {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(out)?;
        let total = *self.1.borrow() + count as u64;
        self.1.send(total).map(|()| count).map_err(|_| io::Error::other("the download was cancelled"))
    }
}

impl ImageHeader {
    fn to_bytes(&self) -> Result<Vec<u8>> {
        let Self { shard, last, first_slots, one_shard, in_cluster, databases, tag_prefixes } = self;
        let fields = (shard, last, first_slots, one_shard, in_cluster, databases);
        if tag_prefixes.is_empty() { encode(&fields) } else { encode(&(fields, tag_prefixes)) }
    }

    fn from_bytes(bytes: &[u8]) -> io::Result<Self> {
        let ((shard, last, first_slots, one_shard, in_cluster, databases), more) = decode_extended(bytes)?;
        Ok(Self { shard, last, first_slots, one_shard, in_cluster, databases, tag_prefixes: more.unwrap_or_default() })
    }
}

impl Archive {
    /// Uploads the image that `write` produces on a blocking thread, and returns the stored size. `progress` receives
    /// the bytes stored so far.
    pub(crate) async fn put_image(
        &self,
        chain: ChainId,
        header: ImageHeader,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
        progress: impl Fn(u64) + Send + Sync,
    ) -> Result<u64> {
        let name = Name::Image(ImageRef { chain, shard: header.shard, index: header.last.index });
        let (store, attributes) = (&self.store, header.to_bytes()?);
        let (client, switches) = store.uploader();
        let failed = |error: object_store::Error| {
            // After an error about checksums, toggle the checksum header for later uploads. The caller retries.
            switches(&error);
            store.failed("write", name, &error)
        };
        store.check_writable(name)?;
        let (mut unfinished, keys) = (AbortOnDrop(None), store.keys.clone());
        let upload = unfinished.0.insert(client.put_multipart(&store.path(name)).await.map_err(failed)?);
        let (sender, mut parts) = mpsc::channel(1);
        let written = blocking(move || {
            let parts = Parts { sender, part: Vec::new(), sent: 0 };
            let mut encoder = Encoder::new(parts, &name.to_string(), &Origin::of_this_build(), &attributes, &keys)?;
            write(&mut encoder)?;
            encoder.finish()?.send()
        });
        let mut stored = 0;
        while let Some(part) = parts.recv().await {
            stored += part.len() as u64;
            upload.put_part(part.into()).await.map_err(failed)?;
            progress(stored);
        }
        written.await.map_err(|source| ArchiveError::Local { object: store.url_of(name), source })?;
        store.check_writable(name)?;
        upload.complete().await.map_err(failed)?;
        unfinished.0 = None;
        Ok(stored)
    }

    /// Returns the images of a shard, oldest first.
    pub(crate) async fn images(&self, chain: ChainId, shard: ShardId) -> Result<Vec<ImageRef>> {
        let objects = self.store.list(format!("{chain}/image/{}", shard.0), 0).await?;
        Ok(objects.iter().filter_map(|it| if let Name::Image(image) = it.name { Some(image) } else { None }).collect())
    }

    /// Reads and checks only the header of an image.
    pub(crate) async fn image_header(&self, image: ImageRef) -> Result<ImageHeader> {
        let (store, name) = (&self.store, Name::Image(image));
        let options = GetOptions { range: Some((0..2 * HEADER_MAX_BYTES as u64).into()), ..GetOptions::default() };
        let read = async { store.client().get_opts(&store.path(name), options).await?.bytes().await };
        let bytes = read.await.map_err(|error| store.unreadable(name, &error))?;
        let header = Decoder::new(&bytes[..])
            .header(&name.to_string(), &store.keys)
            .map_err(|fault| store.fault(name, fault))?;
        ImageHeader::from_bytes(&header.attributes).map_err(|error| store.damaged(name, error))
    }

    /// Downloads an image's body to a file, which is removed on failure. `progress` receives the bytes read and the
    /// total.
    pub(crate) async fn download_image(
        &self,
        image: ImageRef,
        path: &Path,
        progress: impl Fn(u64, u64) + Send + Sync,
    ) -> Result<(ImageHeader, Origin)> {
        let file = File::create(path).map_err(|error| ArchiveError::Local {
            object: self.store.url_of(Name::Image(image)),
            source: io::Error::new(error.kind(), format!("{}: {error}", path.display())),
        })?;
        self.read_image(image, Box::new(file), &progress).await.inspect_err(|_| drop(fs::remove_file(path)))
    }

    pub(super) async fn read_image(
        &self,
        image: ImageRef,
        mut out: Box<dyn Write + Send>,
        progress: &(dyn Fn(u64, u64) + Send + Sync),
    ) -> Result<(ImageHeader, Origin)> {
        let (store, name) = (&self.store, Name::Image(image));
        let object = store.client().get(&store.path(name)).await.map_err(|error| store.unreadable(name, &error))?;
        let total = object.meta.size;
        let (sender, chunks) = mpsc::channel(4);
        let (input, download): (Box<dyn io::Read + Send>, _) = match object.payload {
            GetResultPayload::File(file, _) => (Box::new(file), None),
            GetResultPayload::Stream(stream) => (Box::new(Chunks(chunks, Bytes::new())), Some(stream)),
        };
        let (counter, mut count) = watch::channel(0);
        let keys = store.keys.clone();
        let decoded = blocking(move || {
            let mut decoder = Decoder::new(Counted(input, counter));
            let header = decoder.header(&name.to_string(), &keys)?;
            decoder.body(&mut out).map(|()| header)
        });
        let feed = async move {
            let Some(mut download) = download else { return Ok(()) };
            while let Some(chunk) = download.next().await {
                if sender.send(chunk?).await.is_err() {
                    break;
                }
            }
            Ok(())
        };
        let report = async {
            while count.changed().await.is_ok() {
                let done = *count.borrow_and_update();
                progress(done, total);
            }
        };
        let (fed, (), decoded) = tokio::join!(feed, report, decoded);
        // Report a failed download first, because the decoder sees it as a truncated object.
        fed.map_err(|error: object_store::Error| store.failed("read", name, &error))?;
        let Header { origin, attributes } = decoded.map_err(|fault| store.fault(name, fault))?;
        Ok((ImageHeader::from_bytes(&attributes).map_err(|error| store.damaged(name, error))?, origin))
    }
}
