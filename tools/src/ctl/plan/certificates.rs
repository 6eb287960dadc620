//! The nodes' certificates, from the kit's authority or from the user's.
//!
//! A renewal keeps each node's key, so a running node never reads one half of a new pair.

use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Error, Result, ensure};
use base::acl::token::sigv4::hex;
use base::machine::tls::TlsSettings;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SerialNumber,
};
use runtime::secrets::random_bytes;
use runtime::tls::client::check_server_files;
use runtime::tls::files::read_certificates;
use runtime::tls::x509::Fields;

use super::kit::{CA_CERTIFICATE, CA_KEY, Kit, NODES, Plan, Texts};
use super::{Changes, files};

const DAY: Duration = Duration::from_secs(86_400);
const CA_DAYS: u32 = 20 * 365;
const NODE_DAYS: u32 = 2 * 365;

/// The names of a node's certificate and key in the kit.
pub(crate) fn files_of(host: &str) -> [String; 2] {
    ["crt", "key"].map(|extension| format!("{NODES}/{host}.{extension}"))
}

/// Checks what [`issue`] cannot make. Returns the user's files, by their names in the kit.
pub(super) fn check(options: &Changes, kit: &Kit, plan: &Plan) -> Result<Texts> {
    let Some(directory) = &options.certificates else {
        if !has_authority(kit) {
            let advice = "the kit has no ca.key, so give certificates with --certificates";
            ensure!(!options.renew, advice);
            plan.hosts.iter().try_for_each(|host| verify_kept(kit, plan, host)).context(advice)?;
        }
        return Ok(Texts::new());
    };
    ensure!(!kit.has(CA_KEY), "clients trust the kit's authority. To leave it, move ca.key away");
    let ca = directory.join(CA_CERTIFICATE);
    let mut given = Texts::from([(CA_CERTIFICATE.into(), files::read(&ca)?)]);
    for host in &plan.hosts {
        let new = ["crt", "key"].map(|extension| directory.join(format!("{host}.{extension}")));
        let kept = files_of(host).map(|name| kit.path(&name));
        let [certificate, key] = if new[0].exists() || !kept[0].exists() { new } else { kept };
        verify([&ca, &certificate, &key], plan, host)?;
        let texts = [files::read(&certificate)?, files::read(&key)?];
        given.extend(files_of(host).into_iter().zip(texts));
    }
    Ok(given)
}

/// Issues each certificate that is missing, has expired or lacks a name.
pub(super) fn issue(kit: &Kit, plan: &Plan, renews_all: bool) -> Result<()> {
    if !has_authority(kit) {
        return Ok(());
    }
    let ca_key = key(kit, CA_KEY)?;
    // A client may trust several plans, so their authorities need different names.
    let mut ca = parameters(Vec::new(), CA_DAYS)?;
    let name = format!("Quoring CA {}", hex(&ca_key.public_key_raw()[1..9]));
    ca.distinguished_name.push(DnType::CommonName, name);
    ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    ca.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    files::create(&kit.path(CA_CERTIFICATE), || Ok(ca.self_signed(&ca_key)?.pem()))?;
    let issuer = Issuer::new(ca, ca_key);
    for host in plan.hosts.iter().filter(|it| renews_all || verify_kept(kit, plan, it).is_err()) {
        let mut node = parameters(names(plan, host).map(String::from).collect(), NODE_DAYS)?;
        node.distinguished_name.push(DnType::CommonName, "Quoring node");
        node.is_ca = IsCa::ExplicitNoCa;
        node.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        node.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        node.use_authority_key_identifier_extension = true;
        let [certificate_file, key_file] = files_of(host);
        let certificate = node.signed_by(&key(kit, &key_file)?, &issuer)?;
        files::replace(&kit.path(&certificate_file), &certificate.pem())?;
        verify_kept(kit, plan, host).context("the new certificate does not fit ca.crt")?;
    }
    Ok(())
}

/// The last day of a node's certificate.
pub(super) fn expiry(kit: &Kit, host: &str) -> Result<String> {
    Ok(Validity::read(&kit.path(&files_of(host)[0]))?.last_day)
}

pub(super) struct Validity {
    pub begins_unix_s: i64,
    pub last_day: String,
}

impl Validity {
    pub(super) fn read(path: &Path) -> Result<Validity> {
        let chain = read_certificates(path)?;
        let Fields { begins_unix_s, expires_unix_s, .. } =
            Fields::of(&chain[0]).context("a certificate is damaged")?;
        let end = jiff::Timestamp::from_second(expires_unix_s).unwrap_or(jiff::Timestamp::MAX);
        Ok(Validity { begins_unix_s, last_day: end.strftime("%F").to_string() })
    }

    pub(crate) fn of_pem(text: &str) -> Result<Validity> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, text)?;
        Validity::read(file.path())
    }
}

/// Also true for a new kit.
fn has_authority(kit: &Kit) -> bool {
    kit.has(CA_KEY) || !kit.has(CA_CERTIFICATE)
}

fn key(kit: &Kit, name: &str) -> Result<KeyPair> {
    // Some clients of TLS 1.2 offer no other curve than P-256.
    let generate = || Ok(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem());
    files::create(&kit.path(name), generate)?;
    KeyPair::from_pem(&kit.read(name)?).with_context(|| kit.path(name).display().to_string())
}

fn parameters(names: Vec<String>, days: u32) -> Result<CertificateParams> {
    let mut parameters = CertificateParams::new(names)?;
    let now = rcgen::date_time_ymd(1970, 1, 1) + SystemTime::UNIX_EPOCH.elapsed()?;
    // A client's clock may be behind.
    parameters.not_before = now - DAY;
    parameters.not_after = now + DAY * days;
    // The default follows from the key, so a renewal would repeat it.
    let serial = random_bytes::<16>().map_err(Error::msg)?;
    parameters.serial_number = Some(SerialNumber::from_slice(&serial));
    Ok(parameters)
}

fn names<'a>(plan: &'a Plan, host: &'a str) -> impl Iterator<Item = &'a str> {
    [host].into_iter().chain(plan.shared_names.iter().map(String::as_str))
}

fn verify_kept(kit: &Kit, plan: &Plan, host: &str) -> Result<()> {
    let [certificate, key] = files_of(host).map(|name| kit.path(&name));
    verify([&kit.path(CA_CERTIFICATE), &certificate, &key], plan, host)
}

fn verify(paths: [&Path; 3], plan: &Plan, host: &str) -> Result<()> {
    let [ca_file, cert_file, key_file] = paths.map(|path| path.display().to_string());
    let settings = TlsSettings { ca_file, cert_file, key_file, ..TlsSettings::default() };
    Ok(names(plan, host).try_for_each(|name| check_server_files(&settings, name))?)
}
