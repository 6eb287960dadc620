//! Fuzzes service responses. Truncated ones are rejected; errors are one short, secret-free line.

use storage::archive::s3::credentials::{of_json, of_sts};
use storage::archive::s3::page;
use storage::http::{Failure, Reply, Url};
use storage::issuers::keys_url_in;
use storage::keys::wrapper::{read_kms_reply, read_vault_reply};

use crate::differential::random::Random;
use crate::fuzz::damage::damaged;
use crate::fuzz::memory::within;

const SECRET: &str = "wJalrXUtnFEMI/K7MDENG";

const LISTING: &str = r#"<?xml version="1.0" encoding="UTF-8"?>
<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><KeyCount>2</KeyCount>
<IsTruncated>true</IsTruncated><NextContinuationToken>1/x=</NextContinuationToken>
<Contents><Key>a&amp;b</Key><Size>4</Size></Contents><!-- c -->
<Contents><Key>&#233;</Key></Contents>
</ListBucketResult>"#;
const ERROR: &str = "<Error><Code>ExpiredToken</Code><Token>wJalrXUtnFEMI/K7MDENG</Token></Error>";
const STS: &str = "<Response><Credentials><AccessKeyId>ASIA1</AccessKeyId>\
    <SecretAccessKey>wJalrXUtnFEMI/K7MDENG</SecretAccessKey><SessionToken>t</SessionToken>\
    <Expiration>2001-09-09T01:46:40Z</Expiration></Credentials></Response>";
const AGENT: &str = r#"{"Code":"Success","AccessKeyId":"ASIA1","Token":"t",
    "SecretAccessKey":"wJalrXUtnFEMI/K7MDENG","Expiration":"2001-09-09T01:46:40Z"}"#;
const VAULT: [&str; 2] = [
    r#"{"lease_duration":0,"data":{"plaintext":"wJalrXUtnFEMI/K7MDENG"}}"#,
    r#"{"errors":["1 error occurred:\n\t* permission denied\u001b\n\n"]}"#,
];
const KMS: [&str; 2] = [
    r#"{"KeyId":"arn:aws:kms:eu-west-1:1:key/1","Plaintext":"AQID"}"#,
    r#"{"__type":"com.amazon#InvalidSignatureException","message":"wJalrXUtnFEMI/K7MDENG"}"#,
];
const ISSUER: &str = "https://idp.example";
const DISCOVERY: &str =
    r#"{"issuer":"https://idp.example","jwks_uri":"https://[::1]:8443/keys?v=1","scopes":[]}"#;

pub(super) fn case(random: &mut Random) {
    let names = vec!["a&b".to_owned(), "é".to_owned()];
    check(LISTING, Ok((names, Some("1/x=".into()))), random, |reply| {
        page(reply).filter(|_| reply.status == 200).ok_or_else(|| refusal(reply))
    });
    check(ERROR, Err::<(), _>("ExpiredToken"), random, |reply| Err(refusal(reply)));

    for (intact, read) in [(STS, of_sts as fn(&Reply) -> _), (AGENT, of_json)] {
        let expected = ("ASIA1".into(), SECRET.into(), Some("t".into()), Some(1_000_000_000));
        check(intact, Ok(expected), random, |reply| {
            let keys = read(reply)?;
            assert!(!keys.id.is_empty() && !keys.secret.is_empty());
            Ok((keys.id, keys.secret, keys.token, keys.expires.map(|end| end.as_second())))
        });
    }

    for (intact, expected) in VAULT.into_iter().zip([Ok(SECRET.into()), Err("permission denied")]) {
        check(intact, expected, random, |reply| {
            let answer = read_vault_reply(reply, "plaintext", true);
            answer.inspect(|_| assert_eq!(reply.status, 200))
        });
    }
    let key = (vec![1, 2, 3], Some("arn:aws:kms:eu-west-1:1:key/1".into()));
    for (intact, expected) in KMS.into_iter().zip([Ok(key), Err("this machine's clock")]) {
        check(intact, expected, random, |reply| {
            let answer = read_kms_reply(reply, "Plaintext", "alias/a")?;
            answer.1.iter().for_each(|arn| check_line(arn));
            assert_eq!(reply.status, 200);
            Ok(answer)
        });
    }

    let issuer_url = Url::parse("the issuer", ISSUER).expect("it is whole");
    check(DISCOVERY, Ok("https://[::1]:8443/keys?v=1".into()), random, |reply| {
        let url = keys_url_in(&reply.body, ISSUER, &issuer_url)?.to_string();
        assert!(url.starts_with("https://") && url.len() <= 2_048, "{url}");
        Ok(url)
    });
}

/// An expected error is matched as a substring.
fn check<T: PartialEq + std::fmt::Debug>(
    intact: &str,
    expected: Result<T, &str>,
    random: &mut Random,
    read: impl Fn(&Reply) -> Result<T, String>,
) {
    let read = |status, body: Vec<u8>| {
        let reply = Reply { status, region: String::new(), body };
        let result = within((64 << 10) + 256 * reply.body.len(), || read(&reply));
        result.inspect_err(|error| check_line(error))
    };
    match (read(200, intact.into()), expected) {
        (Ok(found), Ok(expected)) => assert_eq!(found, expected),
        (Err(error), Err(part)) => {
            assert!(error.contains(part) && !error.contains(SECRET), "{error}")
        }
        (found, expected) => panic!("{found:?}, and not {expected:?}"),
    }
    assert!(read(200, intact.as_bytes()[..random.below(intact.len())].to_vec()).is_err());
    let status = *random.pick(&[200, 200, 200, 206, 301, 400, 403, 503]);
    let _ = read(status, damaged(intact.as_bytes(), random));
}

fn check_line(text: &str) {
    assert!(text.len() <= 512 && !text.contains(char::is_control), "{text:?}");
}

fn refusal(reply: &Reply) -> String {
    let (Failure::Transient(text) | Failure::Lasting(text)) = reply.refusal("");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn discovery_document_brings_no_long_text_into_the_logs() {
        let (issuer_url, long) = (Url::parse("", ISSUER).unwrap(), "x".repeat(50_000));
        for part in ["idp.example", "keys?"] {
            let document = DISCOVERY.replace(part, &format!("{long}\u{9b}"));
            check_line(&keys_url_in(document.as_bytes(), ISSUER, &issuer_url).err().unwrap());
        }
    }

    #[test]
    fn document_of_more_elements_than_any_listing_is_refused() {
        let reply = |count: usize| {
            let body = LISTING.replace("<!-- c -->", &"<a/>".repeat(count)).into();
            Reply { status: 200, region: String::new(), body }
        };
        assert!(page(&reply(100_000)).is_some() && page(&reply(2_000_000)).is_none());
    }
}
