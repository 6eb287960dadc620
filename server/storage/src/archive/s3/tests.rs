//! Tests without network I/O. `tests/tests/server/stores` sends requests to a mock.

use base::config::archive::{PathStyle, Service};

use super::signature::Keys;
use super::*;
use crate::archive::place::Place;
use crate::http::Url;

/// The examples of "Signature Calculations for the Authorization Header" in S3's API reference.
#[test]
fn signatures_equal_the_published_ones() {
    let (id, secret) = ("AKIAIOSFODNN7EXAMPLE", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY");
    let keys = Keys { id: id.into(), secret: secret.into(), token: None, expires: None };
    let endpoint = Url::parse("", "http://examplebucket.s3.amazonaws.com").unwrap();
    let place = Place::parse(Service::S3, "examplebucket").unwrap();
    let bucket = Bucket { place, region: "".into(), endpoint };
    let put = Request { body: b"Welcome to Amazon S3.", ..bucket.object("PUT", "test$file.text") };
    for (request, signature) in [
        (
            bucket.object("GET", "test.txt").with("range", "bytes=0-9"),
            "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41",
        ),
        (
            put.with("date", "Fri, 24 May 2013 00:00:00 GMT")
                .with("x-amz-storage-class", "REDUCED_REDUNDANCY"),
            "98ad721746da40c64f1a55b78f14c238d841ea1380cd77a1b5971af0ece108bd",
        ),
        (
            bucket.listing(encode_query(vec![("prefix", "J".into()), ("max-keys", "2".into())])),
            "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7",
        ),
    ] {
        let signed = sign(&request, &keys, "us-east-1", "2013-05-24T00:00Z".parse().unwrap());
        assert_eq!(signed.headers["authorization"].rsplit('=').next(), Some(signature));
    }
}

/// CRC32C's check value e3069283, and RFC 1321's digest of "abc".
#[test]
fn checksums_equal_the_published_ones() {
    assert_eq!(checksum_header(Checksum::Crc32c, b"123456789").unwrap().1, "4waSgw==");
    assert_eq!(checksum_header(Checksum::Md5, b"abc").unwrap().1, "kAFQmDzST7DWlj99KOF/cg==");
}

#[test]
fn addresses_follow_style_and_endpoint() {
    let url = |place, endpoint: &str, path_style| {
        let settings = S3Settings { endpoint: endpoint.into(), path_style, ..Default::default() };
        let bucket = Bucket::new(place, &settings, &Environment::default());
        bucket.map(|bucket| bucket.object("GET", "n").url.to_string())
    };
    for (place, endpoint, style, expected) in [
        ("b", "", PathStyle::Auto, "https://b.s3.us-east-1.amazonaws.com/n"),
        ("a.b/p/", "", PathStyle::Auto, "https://s3.us-east-1.amazonaws.com/a.b/p/n"),
        ("b//ä +", "http://[::1]:9/s3/", PathStyle::Auto, "http://[::1]:9/s3/b/%C3%A4%20%2B/n"),
        ("b/p", "HTTPS://Localhost:443", PathStyle::No, "https://b.localhost/p/n"),
    ] {
        assert_eq!(url(place, endpoint, style).unwrap(), expected);
    }
    for place in ["", "id:hidden@b", "b/../c", "b/p?key=hidden"] {
        assert!(!url(place, "http://localhost", PathStyle::Auto).unwrap_err().contains("hidden"));
    }
    for endpoint in ["localhost:9", "http://id:hidden@localhost:9", "http://localhost:99999"] {
        assert!(!url("b", endpoint, PathStyle::Auto).unwrap_err().contains("hidden"));
    }
}

#[test]
fn profiles_are_read_as_people_write_them() {
    let text = "\u{feff}[ profile 'a b' ] # ours\r\n  Region: x ; near\r\n#region = y\ns3 =\n  \
                region = z\nsecret = #a;b= # old\nid=\"c\"\n[default]\nregion = w";
    let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.as_bytes().to_vec(), utf16] {
        let (file, mut all) = (tempfile::NamedTempFile::new().unwrap(), Environment::default());
        std::fs::write(&file, bytes).unwrap();
        assert!(all.add_profile(&environment::read_text(file.path()).unwrap(), "a b"));
        assert_eq!(
            ["region", "secret", "id"].map(|key| all.get(key).unwrap()),
            ["x", "#a;b=", "c"]
        );
    }
}

/// The right values are botocore's.
#[test]
fn endpoints_follow_partition_variant_and_services() {
    let (fips, dual) = ("use_fips_endpoint = True", "use_dualstack_endpoint = true");
    let own =
        "endpoint_url = https://all\nservices = s\n[services s]\ns3 =\n endpoint_url = https://s";
    for (profile, service, region, host) in [
        ("", "s3", "eusc-de-east-1", "s3.eusc-de-east-1.amazonaws.eu"),
        (fips, "kms", "us-east-2", "kms-fips.us-east-2.amazonaws.com"),
        (dual, "s3", "cn-north-1", "s3.dualstack.cn-north-1.amazonaws.com.cn"),
        (dual, "sts", "eu-west-1", "sts.eu-west-1.api.aws"),
        (own, "s3", "", "s"),
        (own, "kms", "", "all"),
    ] {
        let mut all = Environment::default();
        all.add_profile(&format!("[default]\n{profile}"), "default");
        let usual = all.aws_endpoint(service, region);
        assert_eq!(all.endpoint("", service).unwrap_or(&usual), format!("https://{host}"));
    }
}
