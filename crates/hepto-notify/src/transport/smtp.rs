//! Email.

use std::time::SystemTime;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hepto_http::host_name::absolute;
use lettre::address::{Address, Envelope};
use lettre::transport::smtp::Error;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::{
    Certificate, CertificateStore, SmtpConnection, TlsParameters,
};
use lettre::transport::smtp::commands;
use lettre::transport::smtp::extension::ClientId;
use ureq::tls::RootCerts;

use super::{IO_TIMEOUT, roots, timeout, unique_id};
use crate::core::{Failure, Receipt};
use crate::endpoint::{Endpoint, Mail};
use crate::message::Message;

/// Keeps a header line with an encoded word within 76 characters (RFC 2047).
const ENCODED_WORD_BYTES: usize = 39;
/// 76 characters of base64 (RFC 2045).
const BODY_LINE_BYTES: usize = 57;

pub fn send(endpoint: &Endpoint, mail: &Mail, message: &Message) -> Result<Receipt, Failure> {
    let implicit_tls = mail.implicit_tls;
    let roots = roots()?;
    let submit = || {
        let tls = tls_parameters(&endpoint.host, &roots)?;
        let client = mail
            .client_name
            .clone()
            .map_or_else(ClientId::default, ClientId::Domain);
        let server = (&*absolute(&endpoint.host), endpoint.port);
        let mut connection = SmtpConnection::connect(
            server,
            Some(IO_TIMEOUT),
            &client,
            implicit_tls.then_some(&tls),
            None,
        )?;
        if endpoint.is_encrypted && !implicit_tls {
            connection.starttls(&tls, &client)?;
        }
        if let Some((name, Some(password))) = endpoint.credentials.clone() {
            connection.auth(DEFAULT_MECHANISMS, &Credentials::new(name, password))?;
        }
        let receipt = transfer(&mut connection, &mail.envelope, message)?;
        // The server has accepted the message.
        let _ = connection.quit();
        Ok(receipt)
    };
    submit().map_err(|error: Error| {
        if error.is_timeout() {
            timeout()
        } else {
            Failure::new(error)
        }
    })
}

/// Unlike lettre's `send`, this continues after a rejected recipient, and reports it.
fn transfer(
    connection: &mut SmtpConnection,
    envelope: &Envelope,
    message: &Message,
) -> Result<Receipt, Error> {
    connection.command(commands::Mail::new(envelope.from().cloned(), Vec::new()))?;
    let count = envelope.to().len();
    let mut rejections = Vec::new();
    for (number, address) in (1..).zip(envelope.to()) {
        let Err(error) = connection.command(commands::Rcpt::new(address.clone(), Vec::new()))
        else {
            continue;
        };
        // Every member can read the problem, so it has neither the address nor the server's text.
        match error.status() {
            Some(code) if rejections.len() + 1 < count => {
                rejections.push(format!("recipient {number} of {count} (SMTP {code})"))
            }
            _ => return Err(error),
        }
    }
    connection.command(commands::Data)?;
    connection.message(format_email(envelope, message).as_bytes())?;
    Ok(match rejections.is_empty() {
        true => Receipt::Complete,
        false => Receipt::Flawed(format!("the server rejects {}", rejections.join(", "))),
    })
}

fn tls_parameters(host: &str, roots: &RootCerts) -> Result<TlsParameters, Error> {
    let mut builder = TlsParameters::builder(host.into());
    if let RootCerts::Specific(roots) = roots {
        builder = builder.certificate_store(CertificateStore::None);
        for root in roots.iter() {
            builder = builder.add_root_certificate(Certificate::from_der(root.der().to_vec())?);
        }
    }
    builder.build_rustls()
}

/// The subject and the body are in base64, so no text can add a header or end the message.
fn format_email(envelope: &Envelope, message: &Message) -> String {
    let from = envelope.from().expect("a valid URL has a sender");
    let to = envelope
        .to()
        .iter()
        .map(Address::to_string)
        .collect::<Vec<_>>()
        .join(",\r\n ");
    let date = httpdate::fmt_http_date(SystemTime::now()).replace("GMT", "+0000");
    let id = unique_id();
    let domain = from.domain();
    let mut email = format!(
        "From: hepto-node <{from}>\r\nTo: {to}\r\nDate: {date}\r\nMessage-ID: <{id}@{domain}>\r\n\
         Auto-Submitted: auto-generated\r\nMIME-Version: 1.0\r\n\
         Content-Type: text/plain; charset=utf-8\r\nContent-Transfer-Encoding: base64\r\nSubject:"
    );
    let mut subject = &*message.title;
    while !subject.is_empty() {
        let (word, rest) = subject.split_at(subject.floor_char_boundary(ENCODED_WORD_BYTES));
        email += &format!(" =?utf-8?b?{}?=\r\n", STANDARD.encode(word));
        subject = rest;
    }
    for line in message
        .body
        .replace('\n', "\r\n")
        .as_bytes()
        .chunks(BODY_LINE_BYTES)
    {
        email += &format!("\r\n{}", STANDARD.encode(line));
    }
    email
}
