//! The files in `hepto/objects/`. They share the repository's space and lifetime, and are opaque
//! to the store. A name must be a plain file name.

use super::error::Result;
use super::space::Purpose;
use super::{Store, disk};

const DIRECTORY: &str = "objects";

impl Store {
    /// Returns the names of the files, including any that a crash has left incomplete.
    pub fn exports(&self, volume: &str) -> Result<Vec<String>> {
        let paths = disk::list(&self.layout(volume)?.path(DIRECTORY))?;
        let names = paths.iter().filter_map(|path| path.file_name()?.to_str());
        Ok(names.map(str::to_owned).collect())
    }

    /// Returns a file's contents, if it exists.
    pub fn read_export(&self, volume: &str, name: &str) -> Result<Option<Vec<u8>>> {
        disk::read(&self.layout(volume)?.path(DIRECTORY).join(name))
    }

    /// Deletes the files that `keep` rejects.
    pub fn retain_exports(&self, volume: &str, keep: &dyn Fn(&str) -> bool) -> Result<()> {
        let layout = self.layout(volume)?;
        for old in self.exports(volume)?.iter().filter(|old| !keep(old)) {
            let path = layout.path(DIRECTORY).join(old);
            let size = path.metadata().map_or(0, |metadata| metadata.len());
            disk::remove(&path)?;
            self.space.release(&layout, size)?;
        }
        Ok(())
    }

    /// Deletes the files that `keep` rejects, and writes one atomically.
    pub fn write_export(
        &self,
        volume: &str,
        name: &str,
        data: &[u8],
        keep: &dyn Fn(&str) -> bool,
    ) -> Result<()> {
        let layout = self.layout(volume)?;
        let directory = layout.path(DIRECTORY);
        let size = data.len() as u64;
        disk::create_subdirectory(&directory)?;
        self.retain_exports(volume, keep)?;
        self.space.charge(&layout, size, Purpose::Upload)?;
        let written = disk::write(&directory.join(name), data);
        written.inspect_err(|_| drop(self.space.release(&layout, size)))
    }
}
