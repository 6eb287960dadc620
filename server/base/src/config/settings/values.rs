//! Parses and formats setting values, with Redis's error messages.

use std::net::{IpAddr, ToSocketAddrs};

use clap::ValueEnum;
use engine::classes::Classes;

use crate::config::memory_text::parse_memory;
use crate::limits::SEGMENT_BYTES_MOST;

/// Why a value was rejected, in Redis's words.
pub(crate) type SetError = String;

/// Stores a successfully parsed value.
pub(super) fn put<T>(target: &mut T, value: Result<T, SetError>) -> Result<(), SetError> {
    *target = value?;
    Ok(())
}

pub(super) fn number<T: TryFrom<i64>>(value: &str, min: i64, max: i64) -> Result<T, SetError> {
    let parsed = engine::number::parse_i64(value.trim().as_bytes())
        .ok_or("argument couldn't be parsed into an integer")?;
    if !(min..=max).contains(&parsed) {
        return Err(format!("argument must be between {min} and {max} inclusive"));
    }
    T::try_from(parsed).map_err(|_| "argument couldn't be parsed into an integer".into())
}

pub(super) fn database_count(value: &str) -> Result<usize, SetError> {
    number(value, 1, engine::limits::DATABASES_MAX as i64)
}

/// A size with a unit, as Redis takes it.
pub(super) fn memory<T: TryFrom<u64>>(value: &str, min: u64, max: u64) -> Result<T, SetError> {
    let bytes = parse_memory(value).ok_or("argument must be a memory value")?;
    if !(min..=max).contains(&bytes) {
        return Err(format!("argument must be between {min} and {max} inclusive"));
    }
    T::try_from(bytes).map_err(|_| "argument must be a memory value".into())
}

pub(super) fn switch(value: &str) -> Result<bool, SetError> {
    match value.to_ascii_lowercase().as_str() {
        "yes" => Ok(true),
        "no" => Ok(false),
        _ => Err("argument must be 'yes' or 'no'".into()),
    }
}

pub(super) fn grants_channels(value: &str) -> Result<bool, String> {
    match value.to_ascii_lowercase().as_str() {
        "allchannels" => Ok(true),
        "resetchannels" => Ok(false),
        _ => Err("argument(s) must be one of the following: allchannels, resetchannels".into()),
    }
}

pub(crate) fn yes_no(value: bool) -> String {
    if value { "yes" } else { "no" }.into()
}

pub(super) fn word<T: ValueEnum>(value: &str) -> Result<T, SetError> {
    T::from_str(value, true).map_err(|_| {
        let values = T::value_variants().iter().filter_map(ValueEnum::to_possible_value);
        let names: Vec<String> = values.map(|value| value.get_name().to_owned()).collect();
        format!("argument(s) must be one of the following: {}", names.join(", "))
    })
}

pub(super) fn word_of(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|it| it.get_name().to_owned()).unwrap_or_default()
}

/// Parses a Redis `bind` list of addresses or host names. `*` means all interfaces, and a `-`
/// prefix marks an optional address.
pub(super) fn addresses(text: &str) -> Result<Vec<IpAddr>, SetError> {
    let can_bind = |address: IpAddr| std::net::UdpSocket::bind((address, 0)).is_ok();
    let mut addresses = Vec::new();
    for word in text.split_whitespace() {
        let (address, is_required) = match word.strip_prefix('-') {
            Some(address) => (address, false),
            None => (word, true),
        };
        let address = match address {
            "*" => "0.0.0.0",
            "::*" => "::",
            address => address,
        };
        match address.parse() {
            Ok(address) if is_required || can_bind(address) => addresses.push(address),
            Ok(_) => {}
            // Skip resolved addresses that this host cannot bind.
            Err(_) => {
                let resolved = (address, 0).to_socket_addrs().map_err(|error| error.to_string())?;
                addresses.extend(resolved.map(|resolved| resolved.ip()).filter(|ip| can_bind(*ip)));
            }
        }
    }
    if addresses.is_empty() {
        return Err("it names no address to listen on".into());
    }
    Ok(addresses)
}

/// Returns the segment size, and whether to size segments to the volume instead.
pub(super) fn segment_bytes(bytes: u64) -> Result<(u64, bool), SetError> {
    match bytes {
        0 => Ok((SEGMENT_BYTES_MOST, true)),
        bytes if bytes >= 64 << 10 && bytes.is_multiple_of(4096) => Ok((bytes, false)),
        _ => Err("argument must be 0, or 65536 or more and a multiple of 4096".into()),
    }
}

pub(super) fn percentiles(text: &str) -> Result<Vec<f64>, SetError> {
    const WHAT: &str = "latency-tracking-info-percentiles parameters";
    let percentile = |word: &str| match word.parse::<f64>() {
        Ok(percent) if (0.0..=100.0).contains(&percent) => Ok(percent),
        Ok(percent) if !percent.is_nan() => Err(format!("{WHAT} should sit between [0.0,100.0]")),
        _ => Err(format!("Invalid {WHAT}")),
    };
    text.split_whitespace().map(percentile).collect()
}

pub(super) fn classes(letters: &str) -> Result<Classes, String> {
    Classes::parse(letters.as_bytes())
        .ok_or_else(|| "Invalid event class character. Use 'Ag$lshzxeKEtmdnocaSTIV'.".into())
}

/// Drops `K` and `E`, and reads `T`, `I` and `V` as `S`, so that a value of
/// `notify-keyspace-events` can be copied.
pub(super) fn streamed_classes(letters: &str) -> Result<Classes, String> {
    if letters.contains('m') {
        return Err("Key misses (m) cannot be streamed, since reads write nothing".into());
    }
    classes(&letters.replace(['K', 'E'], "").replace(['T', 'I', 'V'], "S"))
}
