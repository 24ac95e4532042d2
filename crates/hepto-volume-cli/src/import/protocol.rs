//! The messages between `volume import` and `volume serve-import`, in the frames of the request service.
//!
//! A request is a control frame and a data frame. So is its response, whose control frame has a
//! `Result<(), Diagnostic>`.

use std::io::{Read, Take, Write};

use hepto_restic::Id;
use hepto_rpc::Error;
use hepto_rpc::frame::{self, HEADER_BYTES, Header, Kind};
use hepto_volume::import::{Action, Import, Upload};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// The response is a [`Preview`].
    Plan(Import),
    /// Forwards the action and the data to the node.
    Relay(Destination, Action),
    /// Puts this snapshot into the claim, and deletes the upload. The response is an [`Outcome`].
    Apply(Import, Destination, Option<Id>),
    /// Deletes the claim's uploads. The response is an [`Outcome`].
    Discard(Import),
}

/// What a person confirms. The import stops if it changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Destination {
    pub node: String,
    pub upload: Upload,
    /// The ID of the volume whose files are replaced.
    pub replaces: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub struct Preview {
    pub destination: Destination,
    /// False if an earlier run has got beyond it.
    pub needs_upload: bool,
    pub description: Vec<String>,
    /// For the report. They are in `description` too, which is all that earlier releases show.
    #[serde(default)]
    pub warnings: Vec<String>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Outcome {
    pub warnings: Vec<String>,
    /// The arguments of `volume restore` that undo the import.
    pub undo: Option<String>,
}

pub fn send(output: &mut impl Write, message: &impl Serialize, data: &[u8]) -> Result<(), Error> {
    output.write_all(&frame::encode(Kind::Control, message)?)?;
    output.write_all(&Header::new(Kind::Data, data.len() as u64)?.encode())?;
    output.write_all(data)?;
    Ok(output.flush()?)
}

/// Returns a message, and its data for the caller to read.
pub fn receive<T: DeserializeOwned, R: Read>(input: &mut R) -> Result<(T, Take<&mut R>), Error> {
    let message = serde_json::from_slice(&read_all(payload(input, Kind::Control)?)?)?;
    Ok((message, payload(input, Kind::Data)?))
}

pub fn read_all(mut payload: Take<impl Read>) -> Result<Vec<u8>, Error> {
    let mut data = Vec::new();
    payload.read_to_end(&mut data)?;
    if payload.limit() > 0 {
        return Err(Error::closed());
    }
    Ok(data)
}

fn payload<R: Read>(input: &mut R, kind: Kind) -> Result<Take<&mut R>, Error> {
    let mut bytes = [0; HEADER_BYTES];
    input.read_exact(&mut bytes)?;
    let header = Header::decode(bytes)?;
    if header.kind != kind {
        return Err(Error::Invalid("unexpected frame".into()));
    }
    Ok(input.take(header.length.into()))
}
