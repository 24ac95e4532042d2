//! Creates and opens repositories.

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::cipher::{Cipher, random};
use crate::error::{Error, Result};
use crate::id::{FileType, Id};
use crate::key::{KeyFile, MacKey, MasterKey};
use crate::password::Password;
use crate::storage::{Storage, content_id};

/// The only entry of a snapshot's root. It is the volume's directory, so that its owner and mode are saved too.
pub const SNAPSHOT_ROOT: &str = "volume";

/// A pack is complete once it has this many bytes: under two seconds at 20 Mbit/s.
pub(crate) const PACK_BYTES: u32 = 4 << 20;
pub(crate) const MIN_CHUNK_BYTES: u64 = 16 << 10;
pub(crate) const MAX_CHUNK_BYTES: u64 = 1 << 20;
/// A volume that would have more chunks gets larger ones, since each chunk costs memory.
const MAX_CHUNKS: u64 = 1 << 20;

/// Stock restic requires an irreducible polynomial of degree 53 in the config file. Fixed-size chunks do not use it.
const CHUNKER_POLYNOMIAL: u64 = (1 << 53) | 0b100_0111;

/// scrypt's `N`. A random 256-bit password needs no stretching.
const SCRYPT_N: u32 = 1 << 4;
/// The limit on `N * r * p` of a key file, which may come from a peer. It admits the keys that `restic key add` creates.
const MAX_SCRYPT_COST: u128 = 1 << 22;
const MAX_KEY_FILES: usize = 16;

/// The settings that a capture reads from the config file.
#[derive(Deserialize)]
pub(crate) struct Config {
    version: u32,
    /// The smallest chunk size. A repository that restic created has none.
    pub chunk_size: Option<u64>,
}

/// Creates an empty repository for a volume that now holds about `volume_bytes`.
///
/// The config file is written last, so an interrupted call can be repeated. Fails with [`Error::RepositoryExists`] after a complete one.
pub fn create_repository(
    storage: &dyn Storage,
    password: &Password,
    volume_bytes: u64,
) -> Result<()> {
    if exists(storage)? {
        return Err(Error::RepositoryExists);
    }
    // A second key file for the same password would hide the first one from restic.
    let key = match find_key(storage, password) {
        Err(Error::WrongPassword) => create_key(storage, password)?,
        key => key?,
    };
    // restic reads the first three keys and ignores the others, which describe our chunks and packs.
    let config = serde_json::json!({
        "version": 2,
        "id": Id::random(),
        "chunker_polynomial": format!("{CHUNKER_POLYNOMIAL:x}"),
        "chunker": "FixedSize",
        "chunk_size": chunk_bytes(volume_bytes),
        "treepack_size": PACK_BYTES,
        "treepack_growfactor": 0,
        "datapack_size": PACK_BYTES,
        "datapack_growfactor": 0,
    });
    let data = Cipher::new(&key).encrypt(&to_json(&config));
    storage
        .create(FileType::Config, &Id::default(), &data)
        .map_err(Error::storage("create", FileType::Config))
}

pub(crate) fn read_config(storage: &dyn Storage, cipher: &Cipher) -> Result<Config> {
    let data = storage
        .read(FileType::Config, &Id::default())
        .map_err(Error::storage("read", FileType::Config))?;
    cipher
        .decrypt(&data)
        .and_then(|json| serde_json::from_slice::<Config>(&json).ok())
        .filter(|config| config.version == 2)
        .ok_or_else(|| Error::Damaged("the config file is not that of format 2".to_owned()))
}

/// Returns the key that encrypts the repository's files.
pub(crate) fn unlock(storage: &dyn Storage, password: &Password) -> Result<MasterKey> {
    match find_key(storage, password) {
        Err(Error::WrongPassword) if !exists(storage)? => Err(Error::NoRepository),
        key => key,
    }
}

pub(crate) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("restic's types have only strings as keys")
}

fn exists(storage: &dyn Storage) -> Result<bool> {
    Ok(!storage
        .list(FileType::Config)
        .map_err(Error::storage("list", FileType::Config))?
        .is_empty())
}

fn chunk_bytes(volume_bytes: u64) -> u64 {
    volume_bytes
        .div_ceil(MAX_CHUNKS)
        .next_power_of_two()
        .clamp(MIN_CHUNK_BYTES, MAX_CHUNK_BYTES)
}

pub(crate) fn create_key(storage: &dyn Storage, password: &Password) -> Result<MasterKey> {
    let key = MasterKey {
        mac: MacKey {
            k: random(),
            r: random(),
        },
        encrypt: random(),
    };
    let salt = random::<64>().to_vec();
    let mut file = KeyFile {
        kdf: "scrypt".to_owned(),
        n: SCRYPT_N,
        r: 8,
        p: 1,
        data: Vec::new(),
        salt,
    };
    file.data = derive(&file, password)
        .expect("the parameters are valid constants")
        .encrypt(&Zeroizing::new(to_json(&key)));
    let data = to_json(&file);
    storage
        .create(FileType::Key, &content_id(&data), &data)
        .map_err(Error::storage("create", FileType::Key))?;
    Ok(key)
}

