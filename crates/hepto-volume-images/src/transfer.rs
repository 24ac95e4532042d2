//! Copies an image blob by blob, from other nodes or from its registry, and verifies each one.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use hepto_rpc::{Connection, Error, Reason, Route};
use hepto_volume::directory_identity::create_private_directory;
use hepto_volume::model::image::{Digest, Unavailable};
use sha2::{Digest as _, Sha256};

use crate::blobs::{self, Blobs, Descriptor, Manifest};
use crate::containerd::{Containerd, exceeds};
use crate::requests::ReadBlob;

/// Small, because a download is cancelled only between frames.
const FRAME_BYTES: u64 = 256 << 10;

fn verify(path: &Path, blob: &Digest, on_progress: &mut dyn FnMut()) -> Result<(), Error> {
    let mut file = File::open(path)?;
    let mut hash = Sha256::new();
    let mut buffer = vec![0; 64 << 10];
    while let length @ 1.. = file.read(&mut buffer)? {
        hash.update(&buffer[..length]);
        on_progress();
    }
    if hex::encode(hash.finalize()) != blob.hex() {
        return Err(Reason::Failed
            .with(format!("the data does not match {blob}"))
            .into());
    }
    Ok(())
}

/// Serves a request from a node that may read the image.
pub fn send(blobs: &Blobs, request: &ReadBlob, connection: &mut Connection) -> Result<(), Error> {
    let path = blobs.path(&request.blob);
    if !path.exists() || !blobs.is_part_of(&request.image, &request.blob) {
        return Err(Reason::NotFound.with("not found").into());
    }
    connection.respond::<ReadBlob>(&())?;
    // A damaged blob would otherwise be sent again with every retry.
    verify(&path, &request.blob, &mut || drop(connection.keep_alive()))?;
    let mut file = File::open(path)?;
    let size = file.metadata()?.len();
    for offset in (file.seek(SeekFrom::Start(request.offset))?..size).step_by(FRAME_BYTES as usize)
    {
        connection.send_data(FRAME_BYTES.min(size - offset), &file)?;
    }
    connection.send_data(0, io::empty())
}

/// One attempt to get an image. The next one resumes it.
pub struct Download<'a> {
    /// Receives the image.
    pub containerd: &'a Containerd<'a>,
    /// Holds its blobs meanwhile.
    pub staging: &'a Blobs,
    /// The image's name in its registry.
    pub name: &'a str,
    /// The digest of its index or manifest.
    pub image: &'a Digest,
    /// It was resolved on a node with another architecture.
    pub is_foreign: bool,
    /// The nodes to try.
    pub sources: Vec<(&'a String, Route)>,
    /// Whether the registry may be tried too.
    pub uses_registry: bool,
    /// Whether this many more bytes may be written.
    pub has_room: &'a dyn Fn(u64) -> bool,
}