pub(crate) fn find_key(storage: &dyn Storage, password: &Password) -> Result<MasterKey> {
    let mut files = Vec::new();
    for (id, _) in storage
        .list(FileType::Key)
        .map_err(Error::storage("list", FileType::Key))?
        .iter()
        .take(MAX_KEY_FILES)
    {
        let data = storage
            .read(FileType::Key, id)
            .map_err(Error::storage("read", FileType::Key))?;
        files.extend(serde_json::from_slice::<KeyFile>(&data).ok());
    }
    files.sort_by_key(cost);
    files
        .iter()
        .find_map(|file| decrypt_key(file, password))
        .ok_or(Error::WrongPassword)
}

fn decrypt_key(file: &KeyFile, password: &Password) -> Option<MasterKey> {
    let json = Zeroizing::new(derive(file, password)?.decrypt(&file.data)?);
    serde_json::from_slice(&json).ok()
}

fn cost(file: &KeyFile) -> u128 {
    u128::from(file.n) * u128::from(file.r) * u128::from(file.p)
}

/// Returns whether `json` is a key file with acceptable parameters. It is public for the fuzz targets.
pub fn is_key_file(json: &[u8]) -> bool {
    serde_json::from_slice(json).is_ok_and(|file| scrypt_parameters(&file).is_some())
}

/// Returns whether `json` is the decrypted data of a key file. It is public for the fuzz targets.
pub fn is_master_key(json: &[u8]) -> bool {
    serde_json::from_slice::<MasterKey>(json).is_ok()
}

fn scrypt_parameters(file: &KeyFile) -> Option<scrypt::Params> {
    if !file.n.is_power_of_two() || cost(file) > MAX_SCRYPT_COST {
        return None;
    }
    scrypt::Params::new(file.n.ilog2() as u8, file.r, file.p).ok()
}

fn derive(file: &KeyFile, password: &Password) -> Option<Cipher> {
    let parameters = scrypt_parameters(file)?;
    let mut key = Zeroizing::new([0; 64]);
    scrypt::scrypt(
        password.as_str().as_bytes(),
        &file.salt,
        &parameters,
        key.as_mut_slice(),
    )
    .ok()?;
    Some(Cipher::from_bytes(&key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Directory;

    #[test]
    fn repository_opens_only_with_its_password() {
        let root = tempfile::tempdir().unwrap();
        let storage = Directory::new(root.path());
        let password = Password::generate();
        assert!(matches!(
            unlock(&storage, &password),
            Err(Error::NoRepository)
        ));
        create_repository(&storage, &password, 0).unwrap();
        assert!(matches!(
            create_repository(&storage, &password, 0),
            Err(Error::RepositoryExists)
        ));
        assert!(matches!(
            unlock(&storage, &Password::generate()),
            Err(Error::WrongPassword)
        ));
        let cipher = Cipher::new(&unlock(&storage, &password).unwrap());
        assert_eq!(
            read_config(&storage, &cipher).unwrap().chunk_size,
            Some(16 << 10)
        );
    }

    #[test]
    fn interrupted_creation_reuses_its_key() {
        let root = tempfile::tempdir().unwrap();
        let storage = Directory::new(root.path());
        let password = Password::generate();
        create_key(&storage, &password).unwrap();
        create_repository(&storage, &password, 0).unwrap();
        assert_eq!(storage.list(FileType::Key).unwrap().len(), 1);
        let cipher = Cipher::new(&unlock(&storage, &password).unwrap());
        read_config(&storage, &cipher).unwrap();
    }

    #[test]
    fn key_files_with_invalid_or_expensive_parameters_are_skipped() {
        let root = tempfile::tempdir().unwrap();
        let storage = Directory::new(root.path());
        let password = Password::generate();
        create_repository(&storage, &password, 0).unwrap();
        for (n, r) in [(0, 8), (3, 8), (16, 0), (1 << 31, 8)] {
            let data = format!(r#"{{"kdf":"scrypt","N":{n},"r":{r},"p":1,"data":"","salt":""}}"#);
            storage
                .create(FileType::Key, &content_id(data.as_bytes()), data.as_bytes())
                .unwrap();
        }
        unlock(&storage, &password).unwrap();
        assert!(matches!(
            unlock(&storage, &Password::generate()),
            Err(Error::WrongPassword)
        ));
    }

    #[test]
    fn chunks_grow_above_a_million() {
        assert_eq!(
            [0, 16 << 30, (16 << 30) + 1, 200 << 30, u64::MAX]
                .map(|bytes| chunk_bytes(bytes) >> 10),
            [16, 16, 32, 256, 1024]
        );
    }
}