impl Download<'_> {
    /// Gets the blobs that containerd lacks, and pins the image.
    pub fn run(&mut self) -> Result<(), Unavailable> {
        create_private_directory(&self.staging.0)?;
        let image = self.image;
        let mut paths = Vec::new();
        let layers = blobs::layers(image, self.is_foreign, &mut |blob, max_bytes| {
            self.get(blob, max_bytes)
                .inspect(|path| paths.push(path.clone()))
        });
        if matches!(layers, Err(Unavailable::Architecture)) && self.has_native_build() {
            return Err(Unavailable::Failed(
                "only the registry has a build for this architecture".into(),
            ));
        }
        let mut layers = layers?;
        layers.retain(|layer| !self.containerd.blobs.path(&layer.digest).exists());
        let size = layers
            .iter()
            .fold(0, |sum, layer| layer.size.saturating_add(sum));
        let staged = layers
            .iter()
            .flat_map(|layer| self.staging.path(&layer.digest).metadata());
        // During the import, each blob exists twice.
        self.require_room(
            size.saturating_mul(2)
                .saturating_sub(staged.map(|file| file.len()).sum()),
        )?;
        for layer in layers {
            paths.push(self.get(&layer.digest, layer.size)?);
        }
        self.require_room(size)?;
        paths.retain(|path| path.starts_with(&self.staging.0));
        self.containerd.pin(image, &paths)?;
        paths.iter().for_each(|path| drop(fs::remove_file(path)));
        let size = self.containerd.blobs.size(image, self.is_foreign);
        size.map(drop).ok_or(Unavailable::Failed(
            "it is incomplete after the import".into(),
        ))
    }

    fn require_room(&self, bytes: u64) -> Result<(), Unavailable> {
        if !(self.has_room)(bytes) {
            return Err(Unavailable::NoSpace);
        }
        Ok(())
    }

    /// The primary may have imported one platform of an image of which the registry has more.
    fn has_native_build(&self) -> bool {
        let json = self
            .containerd
            .fetch_manifest(self.name)
            .unwrap_or_default();
        let index: Manifest = serde_json::from_slice(json.as_bytes()).unwrap_or_default();
        index.manifests.iter().any(Descriptor::is_native)
    }

    fn should_stop(&self) -> bool {
        (self.containerd.is_cancelled)() || !(self.has_room)(0)
    }

    /// Returns the path of a verified blob.
    fn get(&mut self, blob: &Digest, max_bytes: u64) -> Result<PathBuf, Unavailable> {
        let stored = self.containerd.blobs.path(blob);
        let staged = self.staging.path(blob);
        if stored.exists() {
            return Ok(stored);
        }
        if verify(&staged, blob, &mut || ()).is_ok() {
            return Ok(staged);
        }
        let mut errors = Vec::new();
        for (node, route) in self.sources.clone() {
            match self.receive(route, blob, max_bytes) {
                Ok(()) => return Ok(staged),
                Err(error) => errors.push(format!("{node}: {:.100}", error.to_string())),
            }
            // The next blob does not wait for this node first.
            self.sources.rotate_left(1);
        }
        if self.uses_registry && !self.should_stop() {
            match self.fetch(blob, max_bytes) {
                Ok(()) => return Ok(staged),
                Err(error) => errors.push(format!("registry: {error}")),
            }
        }
        self.require_room(0)?;
        Err(Unavailable::Failed(format!("{:.400}", errors.join("; "))))
    }

    fn receive(&self, route: Route, blob: &Digest, max_bytes: u64) -> Result<(), Error> {
        let path = self.staging.path(blob);
        let mut file = File::options().append(true).create(true).open(&path)?;
        let request = ReadBlob {
            image: self.image.clone(),
            blob: blob.clone(),
            offset: file.metadata()?.len(),
        };
        let ((), mut connection) = route.open(&request)?;
        while !exceeds(&file, max_bytes) {
            if self.should_stop() {
                return Err(Error::Io(io::ErrorKind::Interrupted.into()));
            }
            let frame = connection.receive_data()?;
            if frame.limit() == 0 {
                break;
            }
            io::copy(&mut frame.take(FRAME_BYTES), &mut file)?;
        }
        verify(&path, blob, &mut || ()).inspect_err(|_| drop(fs::remove_file(&path)))
    }

    fn fetch(&self, blob: &Digest, max_bytes: u64) -> Result<(), Error> {
        // Another file, so that a failure keeps what a node has sent. A new one, because ctr may
        // have outlived an earlier hepto-node.
        let path = self.staging.0.join("registry");
        let _ = fs::remove_file(&path);
        let file = File::create(&path)?;
        let is_cancelled = &|| self.should_stop() || exceeds(&file, max_bytes);
        Containerd {
            is_cancelled,
            ..self.containerd.clone()
        }
        .fetch_blob(self.name, blob, file.try_clone()?)
        .map_err(Error::from)
        .and_then(|()| verify(&path, blob, &mut || ()))
        .inspect_err(|_| drop(fs::remove_file(&path)))?;
        Ok(fs::rename(path, self.staging.path(blob))?)
    }
}
